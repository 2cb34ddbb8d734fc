//! The Lua scripts, and the commands that call them.

use std::{collections::HashMap, sync::LazyLock};

use redis::Cmd;

/// The constants in `fields.lua`, with their values.
static FIELDS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let definitions = include_str!("scripts/fields.lua").lines().filter_map(|line| line.strip_prefix("local "));
    let constant = |definition: &'static str| {
        let (name, rest) = definition.split_once(" = ")?;
        Some((name, rest.split(' ').next()?))
    };
    definitions.filter_map(constant).collect()
});

/// A Lua script: `lib.lua` and other files with shared functions, and last its own file.
#[derive(Debug)]
pub(super) struct Script {
    source: String,
    hash: String,
}

macro_rules! script {
    ($name:ident, $($file:literal),+) => {
        pub(super) static $name: LazyLock<Script> =
            LazyLock::new(|| Script::new(&[include_str!("scripts/lib.lua"), $(include_str!($file)),+]));
    };
    // The sweeper sends its scripts with their source.
    (@short $name:ident, $file:literal) => {
        pub(super) static $name: LazyLock<Script> = LazyLock::new(|| {
            let files = [include_str!("scripts/lib.lua"), include_str!("scripts/lasting.lua"), include_str!($file)];
            Script::new(&[&without_comments(&files.concat())])
        });
    };
}

/// Returns a function with these files as its body. Lua creates the functions in them only if it is called.
macro_rules! function {
    ($signature:literal, $($file:literal),+ $(; $end:literal)?) => {
        concat!("local function ", $signature, "\n", $(include_str!($file),)+ $($end,)? "\nend\n")
    };
}

pub(super) static BEGIN: LazyLock<Script> = LazyLock::new(|| {
    Script::new(&[
        include_str!("scripts/lib.lua"),
        include_str!("scripts/flight.lua"),
        include_str!("scripts/variants.lua"),
        include_str!("scripts/superseded.lua"),
        function!(
            "job_functions()", "scripts/info.lua", "scripts/policy.lua", "scripts/lasting.lua";
            "return { policy_that_evicts_all = policy_that_evicts_all, remove_ttl = remove_ttl, schedule = schedule }"
        ),
        include_str!("scripts/begin.lua"),
    ])
});
script!(COMPLETE, "scripts/flight.lua", "scripts/complete.lua");
script!(ABORT, "scripts/flight.lua", "scripts/superseded.lua", "scripts/copies.lua", "scripts/abort.lua");
script!(RENEW, "scripts/flight.lua", "scripts/variants.lua", "scripts/renew.lua");
script!(LEADERS, "scripts/flight.lua", "scripts/leaders.lua");
script!(
    INVALIDATE,
    "scripts/flight.lua",
    "scripts/variants.lua",
    "scripts/superseded.lua",
    "scripts/copies.lua",
    "scripts/invalidation.lua",
    "scripts/invalidate.lua"
);
pub(super) static WRITE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(&[
        include_str!("scripts/lib.lua"),
        include_str!("scripts/spans.lua"),
        function!(
            "write_keys(channel_prefix, scope, kind, window, count, FIRST_DIGEST, replies)",
            "scripts/flight.lua",
            "scripts/variants.lua",
            "scripts/superseded.lua",
            "scripts/copies.lua",
            "scripts/invalidation.lua",
            "scripts/write_keys.lua"
        ),
        function!(
            "purge(first_argument)",
            "scripts/info.lua",
            "scripts/purges.lua",
            "scripts/entries.lua",
            "scripts/purge.lua"
        ),
        include_str!("scripts/write.lua"),
    ])
});
script!(
    PUT,
    "scripts/flight.lua",
    "scripts/variants.lua",
    "scripts/superseded.lua",
    "scripts/copies.lua",
    "scripts/put.lua"
);
script!(HAND_OVER, "scripts/flight.lua", "scripts/superseded.lua", "scripts/hand_over.lua");
script!(FOLLOW_SUPERSEDED, "scripts/flight.lua", "scripts/superseded.lua", "scripts/follow_superseded.lua");
script!(HEDGE, "scripts/flight.lua", "scripts/variants.lua", "scripts/hedge.lua");
script!(OFFER, "scripts/flight.lua", "scripts/superseded.lua", "scripts/offer.lua");
script!(PERMITS, "scripts/permits.lua");
#[cfg(feature = "idempotency")]
script!(ATTEMPTS, "scripts/info.lua", "scripts/policy.lua", "scripts/lasting.lua", "scripts/attempts.lua");
script!(
    CHECK,
    "scripts/info.lua",
    "scripts/purges.lua",
    "scripts/wide.lua",
    "scripts/channels.lua",
    "scripts/check.lua"
);
script!(
    RESTART,
    "scripts/info.lua",
    "scripts/policy.lua",
    "scripts/purges.lua",
    "scripts/wide.lua",
    "scripts/restart.lua"
);
script!(PURGES_SINCE, "scripts/info.lua", "scripts/purges.lua", "scripts/purges_since.lua");
script!(TRIM, "scripts/info.lua", "scripts/purges.lua", "scripts/trim.lua");
script!(
    LOCK_ACQUIRE,
    "scripts/info.lua",
    "scripts/policy.lua",
    "scripts/lasting.lua",
    "scripts/lock.lua",
    "scripts/lock_acquire.lua"
);
script!(LOCK_EXTEND, "scripts/lasting.lua", "scripts/lock.lua", "scripts/lock_extend.lua");
script!(LOCK_RELEASE, "scripts/lasting.lua", "scripts/lock.lua", "scripts/lock_release.lua");
script!(LOCK_RAISE, "scripts/lasting.lua", "scripts/lock.lua", "scripts/lock_raise.lua");
script!(LOCK_INSPECT, "scripts/lasting.lua", "scripts/lock.lua", "scripts/lock_inspect.lua");
script!(@short CLAIM, "scripts/claim.lua");
script!(@short SWEEP, "scripts/sweep.lua");
script!(@short ANNOUNCE, "scripts/announce.lua");

