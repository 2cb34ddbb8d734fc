use std::{fmt, str::FromStr, sync::Arc};

use super::error::TokenError;

/// The maximum length in bytes. Every request contains the token.
const MAX_LENGTH: usize = 256;

/// The secret that identifies the holder of a lock. A process that knows it can extend and release the lock.
///
/// A token can be sent as a string to another process, which takes over the lock with
/// [`Mutex::from_token`](crate::Mutex::from_token). Requests with equal tokens count as coming from the same holder. By default,
/// every call to [`lock`](crate::Mutex::lock) creates a token of 128 random bits.
///
/// `Debug` prints only the first four characters.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Token(Arc<str>);

impl Token {
    /// Creates a token of 128 random bits, in hexadecimal digits.
    #[expect(clippy::disallowed_methods, reason = "a token must be hard to guess")]
    pub fn random() -> Self {
        Self(format!("{:032x}", rand::random::<u128>()).into())
    }

    pub(super) fn text(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }

    /// Returns the token as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(token: &str) -> Result<Self, TokenError> {
        match token.len() {
            0 => Err(TokenError::Empty),
            length if length > MAX_LENGTH => Err(TokenError::TooLong { length, max: MAX_LENGTH }),
            _ => Ok(Self(token.into())),
        }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let beginning: String = self.0.chars().take(4).collect();
        write!(f, "Token({beginning:?}..)")
    }
}
