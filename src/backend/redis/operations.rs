//! The scripts for one key. Each is one round trip to Redis.

use std::{borrow::Cow, time::Duration};

use redis::{Cmd, Value};
use tokio::time::Instant;

use super::{
    error::Failure,
    known_records::KnownRecord,
    names::hex,
    reads::ATTEMPTS,
    record,
    reply::{body, body_at, number, number_or_zero},
    script::{self, Script, ScriptCall},
    server::Server,
};
use crate::{
    backend::{Begin, Begun, Completed, ErrorKind, Fence, Found, Lifetimes, Owner, Reason, Record, Uncacheable},
    key::Key,
};

/// The lifetime of an uploaded record that no script has stored.
const UPLOAD_TTL: Duration = Duration::from_secs(30);

// The replies of `begin.lua`.
const HIT: u64 = 1;
const LEAD: u64 = 2;
const FOLLOW: u64 = 3;
const STALE: u64 = 4;
const UNCACHEABLE: u64 = 5;
const POISONED: u64 = 6;

// The replies of `complete.lua`.
const SUPERSEDED: u64 = 0;
const STORED: u64 = 1;
const UPLOAD_MISSING: u64 = 2;
const STORED_BEFORE: u64 = 3;
const AWAITED: u64 = 4;

/// A record as `begin.lua` saw it.
struct SeenRecord {
    fence: Fence,
    age: Duration,
}

/// Returns the digits of a fence. Most begins have none, and need no allocation for it.
fn digits(fence: Fence) -> Cow<'static, str> {
    if fence == Fence::NONE { "0".into() } else { fence.0.to_string().into() }
}

impl Server {
    /// Deletes the record with the fence `purged`, which the caller has found to be purged.
    pub(super) async fn begin(&self, key: &Key, begin: Begin, purged: Fence) -> Result<Begun, Failure> {
        // Armed before the name of the inbox is read, as `Subscription` requires.
        let watch = self.local.watches.arm(key);
        // A follower reads the result itself only if that is too large for a notice.
        let reads_result = begin.followed > Fence::NONE && begin.expects_record;
        let connection = if reads_result { self.connection_for_result(key) } else { self.connection_for(key) };
        let (name, state, family) = self.names_of(key);
        let owner = hex(&begin.owner.0.to_be_bytes());
        let (lease, followed, retention) = (micros(begin.lease), digits(begin.followed), self.state_retention());
        let purges = &self.local.purges;
        let (refreshes, purged) = (digits(begin.refreshes), digits(purged));
        let mut read = begin.expects_record.then(|| purges.read_with(&name));
        for attempt in 1..=ATTEMPTS {
            self.health.check()?;
            self.health.check_reads()?;
            if begin.followed == Fence::NONE {
                // A caller that followed another replica has waited already, and its result may be there.
                self.health.check_pace()?;
            }
            let inbox = hex(&self.subscription.inbox().await?.0);
            // A record that cannot be used, such as one of another key, would be found again and again.
            let ignore_record: &[u8] = if attempt < ATTEMPTS { b"0" } else { b"1" };
            let args: [&[u8]; 10] = [
                owner.as_bytes(),
                inbox.as_bytes(),
                lease.as_bytes(),
                retention.as_bytes(),
                self.local.names.channel().as_bytes(),
                &key.digest().0,
                followed.as_bytes(),
                refreshes.as_bytes(),
                purged.as_bytes(),
                ignore_record,
            ];
            let is_usual = args[6..].iter().all(|arg| *arg == b"0");
            let args = if is_usual { &args[..6] } else { &args[..] };
            let (keys, family) = (&[&*name, &*state], family.as_deref());
            let call = ScriptCall { script: &script::BEGIN, keys, family, args };
            let sent = Instant::now();
            let signs = purges.signs();
            let (reply, body) = connection.call(None, &call, read.as_ref()).await?;
            let body = if read.is_some() { purges.record_in(body, signs) } else { body };
            if let Value::Int(_) = reply {
                // The usual lead is a bare fence, because an array costs Redis more to convert.
                let fence = Fence(number(&reply, 0)?);
                self.clock.set(sent, fence);
                return Ok(Begun::Lead { fence, failures: 0, is_uncacheable: false, previous: None, watch });
            }
            if read.is_none() && has_record(&reply)? {
                read = Some(purges.read_with(&name));
                continue;
            }
            // The record can be replaced between the script and the read. Its fence shows that.
            let found = |seen: SeenRecord| self.remember(key, body, &seen, sent);
            match number(&reply, 0)? {
                HIT => {
                    if let Some(found) = found(seen(&reply, 1)?) {
                        return Ok(Begun::Hit(found));
                    }
                }
                LEAD => {
                    let previous = if has_record(&reply)? { found(seen(&reply, 3)?) } else { None };
                    let failures = u32::try_from(number_or_zero(&reply, 2)?).unwrap_or(u32::MAX);
                    let (fence, is_uncacheable) = (Fence(number(&reply, 1)?), number_or_zero(&reply, 5)? == 1);
                    self.clock.set(sent, fence);
                    return Ok(Begun::Lead { fence, failures, is_uncacheable, previous, watch });
                }
                FOLLOW => {
                    let left = Duration::from_micros(number(&reply, 2)?);
                    let fence = Fence(number(&reply, 1)?);
                    let head = body_at(reply, 3).and_then(|head| record::read(head, key, fence));
                    return Ok(Begun::Follow { fence, left, watch: watch.with_offer(head) });
                }
                STALE => {
                    if let Some(found) = found(seen(&reply, 1)?) {
                        return Ok(Begun::Stale(found));
                    }
                }
                UNCACHEABLE => return Ok(Begun::Uncacheable(Duration::from_micros(number(&reply, 1)?))),
                POISONED => return Ok(Begun::Poisoned),
                _ => return Err(Failure::unexpected_reply(&reply)),
            }
        }
        let message =
            "redis returned a record that it was asked to ignore; check that all replicas run the same version";
        Err(Failure::new(ErrorKind::Protocol, message))
    }

