//! Keeps the list of purges as short as the stored results permit.
//!
//! A result needs the entries from the start of its work until it expires. Only its own replica knows that time, so each replica leaves a
//! *hold* in the list, and `trim.lua` removes what is older than all holds. A lost hold costs hits at worst, because a result that is older
//! than the watermark counts as purged.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

use super::{
    connection::reply::number, error::Failure, purges::PurgeStore, script, server::micros, topology::on_server,
};
use crate::{backend::PurgeNumber, protocol::writes::DEFAULT_WINDOW, sync::lock};

/// The newest entries stay at any age. They take little memory, and most applications never have more.
const MIN_ENTRIES: usize = 5000;

/// Entries stay this long without a hold, because a write can open a window without any setting.
const MIN_AGE: Duration = DEFAULT_WINDOW;

/// Covers the delay between a purge and its message, and between the end of the work and its record.
const MARGIN: Duration = Duration::from_secs(1);

/// One hold covers the results that are stored within this time. A long list is also checked at least this often.
const INTERVAL: Duration = Duration::from_secs(60);

/// The holds of this process.
pub(super) struct Retention {
    purges: Arc<PurgeStore>,
    unfinished: TaskTracker,
    last: Mutex<Option<Hold>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Hold {
    age: Duration,
    sent: Instant,
    /// A list that is lost takes its holds with it, and starts again with a purge of everything.
    everything: PurgeNumber,
}

impl Retention {
    pub(super) fn new(purges: Arc<PurgeStore>, unfinished: TaskTracker) -> Self {
        Self { purges, unfinished, last: Mutex::default() }
    }

    /// Has Redis keep entries up to this age, unless an earlier hold does.
    pub(super) fn hold(self: &Arc<Self>, age: Duration) {
        let age = age.saturating_add(MARGIN);
        if age <= MIN_AGE {
            return;
        }

        // Rounded up, so that a fleet has few distinct holds, whatever its lifetimes are.
        let age = Duration::from_secs(age.as_secs().saturating_add(1).min(1 << 32).next_power_of_two());
        let hold = Hold { age, sent: Instant::now(), everything: self.purges.local.purges.known.everything() };
        let mut last = lock(&self.last);
        if last.is_some_and(|last| {
            last.age >= age && last.everything == hold.everything && hold.sent < last.sent + INTERVAL
        }) {
            return;
        }
        *last = Some(hold);
        drop(last);

        let retention = Arc::clone(self);
        self.unfinished.spawn(async move {
            match retention.trim(age, age + INTERVAL).await {
                Ok(None) => {}
                Ok(Some(_)) => retention.purges.local.purges.may_be_long.notify_one(),
                // The next result tries again.
                Err(_) => drop(lock(&retention.last).take_if(|last| *last == hold)),
            }
        });
    }

    /// Trims the list whenever it may have become long, and for as long as it stays so, until this is dropped.
    ///
    /// It does not wait for another purge or result: a list that has filled Redis prevents results.
    pub(super) async fn run(self: Arc<Self>) {
        let may_be_long = &self.purges.local.purges.may_be_long;
        let mut pause = None;
        loop {
            match pause {
                Some(pause) => drop(timeout(pause, may_be_long.notified()).await),
                None => may_be_long.notified().await,
            }
            pause = match self.trim(Duration::ZERO, Duration::ZERO).await {
                Ok(age) => age.map(|age| INTERVAL.min(age / 4)),
                Err(_) => Some(INTERVAL),
            };
        }
    }

    /// Holds entries up to an `age` for some time, and trims the list. If it is still long, returns the age at which entries are removed.
    async fn trim(&self, age: Duration, time: Duration) -> Result<Option<Duration>, Failure> {
        let local = &self.purges.local;
        let keys = local.names.purges().each_ref().map(String::as_str);
        let args =
            [local.purges.last().0.to_string(), MIN_ENTRIES.to_string(), micros(MIN_AGE), micros(age), micros(time)];
        let args = args.each_ref().map(String::as_bytes);

        // With its source, so that it takes one round trip even in a process that is about to exit.
        let command = script::TRIM.call(&keys, &args).by_source();
        let reply = on_server!(self.purges.route_to_purges(), |server| server.commands.uncounted(&command))?;
        Ok(Some(Duration::from_millis(number(&reply, 0)?)).filter(|age| !age.is_zero()))
    }
}
