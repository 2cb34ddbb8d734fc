//! Values that are checked while they are read, so that an error has its place in the file.

use std::time::Duration;

use http::HeaderName;
use serde::{Deserialize, Deserializer, de::Error};

use super::{
    list::{Item, is_plain_path},
    read::{Section, Setting, Value, required, unexpected},
};
use crate::{
    backend::MAX_NEAR_CACHE_LAG,
    engine::{ExecutionLimit, Jitter, MIN_LEASE_TTL, Mode, Sample},
    middleware::{VerifiedShare, is_cookie_name, is_method_pattern, is_path_pattern, is_shareable_code},
    monitor::warn_of_setting,
};

/// Parses the words for a boolean in YAML 1.1 and in the crate `config`.
fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "y" => Some(true),
        "false" | "off" | "no" | "n" => Some(false),
        _ => None,
    }
}

/// Parses a number. As in the crate `config`, `off` is 0 and `on` is 1.
fn number(text: &str) -> Option<f64> {
    switch(text).map(f64::from).or_else(|| text.replace('_', "").parse().ok())
}

impl Value for bool {
    const EXPECTED: &str = "a boolean such as `true` or `off`";

    fn parse(text: &str) -> Result<Self, String> {
        number(text).map(|number| number != 0.0).ok_or_else(|| unexpected::<Self>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        (!matches!(number(text)?, 0.0 | 1.0)).then(|| format!("{text:?} counts as `true`: write `true` or `false`"))
    }
}

/// The switch `limit_bypassed`, whose name suggests a number.
#[derive(Clone, Copy, Debug)]
pub(super) struct LimitSwitch(pub(super) bool);

impl Value for LimitSwitch {
    const EXPECTED: &str = bool::EXPECTED;

    fn parse(text: &str) -> Result<Self, String> {
        bool::parse(text).map(Self)
    }

    fn doubt(text: &str) -> Option<String> {
        bool::doubt(text).map(|doubt| format!("{doubt}, and set the limit itself as in `max_executions = 20`"))
    }
}

impl Value for Mode {
    const EXPECTED: &str = "one of the modes `on`, `off`, `shadow`";
    const IS_ENUM: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        match switch(text) {
            Some(true) => Ok(Self::On),
            Some(false) => Ok(Self::Off),
            None => text.parse().map_err(|_| unexpected::<Self>(text)),
        }
    }
}

/// A duration as people write it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Time(pub(super) Duration);

impl Value for Time {
    const EXPECTED: &str = "a duration such as \"250ms\" or \"1m 30s\"";

    fn parse(text: &str) -> Result<Self, String> {
        humantime::parse_duration(text).map(Self).map_err(|error| format!("{}: {error}", unexpected::<Self>(text)))
    }

    fn doubt(text: &str) -> Option<String> {
        // No other unit has a capital M.
        text.contains('M').then(|| {
            let [minutes, months] = ["m", "months"].map(|unit| text.replace('M', unit));
            format!(
                "the duration {text:?} is ambiguous, and counts as months: write {minutes:?} for minutes, or {months:?}"
            )
        })
    }
}

/// A number of things.
#[derive(Clone, Copy, Debug)]
pub(super) struct Count(pub(super) usize);

impl Value for Count {
    const EXPECTED: &str = "a whole number such as 256";

    fn parse(text: &str) -> Result<Self, String> {
        // The crate `config` rounds fractions, so released files may contain them.
        let rounded = || number(text).filter(|number| *number >= 0.0).map(|number| number.round() as usize);
        text.parse().ok().or_else(rounded).map(Self).ok_or_else(|| unexpected::<Self>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        let number = number(text)?;
        (switch(text).is_some() || number.round() != number)
            .then(|| format!("{text:?} counts as {}: write the whole number that you mean", number.round()))
    }
}

/// A number of bytes, with an optional unit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size(pub(super) usize);

impl Size {
    fn with_unit(text: &str) -> Option<Self> {
        let (amount, unit) = text.split_at(text.find(char::is_alphabetic)?);
        let amount = number(amount.trim()).filter(|amount| *amount >= 0.0)?;

        let unit = unit.to_ascii_lowercase();
        let factor: u64 = match unit.strip_suffix('b').unwrap_or(&unit) {
            "" => 1,
            "k" => 1_000,
            "m" => 1_000_000,
            "g" => 1_000_000_000,
            "t" => 1_000_000_000_000,
            "ki" => 1 << 10,
            "mi" => 1 << 20,
            "gi" => 1 << 30,
            "ti" => 1 << 40,
            _ => return None,
        };
        Some(Self((amount * factor as f64).round() as usize))
    }
}

impl Value for Size {
    const EXPECTED: &str = "a size such as 65536, \"64MB\" or \"64MiB\"";

