//! Tells the clients of one key apart, so that a personal response can be told from changed data.

use http::HeaderMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    header_kind::is_identity,
    identity::{Identity, cookies::without_analytics},
    platforms::is_workload,
};
use crate::semantics::headers::describes_request;

/// Who has sent a request, as far as its key does not say so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    /// A hash of the credentials and cookies that the layer was told to ignore. Analytics cookies count only if there are no others.
    User(u64),
    /// A hash of all headers of a request that has none of those.
    Anonymous(u64),
    /// The same with a custom header, which may stand for a user or a plan.
    Unknown(u64),
}

impl Sender {
    pub(crate) fn of(headers: &HeaderMap, identity: &Identity) -> Self {
        // A request with such a line can only hit if the line is part of its key.
        let lines = headers.iter().filter(|(name, line)| identity.needs_key(name, line) || is_workload(name, line));
        let in_key: Vec<_> = lines.map(|(name, _)| name).collect();

        let mut all = 0_u64;
        let mut is_custom = false;
        let mut has_ignored = false;
        let mut credentials = None;
        for (name, line) in headers.iter().filter(|(name, _)| !describes_request(name.as_str())) {
            let hash = |value| xxh3_64_with_seed(value, xxh3_64(name.as_ref()));
            all = all.wrapping_add(hash(line.as_bytes()));
            is_custom |= name
                .as_str()
                .strip_prefix("x-")
                .is_some_and(|rest| !rest.starts_with("forwarded-") && rest != "real-ip");
            if is_identity(name) && !in_key.contains(&name) {
                has_ignored = true;
                credentials = without_analytics(line.as_bytes()).map(hash).chain(credentials).reduce(u64::wrapping_add);
            }
        }

        match credentials {
            Some(credentials) => Self::User(credentials),
            None if has_ignored => Self::User(all),
            None if is_custom => Self::Unknown(all),
            None => Self::Anonymous(all),
        }
    }
}

/// A result of the handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) sender: Sender,
    pub(crate) digest: u64,
}

impl Seen {
    /// Returns whether another client has had the same result. Anonymous clients count even if they send equal headers.
    pub(crate) fn confirms(self, other: Self) -> bool {
        self.digest == other.digest && (self.sender != other.sender || matches!(self.sender, Sender::Anonymous(_)))
    }
}
