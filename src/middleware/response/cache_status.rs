//! The header `Cache-Status` (RFC 9211).

use std::{fmt::Write, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header::Entry};

use crate::middleware::outcome::{BypassReason, Outcome};

pub(crate) const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The cached response for a request that was forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Forwarded {
    /// There was none.
    #[default]
    Missing,
    /// It was stale.
    Stale,
    /// It was stale, and the inner service has confirmed it.
    Confirmed,
    /// It was stale, and replaces a failure of the inner service: this status, or an error.
    Failed(Option<StatusCode>),
    /// It lacked a range.
    Partial,
}

impl Forwarded {
    fn text(self) -> &'static str {
        match self {
            Self::Missing => "uri-miss",
            Self::Partial => "partial",
            Self::Stale | Self::Failed(_) => "stale",
            // "If the parameter is omitted, it defaults to the status code of the response" (RFC 9211 §2.3).
            Self::Confirmed => "stale; fwd-status=304",
        }
    }
}

/// The name of the layer in `Cache-Status`.
#[derive(Clone, Debug)]
pub(crate) struct CacheStatus(Arc<str>);

impl CacheStatus {
    /// Returns `None` if the name is not visible ASCII.
    pub(crate) fn new(name: &str) -> Option<Self> {
        let token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:/".contains(&byte);
        if name.is_empty() || !name.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            None
        } else if name.bytes().all(token) && name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '*')
        {
            Some(Self(name.into()))
        } else {
            Some(Self(format!("\"{}\"", name.replace('\\', "\\\\").replace('"', "\\\"")).into()))
        }
    }

    /// Adds the member of this layer after those of caches that are closer to the origin.
    ///
    /// `fresh` is the time for which the response is fresh in the cache, and zero if it is not cached.
    pub(crate) fn append(&self, headers: &mut HeaderMap, outcome: Outcome, fresh: Duration, forwarded: Forwarded) {
        let name = &*self.0;
        let member = match outcome {
            Outcome::Led if fresh.is_zero() => format!("{name}; fwd={}", forwarded.text()),
            Outcome::Led => format!("{name}; fwd={}; stored", forwarded.text()),
            Outcome::Joined { .. } => format!("{name}; fwd=uri-miss; collapsed"),
            Outcome::Hit { age } | Outcome::Stale { age } => hit_member(name, remaining_ttl(fresh, age)),
            Outcome::OutageHit { age, .. } => {
                format!("{name}; hit; ttl={}; detail=\"outage\"", remaining_ttl(fresh, age))
            }
            Outcome::Bypassed(BypassReason::NoCache) => format!("{name}; fwd={}", forwarded.text()),
            Outcome::Bypassed(reason) => {
                format!("{name}; fwd={}; detail=\"{}\"", forward_reason(reason), reason.text())
            }
        };
        headers.append(
            CACHE_STATUS,
            HeaderValue::try_from(member).expect("the name consists of visible ASCII and spaces"),
        );
        if let Forwarded::Failed(status) = forwarded {
            self.note_failure(headers, status);
        }
    }

    /// Corrects the member of a hit that replaces a failure, because "hit" says that the request "was not forwarded" (RFC 9211 §2.1).
    pub(crate) fn note_failure(&self, headers: &mut HeaderMap, status: Option<StatusCode>) {
        let Entry::Occupied(lines) = headers.entry(CACHE_STATUS) else { return };
        let Some(own) = lines.into_iter().next_back() else { return };
        let name = &*self.0;
        let Some(rest) = own.to_str().ok().and_then(|own| own.strip_prefix(name)?.strip_prefix("; hit")) else {
            return;
        };

        let status = status.map(|status| format!("; fwd-status={}", status.as_u16())).unwrap_or_default();
        *own = HeaderValue::try_from(format!("{name}; fwd=stale{status}{rest}")).expect("its parts were valid");
    }
}

/// Returns the member for a hit. Its capacity is exact, so that it becomes a header value without another allocation.
fn hit_member(name: &str, ttl: i64) -> String {
    const HIT: &str = "; hit; ttl=";
    let digits = ttl.unsigned_abs().max(1).ilog10() as usize + 1 + usize::from(ttl < 0);

    let mut member = String::with_capacity(name.len() + HIT.len() + digits) + name + HIT;
    write!(member, "{ttl}").expect("a string accepts any text");
    member
}

/// Returns the remaining time in seconds, rounded down. It is negative for a stale response.
fn remaining_ttl(fresh: Duration, age: Duration) -> i64 {
    (fresh.as_secs_f64() - age.as_secs_f64()).floor() as i64
}

/// Returns the value of `fwd` (RFC 9211 §2.2).
fn forward_reason(reason: BypassReason) -> &'static str {
    match reason {
        BypassReason::Method => "method",
        BypassReason::NoStore | BypassReason::Directive => "request",
        BypassReason::Uncacheable
        | BypassReason::Variants
        | BypassReason::WaitTimeout
        | BypassReason::BackendUnavailable
        | BypassReason::RepeatedFailures
        | BypassReason::LeaseLost
        | BypassReason::Deadline
        | BypassReason::Overloaded => "uri-miss",
        _ => "bypass",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header_with(name: &str, outcome: Outcome, fresh: u64) -> String {
        let mut headers = HeaderMap::new();
        CacheStatus::new(name).unwrap().append(&mut headers, outcome, Duration::from_secs(fresh), Forwarded::Missing);
        headers[CACHE_STATUS].to_str().unwrap().to_owned()
    }

    #[test]
    fn outcomes_have_their_parameters() {
        let age = Duration::from_millis(1500);
        assert_eq!(header_with("shop", Outcome::Led, 0), "shop; fwd=uri-miss");
        assert_eq!(header_with("shop", Outcome::Led, 5), "shop; fwd=uri-miss; stored");
        assert_eq!(header_with("shop", Outcome::Joined { elsewhere: true }, 5), "shop; fwd=uri-miss; collapsed");
        assert_eq!(header_with("shop", Outcome::Hit { age }, 5), "shop; hit; ttl=3");
        assert_eq!(header_with("shop", Outcome::Stale { age }, 1), "shop; hit; ttl=-1");
        for (reason, expected) in [
            (BypassReason::Method, "shop; fwd=method; detail=\"method\""),
            (BypassReason::NoStore, "shop; fwd=request; detail=\"no-store\""),
            (BypassReason::Identity, "shop; fwd=bypass; detail=\"identity\""),
            (BypassReason::WaitTimeout, "shop; fwd=uri-miss; detail=\"wait timeout\""),
            (BypassReason::Overloaded, "shop; fwd=uri-miss; detail=\"overloaded\""),
        ] {
            assert_eq!(header_with("shop", Outcome::Bypassed(reason), 0), expected);
        }
    }

    #[test]
    fn name_is_quoted_unless_it_is_a_token() {
        assert_eq!(header_with("my shop", Outcome::Led, 0), "\"my shop\"; fwd=uri-miss");
        assert_eq!(header_with("1\"\\", Outcome::Led, 0), "\"1\\\"\\\\\"; fwd=uri-miss");
        assert!(CacheStatus::new("").is_none());
        assert!(CacheStatus::new("a\r\nb").is_none());
        assert!(CacheStatus::new("ü").is_none());
    }
}
