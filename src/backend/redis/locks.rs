//! The locks of [`Redis`]. Each operation is one exchange.

use std::{sync::Arc, time::Duration};

use redis::{Cmd, Value};

use super::{
    connection::{
        Connection,
        reply::{body, body_at, number},
    },
    data::{names::hex, record},
    error::Failure,
    handle::Redis,
    script::{self, Script},
    server::Server,
    topology::{Route, on_server, slot::slot_of},
};
use crate::{
    backend::{
        ErrorKind, Fence, ProcessState, Watch,
        lock::{AcquireReply, AcquireRequest, LockBackend, LockFuture, LockKey, LockMessage, StoredLock, TokenText},
    },
    protocol::lock::{Extended, Release},
};

/// The beginning of the string that stores a lock.
const MAGIC: &[u8] = b"sfl\x01";

impl LockBackend for Redis {
    fn process_state(&self) -> &ProcessState {
        &self.0.process_state
    }

    fn messages(&self, key: &LockKey) -> Watch<LockMessage> {
        self.0.local.lock_watches.arm(&key.key)
    }

    fn acquire<'a>(&'a self, key: &'a LockKey, request: AcquireRequest) -> LockFuture<'a, AcquireReply> {
        Box::pin(async move { Ok(on_server!(self.route(key), |server| server.acquire(key, request.clone()))?) })
    }

    fn extend<'a>(
        &'a self,
        key: &'a LockKey,
        token: TokenText,
        seq: Option<u64>,
        ttl: Duration,
    ) -> LockFuture<'a, Extended> {
        Box::pin(async move { Ok(on_server!(self.route(key), |server| server.extend(key, &token, seq, ttl))?) })
    }

    fn release<'a>(&'a self, key: &'a LockKey, release: Release<TokenText>) -> LockFuture<'a, bool> {
        Box::pin(async move {
            let mut route = self.route(key);
            let was_held = on_server!(route, |server| server.release(key, &release))?;
            // The first attempt may have released it, so this answer does not mean that the lock was lost.
            if !was_held && route.is_resent {
                return Err(Failure::connection_lost().into());
            }
            Ok(was_held)
        })
    }

    fn raise<'a>(&'a self, key: &'a LockKey, token: TokenText, fence: Fence) -> LockFuture<'a, bool> {
        Box::pin(async move { Ok(on_server!(self.route(key), |server| server.raise(key, &token, fence))?) })
    }

    fn inspect<'a>(&'a self, key: &'a LockKey) -> LockFuture<'a, Option<StoredLock>> {
        Box::pin(async move { Ok(on_server!(self.route(key), |server| server.inspect(key))?) })
    }
}

impl Redis {
    fn route(&self, key: &LockKey) -> Route<'_> {
        self.0.servers.route(|| slot_of(&self.0.local.names.lock(key)[0]))
    }
}

impl Server {
    async fn acquire(&self, key: &LockKey, request: AcquireRequest) -> Result<AcquireReply, Failure> {
        let AcquireRequest { token, seq, ttl, ticket, single_node, metadata } = request;
        let (ticket, inbox) = match ticket {
            Some(ticket) => {
                // Fails before it waits for an inbox if the request would not be sent.
                self.health.check()?;
                (digits(ticket), hex(&self.subscription.inbox().await?.0))
            }
            None => Default::default(),
        };

        let seq = seq.to_string();
        let lease = millis(ttl);
        // The sum is sent as text, because it takes Lua as long as a command to format a number.
        let floor_ttl =
            if single_node { (lease + millis(self.local.settings.state_retention)).to_string() } else { String::new() };
        let lease = lease.to_string();
        let checks_policy = self.policy.is_due();
        let mut args = vec![
            token.as_bytes(),
            seq.as_bytes(),
            lease.as_bytes(),
            floor_ttl.as_bytes(),
            ticket.as_bytes(),
            inbox.as_bytes(),
            if checks_policy { b"1" } else { b"0" },
        ];
        args.extend(metadata.as_deref().map(str::as_bytes));
        let (answer, replicas) = self.on_lock(&script::LOCK_ACQUIRE, key, &args, self.wait(key).as_ref()).await?;
        self.policy.judge(&answer, checks_policy)?;
        let first = number(&answer, 0)?;
        if let Value::Array(mut values) = answer {
            let metadata = values.pop().and_then(body).map(|bytes| text(&bytes));
            return Ok(AcquireReply::Taken { left: Duration::from_millis(first), metadata });
        }
        acknowledged(key, &replicas)?;
        Ok(AcquireReply::Granted(Fence(first)))
    }