pub(super) static PROBE: LazyLock<String> =
    LazyLock::new(|| without_comments(concat!(include_str!("scripts/info.lua"), include_str!("scripts/probe.lua"))));
pub(super) static PROBE_FLEET: LazyLock<String> = LazyLock::new(|| {
    without_comments(concat!(include_str!("scripts/lib.lua"), include_str!("scripts/probe_fleet.lua"))) + "\n" + &PROBE
});

pub(super) static RECORD_LAG: LazyLock<String> = LazyLock::new(|| {
    without_comments(concat!(include_str!("scripts/lib.lua"), include_str!("scripts/record_lag.lua")))
});

pub(super) static PROBE_CHANNELS: LazyLock<String> = LazyLock::new(|| {
    without_comments(concat!(include_str!("scripts/channels.lua"), include_str!("scripts/probe_channels.lua")))
});

/// Replaces each constant of [`FIELDS`] with its value.
fn with_field_names(source: &str) -> String {
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && char != '_';
    let words = source.split_inclusive(is_separator).flat_map(|piece| {
        let word = piece.trim_end_matches(is_separator);
        [FIELDS.get(word).copied().unwrap_or(word), &piece[word.len()..]]
    });
    words.collect()
}

/// Shortens the source of a script that is sent again and again.
fn without_comments(source: &str) -> String {
    source.lines().filter(|line| !line.trim_start().starts_with("--")).collect::<Vec<_>>().join("\n")
}

/// Returns the source of `probe_mark.lua`. Each mark needs its own script, because all applications and databases share those.
pub(super) fn probe_mark(mark: &str, database: i64) -> String {
    format!("{}-- {mark} {database}\n", include_str!("scripts/probe_mark.lua"))
}

/// A call of a script.
///
/// It is sent as `EVALSHA`, and again as `EVAL` by the first caller that finds the script missing. This needs no permission for
/// `SCRIPT LOAD`, and a second round trip only after the server has lost its scripts.
pub(super) struct ScriptCall<'a> {
    script: &'static Script,
    keys: &'a [&'a str],
    family: Option<&'a str>,
    args: &'a [&'a [u8]],
}

impl Script {
    fn new(files: &[&str]) -> Self {
        let source = with_field_names(&files.join("\n"));
        Self { hash: redis::Script::new(&source).get_hash().to_owned(), source }
    }

    /// Returns a call with these keys and arguments, for [`Connection::run`](super::connection::Connection::run).
    pub(super) fn call<'a>(&'static self, keys: &'a [&'a str], args: &'a [&'a [u8]]) -> ScriptCall<'a> {
        ScriptCall { script: self, keys, family: None, args }
    }
}

impl<'a> ScriptCall<'a> {
    /// For a variant, adds the state of its primary key as the last key.
    pub(super) fn in_family(self, family: Option<&'a str>) -> Self {
        Self { family, ..self }
    }

    pub(super) fn hash(&self) -> &'static str {
        &self.script.hash
    }

    pub(super) fn by_hash(&self) -> Cmd {
        self.command("EVALSHA", &self.script.hash)
    }

    pub(super) fn by_source(&self) -> Cmd {
        self.command("EVAL", &self.script.source)
    }

    fn command(&self, name: &str, script: &str) -> Cmd {
        let keys = || self.keys.iter().copied().chain(self.family);
        let count = keys().count();
        let key_bytes: usize = keys().map(str::len).sum();
        let arg_bytes: usize = self.args.iter().map(|arg| arg.len()).sum();
        let bytes = name.len() + script.len() + 2 + key_bytes + arg_bytes;
        let mut command = Cmd::with_capacity(3 + count + self.args.len(), bytes);
        command.arg(name).arg(script).arg(count).arg(self.keys).arg(self.family).arg(self.args);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_constants_become_field_names() {
        let source = "f(FENCE,VARIANT_FENCE, MAX_FENCE, NO_FIELD)[FENCE2] .. OWNER";
        assert_eq!(with_field_names(source), "f('f','g', MAX_FENCE, '')[FENCE2] .. 'o'");
    }
}
