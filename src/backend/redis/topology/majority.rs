//! One answer from several servers that may not agree yet.

use std::{collections::HashMap, hash::Hash};

use tokio::task::JoinSet;

use crate::backend::{ErrorKind, redis::error::Failure};

/// Asks all servers concurrently, and returns the answer that more than half of them give. A server that fails has no vote. The remaining
/// questions are cancelled.
///
/// Without such an answer, it returns the most frequent one. Without any, it returns a failure, and blames the configuration only if all
/// servers do. It returns `None` only without questions.
pub(crate) async fn ask_all<T, F>(questions: impl IntoIterator<Item = F>) -> Option<Result<T, Failure>>
where
    T: Eq + Hash + Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let mut running: JoinSet<_> = questions.into_iter().collect();
    let mut voters = running.len();
    let mut answers = HashMap::new();
    let mut failed: Option<Failure> = None;
    while let Some(answer) = running.join_next().await {
        match answer.unwrap_or_else(|_| Err(Failure::shutting_down())) {
            Ok(answer) => *answers.entry(answer).or_insert(0) += 1,
            Err(failure) => {
                voters -= 1;
                failed = failed.filter(|earlier| earlier.kind != ErrorKind::Config).or(Some(failure));
            }
        }

        if answers.values().any(|count| count * 2 > voters) {
            break;
        }
    }

    let best = answers.into_iter().max_by_key(|(_, count)| *count);
    best.map(|(answer, _)| Ok(answer)).or(failed.map(Err))
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use tokio::runtime::Builder;

    use super::*;

    /// Fails if the task that finds the servers panics because its questions are cancelled before it is.
    #[test]
    fn cancelled_questions_are_a_failure() {
        let runtime = Builder::new_current_thread().build().unwrap().handle().clone();
        let _closed = runtime.enter();

        let answer = pin!(ask_all([ready(Ok(7))])).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(answer, Poll::Ready(Some(Err(failure))) if failure.kind == ErrorKind::Unavailable));
    }
}
