//! Counters and gauges that have no layer.

use super::{
    log::{log, log_due},
    metrics::Series,
    outcome::{LeaseEvent, StreamEvent},
};
use crate::bounded::Throttle;

/// The last messages about leases. An outage can affect thousands of them.
static MESSAGES: Throttle = Throttle::new();

/// Counts an event of a lease.
pub(crate) fn lease(event: LeaseEvent) {
    let (label, message) = match event {
        LeaseEvent::Lost => ("lost", "redis has lost the lease of running work: another replica may run it again"),
        LeaseEvent::TakenOver => ("taken_over", "another replica has stopped during its work: this one runs it again"),
        LeaseEvent::Superseded => ("superseded", "a key was invalidated while its work ran: the result is not stored"),
        LeaseEvent::Hedged => ("hedged", "clients have given up on running work, which may hang: it runs once more"),
        LeaseEvent::Poisoned => {
            ("poisoned", "the work of a key has failed or died repeatedly: each replica runs its own")
        }
    };
    Series::new("singleflight_leases_total", &[("event", label)]).counter().increment(1);
    if MESSAGES.is_new(label) {
        match event {
            LeaseEvent::Lost => log!(WARN, "{message}"),
            // An uncached 404 poisons its key too, so only the end of the work shows whether that deserves a warning.
            LeaseEvent::TakenOver | LeaseEvent::Superseded | LeaseEvent::Hedged | LeaseEvent::Poisoned => {
                log!(DEBUG, "{message}");
            }
        }
    }
}

/// Counts an event of a shared body.
pub(crate) fn stream(event: StreamEvent<'_>) {
    let counted = |label| {
        Series::new("singleflight_streams_total", &[("event", label)]).counter().increment(1);
        label
    };

    match event {
        StreamEvent::NoRoom => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("no_room");
            "large responses have used up their memory and disk space, so fast clients wait for slow ones and later requests run again: \
             raise `Limits::max_spooled`, and check `Limits::spool_dir`"
        ),
        StreamEvent::DiskFailed(error) => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("disk_failed");
            "the temporary file for large responses cannot be used ({error}), so they are kept in memory only: set `TMPDIR` or \
             `Limits::spool_dir` to a writable directory with free space"
        ),
        StreamEvent::Detached => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("detached");
            "a client was too slow for the others that share its response, and there was no room to keep the rest for it: raise \
             `Limits::max_spooled`, and check `Limits::spool_dir`"
        ),
        StreamEvent::SlowLeader => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("slow_leader");
            "the client whose request produced a shared response was too slow for the others, and there was no room to keep the rest for \
             it, so the others run again: raise `Limits::max_spooled`, and check `Limits::spool_dir`"
        ),
        StreamEvent::SlowPath => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("slow_path");
            "a shared response reaches another replica at less than 1 MB/s, so the clients there run again: check the bandwidth to redis, \
             or give the route a layer on `Memory`"
        ),
        StreamEvent::Stalled => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("stalled");
            "the body of a shared response has stalled, so its followers and later requests run again: look for a handler or an upstream \
             that hangs, or set `share_streams` if it is a stream with pauses"
        ),
        StreamEvent::Resumed => log_due!(
            DEBUG EACH_INCIDENT, MESSAGES, counted("resumed");
            "a shared response broke off or fell behind, and continues with another execution"
        ),
        StreamEvent::Cut => log_due!(
            WARN EACH_INCIDENT, MESSAGES, counted("cut");
            "a shared response broke off, and no other execution has continued it with the same bytes: its client has received an error; \
             unless another warning names the cause, look for a replica that has died, or a handler whose body fails"
        ),
    }
}

/// Counts an invalidation.
pub(crate) fn invalidation(source: &'static str) {
    Series::new("singleflight_invalidations_total", &[("source", source)]).counter().increment(1);
}

/// Counts a purge by tag, or of everything.
pub(crate) fn count_purge(kind: &'static str) {
    Series::new("singleflight_purges_total", &[("kind", kind)]).counter().increment(1);
}

/// Counts a failed write for which the retry queue has no room.
pub(crate) fn retry_overflow(capacity: usize) {
    Series::new("singleflight_retry_overflows_total", &[]).counter().increment(1);
    log_due!(
        WARN EACH_INCIDENT, MESSAGES, "retry_overflow";
        "more than {capacity} invalidations wait for the backend: the whole cache will be purged when it is back, if it supports \
         purges; restore the backend, or pause bulk writes"
    );
}

/// Warns that `drain` has ended before the backend received this many invalidations.
pub(crate) fn undelivered(invalidations: usize) {
    log!(
        WARN,
        "`drain` has given up on invalidations that the backend has not confirmed (at least {invalidations}): if this process \
         exits now, other replicas purge the results of its layers and of `Group::write` when they miss it, but not those of plain \
         invalidations, so call `purge_all` for these from a process that reaches the backend"
    );
}

/// The part of one backend handle in the gauge of pending invalidations.
#[derive(Default)]
pub(crate) struct PendingGauge(usize);

impl PendingGauge {
    pub(crate) fn set(&mut self, pending: usize) {
        if pending != self.0 {
            change("singleflight_pending_invalidations", pending.cast_signed() - self.0.cast_signed());
            self.0 = pending;
        }
    }
}

impl Drop for PendingGauge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Reports a result that was dropped because the list of purges has overflowed.
pub(crate) fn purge_overflow(capacity: usize) {
    log_due!(
        WARN EACH_INCIDENT, MESSAGES, "purge_overflow";
        "the list of purges has overflowed: more than {capacity} distinct tags were purged within the lifetime of a cached \
         result, so results with tags or rules expire early; purge fewer distinct tags, for example with rules whose targets \
         share no parameter with the write, or shorten the TTL"
    );
}

/// Reports that `settle` has no effect.
pub(crate) fn cannot_settle() {
    log_due!(
        WARN EACH_INCIDENT, MESSAGES, "cannot_settle";
        "`settle` has no effect on a custom backend, so a result that is read right after a write can stay old until it expires: \
         use `Redis` or `Memory`"
    );
}

/// Warns that `write_tags` has had no effect. It cannot return an error of the backend.
pub(crate) fn cannot_purge_tags() {
    log_due!(
        WARN EACH_INCIDENT, MESSAGES, "cannot_purge_tags";
        "the backend cannot purge, so the results that `write_tags` or a failed write names stay old until they expire: implement \
         `Backend::purge`, or use `Redis` or `Memory`"
    );
}

/// Changes a gauge.
pub(crate) fn change(name: &'static str, by: isize) {
    Series::new(name, &[]).gauge().increment(by as f64);
}