    fn parse(text: &str) -> Result<Self, String> {
        let bytes = Count::parse(text).ok().map(|bytes| Self(bytes.0));
        bytes.or_else(|| Self::with_unit(text)).ok_or_else(|| unexpected::<Self>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        Count::doubt(text)
    }
}

/// The size of something that zero turns off, so `off` means what it says. For a limit, it could also mean "unlimited".
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity(pub(super) usize);

impl Value for Capacity {
    const EXPECTED: &str = Size::EXPECTED;

    fn parse(text: &str) -> Result<Self, String> {
        Size::parse(text).map(|size| Self(size.0))
    }

    fn doubt(text: &str) -> Option<String> {
        Size::doubt(text).filter(|_| switch(text) != Some(false))
    }
}

/// A share of all keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share(pub(super) f64);

impl Value for Share {
    const EXPECTED: &str = "a share: use a number above 0 and up to 1, such as 0.1";

    fn parse(text: &str) -> Result<Self, String> {
        number(text).filter(|share| Sample::is_valid(*share)).map(Self).ok_or_else(|| unexpected::<Self>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        switch(text)?.then(|| format!("{text:?} counts as 1, which is all keys: write a share such as 0.1"))
    }
}

/// Unlike a [`Share`], it may be zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareOfHits(pub(super) f64);

impl Value for ShareOfHits {
    const EXPECTED: &str = "a share: use a number from 0 to 1, such as 0.01";

    fn parse(text: &str) -> Result<Self, String> {
        number(text).filter(|share| VerifiedShare::is_valid(*share)).map(Self).ok_or_else(|| unexpected::<Self>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        switch(text)?.then(|| {
            format!("{text:?} counts as 1, so 100 % of the hits can run the handler: write a share such as 0.01")
        })
    }
}

/// Unlike the other shares, it cannot be `true`, which would mean the whole TTL.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareOfTtl(pub(super) f64);

impl Value for ShareOfTtl {
    const EXPECTED: &str = "a share: use a number from 0 to 1, such as 0.1";

