//! Values that are checked while they are read, so that an error has its place in the file.

use std::{fmt, num::NonZeroUsize, time::Duration};

use http::HeaderName;
use serde::{
    Deserialize, Deserializer,
    de::{Error, Visitor},
};

use crate::{
    group::{ExecutionLimit, MIN_LEASE_TTL, Sample},
    middleware::{is_cookie_name, is_method_pattern, is_path_pattern, is_shareable_code},
};

/// A duration as people write it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Time(pub(super) Duration);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Time;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration with a unit, such as \"250ms\" or \"1m 30s\"")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Time, E> {
                let refuse =
                    |error| E::custom(format!("{text:?} is not a duration such as \"250ms\" or \"1m 30s\": {error}"));
                humantime::parse_duration(text).map(Time).map_err(refuse)
            }
        }

        deserializer.deserialize_str(Text)
    }
}

impl From<Time> for Duration {
    fn from(time: Time) -> Self {
        time.0
    }
}

/// Defines a value of type `$inner`, read as `$read`, for which `$is_valid` holds.
macro_rules! checked {
    ($name:ident($read:ty => $inner:ty), $is_valid:expr, $remedy:literal) => {
        #[derive(Clone, Debug)]
        pub(super) struct $name(pub(super) $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let value = <$inner>::from(<$read>::deserialize(deserializer)?);
                let is_valid: fn(&$inner) -> bool = $is_valid;
                if is_valid(&value) { Ok(Self(value)) } else { Err(D::Error::custom(format!("{value:?} {}", $remedy))) }
            }
        }
    };
}

checked!(Limit(Time => Duration), |time| !time.is_zero(), "is no time limit: use more than zero, or leave the field out");
checked!(Lease(Time => Duration), |time| *time >= MIN_LEASE_TTL, "leaves no time to renew a lease: use at least 10ms");
checked!(Share(f64 => f64), |share| Sample::is_valid(*share), "is not a share: use a number above 0 and up to 1, such as 0.1");
checked!(Header(String => String), |name| HeaderName::try_from(name).is_ok(), "is not a header name such as \"accept-language\"");
checked!(Cookie(String => String), |name| is_cookie_name(name), "is not a cookie name such as \"_ga\" or \"_ga_*\"");
checked!(PathPattern(String => String), |path| is_path_pattern(path), "is not a pattern such as \"/users/{id}\"");
checked!(Method(String => String), |path| is_method_pattern(path), "is not a method such as \"/hello.Greeter/Say*\"");
checked!(Code(u32 => u32), |code| is_shareable_code(*code), "is not a status code that can be shared: use 3, 5, 6, 9, 11 or 12");

/// Calls a setter if the file has a value for it.
pub(super) trait With: Sized {
    fn with<V>(self, value: &Option<V>, set: impl FnOnce(Self, &V) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }
}

impl<T> With for T {}

/// A limit of executions: a number, or a table with the name under which layers and groups share it.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a number above 0, or the fields `name` and `executions`")]
pub(super) enum Executions {
    Own(NonZeroUsize),
    Named { name: String, executions: NonZeroUsize },
}

impl From<&Executions> for ExecutionLimit {
    fn from(limit: &Executions) -> Self {
        match limit {
            Executions::Own(executions) => executions.get().into(),
            Executions::Named { name, executions } => Self::named(name.as_str(), executions.get()),
        }
    }
}
