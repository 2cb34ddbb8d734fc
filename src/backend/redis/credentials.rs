//! Passwords that expire.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use redis::RedisConnectionInfo;

use super::error::Failure;
use crate::backend::{ErrorKind, patient_timeout};

/// A user name and password for new connections to Redis. See [`RedisBuilder::credentials`](super::RedisBuilder::credentials).
#[derive(Clone)]
pub struct Credentials {
    username: String,
    password: String,
    pub(super) valid_for: Option<Duration>,
}

impl Credentials {
    /// Creates credentials that never expire. If you have only a password, use `default` as the user name.
    pub fn new(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self { username: username.into(), password: password.into(), valid_for: None }
    }

    /// Sets how long the credentials are valid, after which the server may close a connection that was made with them. The
    /// connection is replaced after three quarters of this time. Default: no expiry.
    #[must_use]
    pub fn valid_for(mut self, time: Duration) -> Self {
        self.valid_for = Some(time);
        self
    }

    /// Returns these settings with this user name and password.
    pub(super) fn apply(&self, settings: RedisConnectionInfo) -> RedisConnectionInfo {
        settings.set_username(&self.username).set_password(&self.password)
    }
}

/// Without the password.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("username", &self.username)
            .field("valid_for", &self.valid_for)
            .finish_non_exhaustive()
    }
}

type Source = dyn Fn() -> Pin<Box<dyn Future<Output = Result<Credentials, Failure>> + Send>> + Send + Sync;

/// The function of the application that returns credentials.
#[derive(Clone)]
pub(super) struct CredentialSource(Arc<Source>);

impl CredentialSource {
    pub(super) fn new<F, E>(source: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        Self(Arc::new(move || {
            let credentials = source();
            Box::pin(async move {
                credentials.await.map_err(|error| {
                    let message = format!("the application has no credentials for redis: {error}");
                    Failure::new(ErrorKind::Config, message)
                })
            })
        }))
    }

    pub(super) async fn get(&self, limit: Duration) -> Result<Credentials, Failure> {
        patient_timeout(limit, (self.0)()).await.ok_or_else(|| {
            let message = "the application did not return credentials for redis in time; \
                           fetch them earlier, or set a longer connect_timeout";
            Failure::new(ErrorKind::Unavailable, message)
        })?
    }
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialSource")
    }
}