    fn parse(text: &str) -> Result<Self, String> {
        let share = number(text).filter(|share| Jitter::is_valid(*share) && switch(text) != Some(true));
        share.map(Self).ok_or_else(|| unexpected::<Self>(text))
    }
}

/// Defines a [`Value`] that is read like `$read`, and for which `$is_valid` holds.
macro_rules! bounded {
    ($(#[$attribute:meta])* $name:ident($read:ty => $inner:ty), $is_valid:expr, $remedy:literal) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug)]
        pub(super) struct $name(pub(super) $inner);

        impl Value for $name {
            const EXPECTED: &str = <$read>::EXPECTED;

            fn parse(text: &str) -> Result<Self, String> {
                let value = <$read>::parse(text)?.0;
                let is_valid: fn($inner) -> bool = $is_valid;
                if is_valid(value) { Ok(Self(value)) } else { Err(format!("{text:?} {}", $remedy)) }
            }

            fn doubt(text: &str) -> Option<String> {
                <$read>::doubt(text)
            }
        }
    };
}

bounded!(Limit(Time => Duration), |time| !time.is_zero(), "is no time limit: use more than zero, or leave the field out");
bounded!(Lease(Time => Duration), |time| time >= MIN_LEASE_TTL, "leaves no time to renew a lease: use at least 10ms");
bounded!(
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "the same file is valid for a build without Redis"))]
    Lag(Time => Duration),
    |time| time <= MAX_NEAR_CACHE_LAG,
    "would delay each write by that long: use at most 2s, such as 20ms"
);
bounded!(MaxCount(Count => usize), |count| count > 0, "admits nothing: use a nonzero number, or leave the field out");
bounded!(MaxSize(Size => usize), |bytes| bytes > 0, "leaves no room: use a nonzero size, or leave the field out");

/// Defines an item of a list, which `$read` reads, and for which `$is_valid` holds.
macro_rules! checked {
    ($name:ident($inner:ty), $read:path, $is_valid:expr, $remedy:literal) => {
        #[derive(Clone, Debug)]
        pub(super) struct $name(pub(super) $inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let value = $read(deserializer)?;
                let is_valid: fn(&$inner) -> bool = $is_valid;
                if is_valid(&value) { Ok(Self(value)) } else { Err(D::Error::custom(format!("{value:?} {}", $remedy))) }
            }
        }
    };
}

checked!(
    Header(String),
    String::deserialize,
    |name| HeaderName::try_from(name).is_ok(),
    "is not a header name such as \"accept-language\""
);
checked!(
    Cookie(String),
    String::deserialize,
    |name| is_cookie_name(name),
    "is not a cookie name such as \"_ga\" or \"_ga_*\""
);
checked!(
    PathPattern(String),
    String::deserialize,
    |path| is_path_pattern(path),
    "is not a pattern such as \"/users/{id}\""
);
checked!(
    Method(String),
    String::deserialize,
    |path| is_method_pattern(path),
    "is not a method such as \"/hello.Greeter/Say*\""
);
checked!(
    Code(u32),
    code,
    |code| is_shareable_code(*code),
    "is not a status code that can be shared: use 3, 5, 6, 9, 11 or 12"
);
#[cfg(feature = "idempotency")]
checked!(ErrorStatus(u32), code, |status| (400..600).contains(status), "is not the status of an error: use 400 to 599");

/// A query parameter in `only_query`.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct KeptParameter(pub(super) String);

/// A header that identifies a user. A header in the key is different: it stops causing a bypass, so a guess could share more.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(super) struct IdentityHeader(pub(super) Header);

impl Item for KeptParameter {
    const SEPARATES_REQUESTS: bool = true;
    const IS_ALLOWLIST: bool = true;

    fn name(&self) -> Option<&str> {
        Some(&self.0)
    }
}

impl Item for IdentityHeader {
    const SEPARATES_REQUESTS: bool = true;

    fn name(&self) -> Option<&str> {
        Some(&self.0.0)
    }
}

impl Item for String {
    fn name(&self) -> Option<&str> {
        Some(self)
    }
}

impl Item for Header {
    fn name(&self) -> Option<&str> {
        Some(&self.0)
    }
}

impl Item for Cookie {
    fn name(&self) -> Option<&str> {
        Some(&self.0)
    }
}

impl Item for Method {}

impl Item for PathPattern {
    fn is_plain(text: &str) -> bool {
        is_plain_path(text)
    }
}

impl Item for Code {
    fn is_plain(text: &str) -> bool {
        text.parse::<u32>().is_ok()
    }
}

#[cfg(feature = "idempotency")]
impl Item for ErrorStatus {
    fn is_plain(text: &str) -> bool {
        Code::is_plain(text)
    }
}

fn code<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let code: Setting<Count> = required(deserializer)?;
    Ok(code.get("status code").and_then(|code| code.0.try_into().ok()).unwrap_or(u32::MAX))
}

/// A limit of executions: a number, or a table with the name under which layers and groups share it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Executions {
    #[serde(deserialize_with = "name")]
    name: Option<String>,
    #[serde(deserialize_with = "executions")]
    executions: usize,
}

/// In a table, the name is required.
fn name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    String::deserialize(deserializer).map(Some)
}

fn executions<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    let limit: Setting<Executions> = required(deserializer)?;
    Ok(limit.get("max_executions").map_or(1, |limit| limit.executions))
}

impl Section for Executions {
    const EXPECTED: &str = "a number above 0, or the fields `name` and `executions`";

    fn shorthand(text: &str) -> Option<Self> {
        // Unlike a `Count`, it refuses `true`, which would run one execution at a time.
        let executions = text.replace('_', "").parse().ok().filter(|executions| *executions > 0)?;
        Some(Self { name: None, executions })
    }
}

impl From<&Executions> for ExecutionLimit {
    fn from(limit: &Executions) -> Self {
        let Some(name) = &limit.name else { return limit.executions.into() };
        if name.is_empty() {
            warn_of_setting(
                "the `name` of `max_executions` is empty: name the resource that it protects, such as \"postgres\"",
            );
        }
        Self::named(name.as_str(), limit.executions)
    }
}
