//! This process in the list of [writers](crate::protocol::writers), and the probe that keeps it there.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use redis::{Cmd, Value};
use tokio::{sync::watch, time::Instant};

use super::{
    data::{lags::longest_lag, names::Names, record::micros},
    error::Failure,
    script,
};
use crate::{
    backend::{Tag, near_wait::NearWait},
    protocol::writers::{MAX_STEP, MIN_PAUSE, Registration, SILENCE},
    sync::lock,
};

/// A younger process is given no purge to make, because a short job would exit before that, and delay it by a minute.
const MIN_AGE: Duration = Duration::from_secs(1);

/// The entries of one handle.
#[derive(Debug)]
pub(crate) struct Roster {
    id: [u8; 8],
    created: Instant,
    names: Arc<Names>,
    near_wait: Arc<NearWait>,
    pub(super) registration: watch::Sender<Registration>,
    /// The version of the registration in the last probe that has ended, with or without a reply.
    tried: watch::Sender<u64>,
    /// When the runtime last began a probe.
    probed: Mutex<Instant>,
    /// The longest `max_work` of this process's writes, in seconds.
    max_work: AtomicU64,
    /// The last purge that the store has asked this process for.
    pub(super) due: watch::Sender<Silent>,
    /// The `cutoff` of the last one that it has made.
    pub(super) purged_up_to: AtomicU64,
}

/// Writers that have fallen silent.
#[derive(Clone, Debug, Default)]
pub(super) struct Silent {
    /// The greatest score of their entries.
    pub(super) cutoff: u64,
    pub(super) processes: usize,
    pub(super) tags: Vec<Tag>,
}

/// A probe that is on its way.
pub(super) struct RollCall<'a> {
    roster: &'a Roster,
    version: u64,
    pub(super) command: Cmd,
}

impl Roster {
    pub(super) fn new(names: Arc<Names>, near_wait: Arc<NearWait>) -> Self {
        let created = Instant::now();
        Self {
            id: rand::random(),
            created,
            names,
            near_wait,
            registration: watch::Sender::default(),
            tried: watch::Sender::default(),
            probed: Mutex::new(created),
            max_work: AtomicU64::new(0),
            due: watch::Sender::default(),
            purged_up_to: AtomicU64::new(0),
        }
    }

    /// Notes the start of a write. If that changes the registration, a probe is sent now.
    pub(super) fn note_write(&self, tag: Tag, max_work: Duration) {
        self.max_work.fetch_max(max_work.as_secs(), Ordering::Relaxed);
        self.registration.send_if_modified(|registration| registration.note_write(tag));
    }

    /// Unregisters this process if it `owes_nothing`, and waits for one attempt to tell the store.
    pub(super) async fn leave(&self, owes_nothing: impl FnOnce() -> bool) {
        let mut version = 0;
        // Under the lock, so that a write either counts as owed, or registers afterwards.
        let has_entries = self.registration.send_if_modified(|registration| {
            let has_entries = owes_nothing() && registration.leave();
            version = registration.version();
            has_entries
        });
        if has_entries {
            let _ = self.tried.subscribe().wait_for(|tried| *tried >= version).await;
        }
    }

    /// Returns the key of a probe that is sent to the server with the list.
    pub(super) fn probe_key(&self) -> String {
        let [key, ..] = self.names.probe_with_mark();
        key
    }

    pub(super) fn roll_call(&self, wants_id: bool) -> RollCall<'_> {
        *lock(&self.probed) = Instant::now();
        let registration = self.registration.borrow();
        let may_purge = !registration.has_left() || registration.tags().is_empty();
        let command = self.command(&registration, wants_id, may_purge && self.created.elapsed() >= MIN_AGE);
        RollCall { roster: self, version: registration.version(), command }
    }

    /// Returns a renewal for another thread to send, if the runtime has begun no probe for this long. A runtime that has been blocked
    /// for `max_work` is not expected back, and would hold its invalidations for ever.
    pub(super) fn renewal_after(&self, stall: Duration) -> Option<Cmd> {
        let max_work = Duration::from_secs(self.max_work.load(Ordering::Relaxed));
        let is_stalled = (stall..max_work).contains(&lock(&self.probed).elapsed());
        let registration = self.registration.borrow();
        (is_stalled && !registration.has_left()).then(|| self.command(&registration, false, false))
    }

    fn command(&self, registration: &Registration, wants_id: bool, may_purge: bool) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg(&*script::PROBE_FLEET).arg(3).arg(self.probe_key());
        command.arg(self.names.writers()).arg(self.names.lags());
        command.arg(wants_id).arg(&[SILENCE, MIN_PAUSE, MAX_STEP].map(micros));
        command.arg(may_purge).arg(registration.has_left()).arg(self.purged_up_to.load(Ordering::Relaxed));
        for tag in registration.tags() {
            command.arg([self.id, tag.0.to_be_bytes()].as_flattened());
        }
        command
    }
}

impl RollCall<'_> {
    /// Applies the reply, and returns the id of the server in it.
    pub(super) fn finish(self, reply: Value) -> Result<Value, Failure> {
        let Some([id, lags, Value::Array(due)]) = reply.as_sequence() else {
            return Err(Failure::unexpected_reply(&reply));
        };
        self.roster.near_wait.set_recorded(longest_lag(lags));
        self.roster.registration.send_if_modified(|registration| {
            registration.confirm(self.version);
            false
        });
        if let Some(silent) = silent_in(due) {
            self.roster.due.send_replace(silent);
        }
        Ok(id.clone())
    }
}

impl Drop for RollCall<'_> {
    fn drop(&mut self) {
        self.roster.tried.send_replace(self.version);
    }
}

fn silent_in(due: &[Value]) -> Option<Silent> {
    let [cutoff, Value::Array(entries)] = due else { return None };
    let (mut ids, mut tags): (Vec<&[u8; 8]>, Vec<Tag>) = entries
        .iter()
        .filter_map(|entry| match entry {
            Value::BulkString(entry) => {
                Some((entry.first_chunk::<8>()?, Tag(u64::from_be_bytes(*entry.last_chunk()?))))
            }
            _ => None,
        })
        .unzip();
    ids.sort_unstable();
    ids.dedup();
    tags.sort_unstable();
    tags.dedup();
    Some(Silent { cutoff: redis::from_redis_value_ref(cutoff).ok()?, processes: ids.len(), tags })
}
