use std::convert::Infallible;

use thiserror::Error;

use super::answer::Uncoordinated;

/// The error of [`Group::run_strict`](super::Group::run_strict).
///
/// It implements `Error` if `E` does. `anyhow::Error` and `Box<dyn Error>` do not, so use [`flatten`](Self::flatten) with those.
#[derive(Debug, Error)]
pub enum StrictError<E> {
    /// The caller's own work failed.
    #[error("the work failed")]
    Work(#[source] E),
    /// The caller's own work was started, but its result was not stored, so another caller may run it again.
    #[error("the work ran, but its result was not stored: {0}")]
    NotStored(Uncoordinated),
    /// The caller's own work was not started, because it could have been a second execution.
    #[error("one execution could not be guaranteed: {0}")]
    Refused(Uncoordinated),
}

impl<E: From<StrictError<Infallible>>> StrictError<E> {
    /// Returns the work's error unchanged, and converts the other variants into its type, so that `?` works with `anyhow`, `eyre`
    /// and `Box<dyn Error>`.
    ///
    /// ```
    /// # use tower_singleflight::{Group, group::StrictError};
    /// type Error = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// async fn import(jobs: &Group<u64>) -> Result<u64, Error> {
    ///     jobs.run_strict("import", || async { Ok::<_, Error>(7) }).await.map_err(StrictError::flatten)
    /// }
    /// ```
    pub fn flatten(self) -> E {
        match self {
            Self::Work(error) => error,
            Self::NotStored(reason) => StrictError::NotStored(reason).into(),
            Self::Refused(reason) => StrictError::Refused(reason).into(),
        }
    }
}
