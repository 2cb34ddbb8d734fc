use std::{error::Error, fmt, iter};

/// An error returned by a backend.
///
/// It has a [`kind`](Self::kind) and a [`source`](Error::source). It exposes no types from a client library.
pub struct BackendError {
    kind: ErrorKind,
    message: String,
    source: Option<Box<dyn Error + Send + Sync>>,
    /// The store has refused something that it could evict.
    pub(crate) is_evictable: bool,
}

/// The kind of a [`BackendError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The configuration is wrong: a malformed address, a wrong password, or a missing permission.
    Config,
    /// The store cannot be reached. The operation was not sent.
    Unavailable,
    /// The store did not answer. The operation may have been executed.
    Unknown,
    /// The store refused the operation: it is out of memory, read-only, loading or busy.
    Refused,
    /// The store sent an answer that this version does not understand.
    Protocol,
}

#[cfg(feature = "redis")]
impl ErrorKind {
    /// Returns the value of the label `kind` in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Unavailable => "unavailable",
            Self::Unknown => "timeout",
            Self::Refused => "refused",
            Self::Protocol => "protocol",
        }
    }
}

impl BackendError {
    /// Returns the error for a command whose task has ended without a result.
    pub(crate) fn panicked() -> Self {
        Self::new(ErrorKind::Unknown, "the backend has panicked")
    }

    /// Returns an error of this kind. `message` is one lower-case clause with the cause, and the remedy if there is one.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), source: None, is_evictable: false }
    }

    /// Sets the cause of the error.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns the same error for another caller, with the text of its causes.
    pub(crate) fn duplicate(&self) -> Self {
        let causes = iter::successors(self.source(), |cause| (*cause).source());
        let text = causes.map(ToString::to_string).reduce(|text, cause| format!("{text}: {cause}"));
        Self { message: self.message.clone(), source: text.map(Into::into), ..*self }
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the operation may have been executed even though no reply arrived.
    pub fn may_have_run(&self) -> bool {
        matches!(self.kind, ErrorKind::Unknown | ErrorKind::Protocol)
    }
}

/// Readable text, because `main` prints the error that it returns with `Debug`.
impl fmt::Debug for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.message, self.kind)?;
        self.source.iter().try_for_each(|source| write!(f, ": {source}"))
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for BackendError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}
