//! One answer from several servers that may not agree yet.

use std::{collections::HashMap, future::Future, hash::Hash};

use tokio::task::JoinSet;

use super::error::Failure;

/// Asks all servers at once, and returns the answer that more than half of them give. The remaining questions are cancelled.
///
/// Without one, it waits for all of them, and returns the most frequent answer, or the last failure if there is no answer.
pub(super) async fn ask_all<T, F>(questions: impl IntoIterator<Item = F>) -> Option<Result<T, Failure>>
where
    T: Eq + Hash + Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let mut running: JoinSet<_> = questions.into_iter().collect();
    let asked = running.len();
    let (mut answers, mut last_failure) = (HashMap::new(), None);
    while let Some(Ok(answer)) = running.join_next().await {
        match answer {
            Ok(answer) => {
                let count = answers.entry(answer).or_insert(0);
                *count += 1;
                if *count * 2 > asked {
                    break;
                }
            }
            Err(failure) => last_failure = Some(failure),
        }
    }
    let best = answers.into_iter().max_by_key(|(_, count)| *count);
    best.map(|(answer, _)| Ok(answer)).or(last_failure.map(Err))
}