    /// `sent` is the time from which the lifetimes of the record count. It stays the same if the command is sent again.
    pub(super) async fn complete(
        &self,
        key: &Key,
        owner: Owner,
        fence: Fence,
        record: &Record,
        sent: Instant,
    ) -> Result<Completed, Failure> {
        let exchange = self.local.start(key);
        let (hex, fence_digits) = (hex(&owner.0.to_be_bytes()), fence.0.to_string());
        let server_time = self.clock.at(sent).to_string();
        let args: [&[u8]; 3] = [hex.as_bytes(), fence_digits.as_bytes(), server_time.as_bytes()];
        let is_large = record::encoded_len(record) > self.local.settings.inline_limit;
        if record.lifetimes.total().is_zero() && is_large {
            // Only waiting replicas need the record. A large one is sent if there is one.
            let (name, state, family) = self.names_of(key);
            let (digest, channel) = (key.digest(), self.local.names.channel().as_bytes());
            let args = [args[0], args[1], args[2], b"0", &digest.0[..], channel, b""];
            let (keys, family) = (&[&*name, &*state], family.as_deref());
            let call = ScriptCall { script: &script::COMPLETE, keys, family, args: &args };
            match number(&self.commands.call(None, &call, None).await?.0, 0)? {
                AWAITED => {}
                SUPERSEDED => return Ok(Completed::Superseded),
                _ => return Ok(Completed::Stored),
            }
        }
        let reply = self.store(&script::COMPLETE, key, owner, &args, fence, record).await.map_err(|failure| {
            // Another connection may lead to a server that stores it.
            let was_refused = failure.replace && failure.kind == ErrorKind::Refused;
            if was_refused { Failure { kind: ErrorKind::Unavailable, ..failure } } else { failure }
        })?;
        match number(&reply, 0)? {
            // The record may have been invalidated since the lost reply, so it is neither known nor kept.
            STORED_BEFORE => Ok(Completed::Stored),
            STORED => {
                let Record { lifetimes, cost, trace, tags, payload } = record.clone();
                let found = Found { fence, age: Duration::ZERO, lifetimes, cost, trace, tags, payload };
                self.local.keep(key, exchange, Some(&found));
                let fresh_until = sent + Duration::from_millis(record::millis(record.lifetimes.fresh));
                let size = record::encoded_len(record);
                self.local.known.insert(key.digest(), KnownRecord { fence, stored: sent, fresh_until, size });
                Ok(Completed::Stored)
            }
            SUPERSEDED => Ok(Completed::Superseded),
            UPLOAD_MISSING => Err(Failure { kind: ErrorKind::Unavailable, ..upload_lost() }),
            _ => Err(Failure::unexpected_reply(&reply)),
        }
    }

    pub(super) async fn abort(&self, key: &Key, owner: Owner, reason: Reason) -> Result<(), Failure> {
        let (name, state, family) = self.names_of(key);
        let (reason, Uncacheable { ttl, waited, evicts }) = match reason {
            Reason::Retry => ("retry", Uncacheable::default()),
            Reason::Abandon => ("abandon", Uncacheable::default()),
            Reason::ERROR => ("error", Uncacheable::default()),
            Reason::Uncacheable(result) => ("uncacheable", result),
        };
        let (owner, ttl, retention) = (hex(&owner.0.to_be_bytes()), micros(ttl), self.state_retention());
        let flag = |is_set: bool| if is_set { &b"1"[..] } else { b"0" };
        let database = self.local.names.database().to_string();
        let args: [&[u8]; 9] = [
            owner.as_bytes(),
            reason.as_bytes(),
            retention.as_bytes(),
            &key.digest().0,
            self.local.names.channel().as_bytes(),
            ttl.as_bytes(),
            flag(waited),
            flag(evicts),
            database.as_bytes(),
        ];
        let (keys, family) = (&[&*name, &*state], family.as_deref());
        let call = ScriptCall { script: &script::ABORT, keys, family, args: &args };
        self.commands.call(None, &call, None).await.map(drop)
    }

