//! The application's access to idempotency keys.

use bytes::Bytes;
use http::Response;

use super::{lease::Keys, record::encode};
use crate::backend::{
    BackendError,
    attempts::{Operation, Reply},
};

/// Resolves the keys of an [`IdempotencyLayer`](super::IdempotencyLayer) whose outcome is unknown. It works on any replica.
///
/// `key` is the value of the header without its quotes.
#[derive(Clone, Debug)]
pub struct IdempotencyHandle(pub(super) Keys);

/// The state of an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyState {
    /// The next request with this key runs the handler.
    Unused,
    /// The handler is running.
    Running,
    /// Retries receive the stored response.
    Completed,
    /// The handler has started, and has left no response.
    Unknown,
}

impl IdempotencyHandle {
    /// Returns the state of a key.
    ///
    /// # Errors
    ///
    /// Fails if the backend is unavailable.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn state(&self, scope: impl AsRef<[u8]>, key: &str) -> Result<KeyState, BackendError> {
        self.apply(scope.as_ref(), key, Operation::Read).await
    }

    /// Stores the response that retries receive, after you have found that the request **had** its effect.
    ///
    /// Returns the previous state. Nothing changes unless that is [`KeyState::Unknown`].
    ///
    /// # Errors
    ///
    /// Fails if the backend is unavailable. The call can be retried.
    ///
    /// # Cancel safety
    ///
    /// The response may or may not be stored if the future is dropped.
    pub async fn resolve(
        &self,
        scope: impl AsRef<[u8]>,
        key: &str,
        response: Response<impl Into<Bytes>>,
    ) -> Result<KeyState, BackendError> {
        let (head, body) = response.into_parts();
        self.apply(scope.as_ref(), key, Operation::Resolve(Some(encode(&head, &body.into(), None)))).await
    }

    /// Lets the next retry run the handler, after you have found that the request had **no** effect, and can have none any more.
    ///
    /// Returns the previous state. Nothing changes unless that is [`KeyState::Unknown`].
    ///
    /// # Errors
    ///
    /// Fails if the backend is unavailable. The key may have been released nevertheless, so check your database again before a retry.
    ///
    /// # Cancel safety
    ///
    /// The key may or may not be released if the future is dropped.
    pub async fn release(&self, scope: impl AsRef<[u8]>, key: &str) -> Result<KeyState, BackendError> {
        self.apply(scope.as_ref(), key, Operation::Resolve(None)).await
    }

    async fn apply(&self, scope: &[u8], key: &str, operation: Operation) -> Result<KeyState, BackendError> {
        Ok(match self.0.apply(&self.0.key(scope, key), &operation).await? {
            Reply::Unused => KeyState::Unused,
            Reply::Running | Reply::Owned { .. } => KeyState::Running,
            Reply::Completed(_) => KeyState::Completed,
            Reply::Unknown(_) | Reply::Mismatch => KeyState::Unknown,
        })
    }
}