    async fn extend(&self, key: &LockKey, token: &str, seq: Option<u64>, ttl: Duration) -> Result<Extended, Failure> {
        let seq = seq.map(|seq| seq.to_string()).unwrap_or_default();
        let ttl = millis(ttl).to_string();
        let retention = millis(self.local.settings.state_retention).to_string();
        let args = [token.as_bytes(), seq.as_bytes(), ttl.as_bytes(), retention.as_bytes()];
        let (answer, replicas) = self.on_lock(&script::LOCK_EXTEND, key, &args, self.wait(key).as_ref()).await?;
        match number(&answer, 0)? {
            1 => {
                acknowledged(key, &replicas)?;
                Ok(Extended::Held(Fence(number(&answer, 1)?), number(&answer, 2)?))
            }
            2 => Ok(Extended::Gone),
            3 => Ok(Extended::Taken),
            _ => Err(Failure::unexpected_reply(&answer)),
        }
    }

    async fn release(&self, key: &LockKey, release: &Release<TokenText>) -> Result<bool, Failure> {
        let seq = release.seq.to_string();
        let ticket = release.ticket.map(digits).unwrap_or_default();
        let args = [
            release.token.as_bytes(),
            seq.as_bytes(),
            ticket.as_bytes(),
            if release.undo { b"1" } else { b"0" },
            &key.key.digest().0,
            self.local.names.channel().as_bytes(),
        ];
        let (answer, _) = self.on_lock(&script::LOCK_RELEASE, key, &args, None).await?;
        Ok(number(&answer, 0)? == 1)
    }

    async fn raise(&self, key: &LockKey, token: &str, fence: Fence) -> Result<bool, Failure> {
        let fence = fence.0.to_string();
        let retention = millis(self.local.settings.state_retention).to_string();
        let args = [token.as_bytes(), fence.as_bytes(), retention.as_bytes()];
        let (answer, _) = self.on_lock(&script::LOCK_RAISE, key, &args, None).await?;
        Ok(number(&answer, 0)? == 1)
    }

    async fn inspect(&self, key: &LockKey) -> Result<Option<StoredLock>, Failure> {
        let names = self.local.names.lock(key);
        let keys = names.each_ref().map(String::as_str);
        let answer = self.lock_connection(key).run(&script::LOCK_INSPECT.call(&keys, &[])).await?;
        if answer == Value::Nil {
            return Ok(None);
        }
        let left = Duration::from_millis(number(&answer, 0)?);
        Ok(body_at(answer, 1).and_then(|bytes| stored_lock(&bytes, left)))
    }

    async fn on_lock(
        &self,
        script: &'static Script,
        key: &LockKey,
        args: &[&[u8]],
        after: Option<&Cmd>,
    ) -> Result<(Value, Value), Failure> {
        let names = self.local.names.lock(key);
        self.run_lasting(self.lock_connection(key), script, &names.each_ref().map(String::as_str), args, after).await
    }

    /// Returns the connection for all operations of a lock, so that an undo never overtakes its acquisition.
    fn lock_connection(&self, key: &LockKey) -> &Connection {
        if key.min_replicas > 0 { &self.locks } else { &self.commands }
    }

    /// Returns the command that waits for the acknowledgements of Redis replicas. It times out before the request does.
    /// Otherwise missing replicas would look like a server that hangs.
    fn wait(&self, key: &LockKey) -> Option<Cmd> {
        let wait = (key.timeout * 3 / 4).min(self.local.settings.transfer_timeout / 2);
        let mut command = redis::cmd("WAIT");
        // Zero would wait without a limit. `millis` returns at least 1.
        command.arg(key.min_replicas).arg(millis(wait).to_string());
        (key.min_replicas > 0).then_some(command)
    }
}

/// Returns an error if too few Redis replicas have acknowledged the lease.
fn acknowledged(key: &LockKey, answer: &Value) -> Result<(), Failure> {
    let wanted = u64::from(key.min_replicas);
    let count = if wanted > 0 { number(answer, 0)? } else { 0 };
    if count >= wanted {
        return Ok(());
    }
    let message =
        format!("{count} of {wanted} Redis replicas acknowledged the lock in time; check that they are connected");
    Err(Failure::new(ErrorKind::Unknown, message))
}

/// Rounds up to whole milliseconds. The minimum is 1, because Redis deletes a key that expires at once.
fn millis(duration: Duration) -> u64 {
    record::millis(duration).max(1)
}

fn digits(ticket: u64) -> String {
    hex(&ticket.to_be_bytes())
}

/// Reads a lock as `lock.lua` writes it. Returns `None` for a string in another format.
fn stored_lock(bytes: &[u8], left: Duration) -> Option<StoredLock> {
    let mut rest = bytes.strip_prefix(MAGIC)?;
    let _seq = record::number(&mut rest)?;
    let fence = record::number(&mut rest)?;
    let (_made_floor_and_queue_length, mut rest) = rest.split_first_chunk::<5>()?;
    let token = sized(&mut rest)?;
    let metadata = sized(&mut rest)?;
    let metadata = metadata.strip_prefix(b"=").map(text);
    Some(StoredLock { token: text(token), fence: Fence(fence), left, metadata })
}

/// Reads a part that begins with its length.
fn sized<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk()?;
    let (part, after) = after.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    *rest = after;
    Some(part)
}

/// Replaces invalid UTF-8, which only other programs write.
fn text(bytes: &[u8]) -> Arc<str> {
    String::from_utf8_lossy(bytes).into()
}