    /// Returns the fence of the invalidation. With the fence of an earlier write, it invalidates only what is older.
    pub(super) async fn invalidate(&self, key: &Key, replayed: Option<Fence>) -> Result<Fence, Failure> {
        self.local.known.remove(key.digest());
        let (name, state, family) = self.names_of(key);
        let replayed = replayed.map_or(String::new(), |fence| fence.to_string());
        let (channel, database) = (self.local.names.channel(), self.local.names.database().to_string());
        let args: [&[u8]; 4] = [&key.digest().0, channel.as_bytes(), replayed.as_bytes(), database.as_bytes()];
        let (keys, family) = (&[&*name, &*state], family.as_deref());
        let call = ScriptCall { script: &script::INVALIDATE, keys, family, args: &args };
        number(&self.commands.call(None, &call, None).await?.0, 0).map(Fence)
    }

    /// Returns the fence of the record.
    pub(super) async fn put(&self, key: &Key, record: &Record) -> Result<Fence, Failure> {
        self.local.known.remove(key.digest());
        let (owner, retention) = (Owner(rand::random()), self.state_retention());
        // Redis refuses a lifetime of zero.
        let keep = record.lifetimes.keep.max(Duration::from_millis(1));
        let record = Record { lifetimes: Lifetimes { keep, ..record.lifetimes }, ..record.clone() };
        // A placeholder: the script chooses the fence, and writes it into the record.
        let fence = Fence(1);
        let database = self.local.names.database().to_string();
        let reply =
            self.store(&script::PUT, key, owner, &[database.as_bytes(), retention.as_bytes()], fence, &record).await?;
        match number(&reply, 0)? {
            0 => Err(upload_lost()),
            fence => Ok(Fence(fence)),
        }
    }

    /// Decodes the record that the script saw, and remembers it. Returns `None` if `reply` is another record.
    fn remember(&self, key: &Key, reply: Value, seen: &SeenRecord, sent: Instant) -> Option<Found> {
        let bytes = body(reply)?;
        let size = bytes.len();
        let found = record::read(bytes, key, seen.fence)?;
        // The script ran after `sent`, so an age that is measured from here is never too small.
        let stored = sent.checked_sub(seen.age).unwrap_or(sent);
        let left = found.lifetimes.fresh.saturating_sub(seen.age);
        let fresh_until = sent.checked_add(left).unwrap_or(sent);
        self.local.known.insert(key.digest(), KnownRecord { fence: seen.fence, stored, fresh_until, size });
        Some(Found { age: seen.age, ..found })
    }

    /// Runs a script that stores a record.
    ///
    /// A small record is an argument, and the script publishes it to waiting replicas. A large one is uploaded in the same
    /// round trip and renamed by the script, because Redis copies and hashes every argument of a script.
    async fn store(
        &self,
        script: &'static Script,
        key: &Key,
        owner: Owner,
        first_args: &[&[u8]],
        fence: Fence,
        record: &Record,
    ) -> Result<Value, Failure> {
        let (name, state, family) = self.names_of(key);
        let (digest, family) = (key.digest(), family.as_deref());
        let total = record::total_millis(&record.lifetimes).to_string();
        let bytes = record::encode(key, fence, record);
        let mut args = first_args.to_vec();
        args.extend([total.as_bytes(), &digest.0[..], self.local.names.channel().as_bytes()]);
        if bytes.len() <= self.local.settings.inline_limit {
            args.push(&bytes);
            let call = ScriptCall { script, keys: &[&name, &state], family, args: &args };
            return Ok(self.commands.call(None, &call, None).await?.0);
        }
        let upload = self.local.names.upload(key, owner);
        let mut set = Cmd::with_capacity(5, bytes.len() + upload.len() + 16);
        let ttl = u64::try_from(UPLOAD_TTL.as_millis()).unwrap_or(u64::MAX);
        set.arg("SET").arg(&upload).arg(&bytes[..]).arg("PX").arg(ttl);
        let call = ScriptCall { script, keys: &[&name, &state, &upload], family, args: &args };
        Ok(self.connection(bytes.len()).call(Some(set), &call, None).await?.0)
    }

    /// Returns the names of a key's record and state, and for a variant that of the state of its primary key.
    fn names_of(&self, key: &Key) -> (String, String, Option<String>) {
        let (record, state) = self.local.names.record_and_state(key);
        (record, state, self.local.names.family(key))
    }

    pub(super) fn state_retention(&self) -> &str {
        &self.leases.retention
    }
}

fn seen(reply: &Value, index: usize) -> Result<SeenRecord, Failure> {
    Ok(SeenRecord { fence: Fence(number(reply, index)?), age: Duration::from_millis(number(reply, index + 1)?) })
}

/// Returns whether the reply to a begin describes a record.
fn has_record(reply: &Value) -> Result<bool, Failure> {
    Ok(match number(reply, 0)? {
        HIT | STALE => true,
        LEAD => number_or_zero(reply, 3)? > 0,
        _ => false,
    })
}

fn upload_lost() -> Failure {
    let message = "redis lost a record between two commands; it may be evicting: raise maxmemory";
    Failure::new(ErrorKind::Refused, message)
}

pub(super) fn micros(duration: Duration) -> String {
    record::micros(duration).to_string()
}
