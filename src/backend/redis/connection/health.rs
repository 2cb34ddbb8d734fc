//! Whether a server is used. One state covers a server that fails, is slow, refuses writes, or may have restarted from a snapshot.
//!
//! ```text
//!                  3 late replies in a row                        a ping in time
//!   healthy ─────────────────────────────────▶ slow: no reads ──────────────────────▶ healthy
//!     │   5 errors or 3 timeouts in a row                         any reply: one command probes after each pause
//!     ├──────────────────────────────────────▶ failing: no commands ────────────────▶ healthy
//!     │   the probe is refused                                    4 probes are accepted
//!     ├──────────────────────────────────────▶ refuses writes: no reads ────────────▶ healthy
//!     │   the restart check is refused                            it has run
//!     └──────────────────────────────────────▶ unchecked: no reads ─────────────────▶ healthy
//! ```

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

use super::reconnect::ConnectionEvents;
use crate::{
    backend::{
        ErrorKind,
        redis::error::{CommandOutcome, Failure},
    },
    sync::lock,
};

/// Errors in a row after which no commands are sent. Timeouts do not count as errors.
const MAX_ERRORS: u32 = 5;

/// The same for timeouts. Each one costs a caller the whole command timeout.
const MAX_TIMEOUTS: u32 = 3;

/// Late replies in a row after which requests no longer wait for Redis.
const MAX_LATE: u32 = 3;

/// The health of one server, which all connections to it share.
#[derive(Debug)]
pub(crate) struct Health {
    /// A copy of [`State::is_spotless`], so that commands to a healthy server take no lock.
    is_spotless: AtomicBool,
    state: Mutex<State>,
    /// Notified after each late reply.
    pub(crate) was_late: Notify,
    /// Notified when the restart check is due: it was refused, or another server answers.
    pub(crate) was_unchecked: Notify,
    budget: Duration,
    server: Arc<str>,
    events: ConnectionEvents,
}

/// What has gone wrong since the server last worked.
#[derive(Debug, Default)]
struct State {
    errors: u32,
    timeouts: u32,
    late: u32,
    /// The server is failing, and receives no command before this time.
    paused_until: Option<Instant>,
    /// The time until one command probes a failing server again.
    pause: Duration,
    is_probing: bool,
    /// The message of the last failure that counted against the server.
    last_failure: String,
    /// The server's reason for refusing writes.
    refusal: Option<Failure>,
    /// The server's reason for refusing the restart check.
    unchecked: Option<Failure>,
}

/// The role in which a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Routine,
    /// A script with keys of several slots. If the server refuses it for that reason, the caller splits it, so nothing is reported.
    Batch,
    /// It tests whether a failing server is back.
    Probe,
    /// It tests the configuration. Its failure does not count.
    Check,
    /// It costs no caller any time, so it is always sent. Its reply shows whether a slow server has recovered.
    Ping,
}

/// Permission to send one command. Dropping it records the outcome, even if the caller stopped waiting.
pub(crate) struct CommandGuard<'a> {
    health: &'a Health,
    role: Role,
    outcome: CommandOutcome,
    is_late: bool,
}

impl Health {
    pub(crate) fn new(budget: Duration, pause: Duration, server: Arc<str>, events: ConnectionEvents) -> Self {
        let state = Mutex::new(State { pause, ..State::default() });
        Self {
            is_spotless: AtomicBool::new(true),
            state,
            was_late: Notify::new(),
            was_unchecked: Notify::new(),
            budget,
            server,
            events,
        }
    }

    /// Returns whether the last command was answered in time.
    pub(crate) fn is_spotless(&self) -> bool {
        self.is_spotless.load(Ordering::Relaxed)
    }

    /// Returns whether the last replies were late, and no ping has been answered in time since.
    pub(crate) fn needs_pings(&self) -> bool {
        !self.is_spotless() && lock(&self.state).is_slow()
    }

    /// Returns whether requests should not wait for the server.
    pub(crate) fn is_slow(&self) -> bool {
        self.needs_pings() && self.events.pulse.is_steady()
    }

    /// Fails if the server [is slow](Self::is_slow).
    pub(crate) fn check_pace(&self) -> Result<(), Failure> {
        if self.is_slow() { Err(self.slowness()) } else { Ok(()) }
    }

    /// Fails if the records on the server must not be read, because no invalidation can reach them, or a snapshot may have undone one.
    pub(crate) fn check_reads(&self) -> Result<(), Failure> {
        if self.is_spotless() {
            return Ok(());
        }
        let state = lock(&self.state);
        state.refusal.as_ref().or(state.unchecked.as_ref()).cloned().map_or(Ok(()), Err)
    }

    /// Fails until the restart check has run. Call it after a read, which may have waited for the connection that the check was refused on.
    pub(crate) fn check_restart(&self) -> Result<(), Failure> {
        if self.is_spotless() { Ok(()) } else { lock(&self.state).unchecked.clone().map_or(Ok(()), Err) }
    }

    /// Fails if a command would be refused now, so that the caller can skip its preparations.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.is_spotless() { Ok(()) } else { self.check_state(&lock(&self.state)) }
    }

    /// Admits one command.
    pub(crate) fn admit(&self, mut role: Role) -> Result<CommandGuard<'_>, Failure> {
        if role != Role::Ping && !self.is_spotless() {
            let mut state = lock(&self.state);
            self.check_state(&state)?;
            if matches!(role, Role::Routine | Role::Batch) && state.starts_probe(Instant::now()) {
                role = Role::Probe;
            }
        }
        Ok(CommandGuard { health: self, role, outcome: CommandOutcome::Dropped, is_late: false })
    }

    /// Counts a reply that has exceeded the budget, without waiting for it.
    pub(crate) fn count_late(&self) {
        self.update(|state| state.late = state.late.saturating_add(1));
        self.was_late.notify_one();
        if self.needs_pings() {
            self.events.report(&self.slowness());
        }
    }

    /// Sets why the server refuses writes, or that it accepts them again.
    pub(crate) fn set_refusal(&self, refusal: Option<Failure>) {
        self.update(|state| state.refusal = refusal.as_ref().map(Failure::as_refusal));
    }

    /// Notes that the server has refused the restart check.
    pub(crate) fn set_unchecked(&self, refusal: Failure) {
        self.events.report(&refusal);
        self.update(|state| state.unchecked = Some(refusal.as_refusal()));
        self.was_unchecked.notify_one();
    }

    /// Notes that the restart check has run.
    pub(crate) fn set_checked(&self) {
        self.update(|state| state.unchecked = None);
    }

    fn check_state(&self, state: &State) -> Result<(), Failure> {
        if !state.refuses(Instant::now()) || !self.events.pulse.is_steady() {
            return Ok(());
        }
        let last = &state.last_failure;
        let message = format!("redis failed too often in a row, and is tried again in a moment; last failure: {last}");
        Err(Failure::new(ErrorKind::Unavailable, message))
    }

    fn slowness(&self) -> Failure {
        let message = format!(
            "redis took longer than {:?} for its last answers; check its load and the network, or set a longer budget",
            self.budget
        );
        Failure::new(ErrorKind::Unavailable, message)
    }

    /// Changes the state, and reports if requests begin or cease to bypass the server.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        let was_bypassed = state.is_bypassed();
        change(&mut state);
        self.is_spotless.store(state.is_spotless(), Ordering::Relaxed);
        // Under the lock, so that two changes cannot be reported in the wrong order.
        if state.is_bypassed() != was_bypassed {
            self.events.monitor.breaker(&self.server, !was_bypassed);
        }
    }
}

impl Drop for Health {
    /// A server that is not used any more must not look as if it failed.
    fn drop(&mut self) {
        self.update(|state| *state = State::default());
    }
}

impl State {
    fn is_spotless(&self) -> bool {
        self.errors == 0 && self.timeouts == 0 && self.late == 0 && !self.is_bypassed()
    }

    fn is_bypassed(&self) -> bool {
        self.paused_until.is_some() || self.is_slow() || self.refusal.is_some() || self.unchecked.is_some()
    }

    fn is_slow(&self) -> bool {
        self.late >= MAX_LATE
    }

    fn refuses(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until || self.is_probing)
    }

    /// Returns whether the command that is admitted now is the one probe of a failing server.
    fn starts_probe(&mut self, now: Instant) -> bool {
        let probes = self.paused_until.is_some() && !self.refuses(now);
        self.is_probing |= probes;
        probes
    }

    /// Records the outcome of an admitted command.
    fn end(&mut self, now: Instant, role: Role, outcome: CommandOutcome, is_late: bool) {
        match outcome {
            CommandOutcome::Answered => {
                (self.errors, self.timeouts, self.paused_until, self.is_probing) = (0, 0, None, false);
                if !is_late && (role == Role::Ping || !self.is_slow()) {
                    self.late = 0;
                }
                return;
            }
            _ if role == Role::Check => return,
            CommandOutcome::Failed => self.errors += 1,
            CommandOutcome::TimedOut => self.timeouts += 1,
            CommandOutcome::Dropped => {}
        }

        // A command that was sent before the pause began does not end the probe, unless it is answered.
        if role != Role::Probe && self.paused_until.is_some() {
            return;
        }

        self.is_probing = false;
        if (self.errors >= MAX_ERRORS || self.timeouts >= MAX_TIMEOUTS) && outcome != CommandOutcome::Dropped {
            self.paused_until = Some(now + self.pause);
        }
    }
}

impl CommandGuard<'_> {
    /// Records how the command ended: with this failure, or with an answer.
    pub(crate) fn finish(mut self, failure: Option<&Failure>, is_late: bool) {
        self.outcome = failure.map_or(CommandOutcome::Answered, |failure| failure.outcome);
        self.is_late = is_late;
        let Some(failure) = failure.filter(|failure| failure.redirect.is_none()) else { return };
        // If the server is gone, the next attempt to connect reports it.
        let is_sent_again = failure.is_lost || failure.crosses_slots && self.role == Role::Batch;
        if !is_sent_again {
            self.health.events.report(failure);
        }
        if failure.outcome != CommandOutcome::Answered {
            lock(&self.health.state).last_failure.clone_from(&failure.message);
        }
    }
}

impl Drop for CommandGuard<'_> {
    fn drop(&mut self) {
        let is_harmless = matches!(self.outcome, CommandOutcome::Answered | CommandOutcome::Dropped);
        if !is_harmless || !self.health.is_spotless() {
            self.health.update(|state| state.end(Instant::now(), self.role, self.outcome, self.is_late));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CommandOutcome as Outcome, *};

    const PAUSE: Duration = Duration::from_secs(1);

    fn healthy() -> (State, Instant) {
        (State { pause: PAUSE, ..State::default() }, Instant::now())
    }

    fn admit(state: &mut State, now: Instant) -> Option<Role> {
        (!state.refuses(now)).then(|| if state.starts_probe(now) { Role::Probe } else { Role::Routine })
    }

    fn send(state: &mut State, now: Instant, outcome: Outcome, times: u32) {
        for _ in 0..times {
            let role = admit(state, now).expect("the command is admitted");
            state.end(now, role, outcome, false);
        }
    }

    #[test]
    fn server_is_paused_after_five_errors_or_three_timeouts_in_a_row() {
        for (outcome, limit) in [(Outcome::Failed, 5), (Outcome::TimedOut, 3)] {
            let (mut state, now) = healthy();
            send(&mut state, now, outcome, limit - 1);
            send(&mut state, now, Outcome::Answered, 1);
            assert!(state.is_spotless());
            send(&mut state, now, outcome, limit);
            assert!(state.is_bypassed() && admit(&mut state, now).is_none());
        }
    }

    #[test]
    fn timeouts_and_errors_are_counted_separately() {
        let (mut state, now) = healthy();
        send(&mut state, now, Outcome::TimedOut, 2);
        send(&mut state, now, Outcome::Failed, 4);
        send(&mut state, now, Outcome::TimedOut, 1);
        assert_eq!(admit(&mut state, now), None);
    }

    #[test]
    fn one_probe_is_admitted_after_the_pause() {
        let (mut state, now) = healthy();
        send(&mut state, now, Outcome::Failed, 5);
        assert_eq!(admit(&mut state, now + PAUSE - Duration::from_millis(1)), None);
        assert_eq!(admit(&mut state, now + PAUSE), Some(Role::Probe));
        assert_eq!(admit(&mut state, now + PAUSE), None, "one probe at a time");
        state.end(now + PAUSE, Role::Probe, Outcome::Failed, false);
        assert_eq!(admit(&mut state, now + PAUSE), None, "a failed probe starts the pause again");
        send(&mut state, now + 2 * PAUSE, Outcome::Answered, 1);
        assert!(state.is_spotless());
        assert_eq!(admit(&mut state, now + 2 * PAUSE), Some(Role::Routine));
    }

    #[test]
    fn another_probe_is_admitted_after_a_dropped_one() {
        let (mut state, now) = healthy();
        send(&mut state, now, Outcome::TimedOut, 3);
        send(&mut state, now + PAUSE, Outcome::Dropped, 1);
        assert_eq!(admit(&mut state, now + PAUSE), Some(Role::Probe));
    }

    #[test]
    fn failures_of_earlier_commands_are_ignored_while_probing() {
        let (mut state, now) = healthy();
        send(&mut state, now, Outcome::Failed, 5);
        assert_eq!(admit(&mut state, now + PAUSE), Some(Role::Probe));
        for outcome in [Outcome::Dropped, Outcome::TimedOut, Outcome::Failed] {
            state.end(now + PAUSE, Role::Routine, outcome, false);
            assert_eq!(admit(&mut state, now + PAUSE), None, "a second probe after {outcome:?}");
        }
        state.end(now + PAUSE, Role::Routine, Outcome::Answered, false);
        assert!(state.is_spotless(), "any answer ends the pause");
    }

    /// Fails if a late reply, or one that was sent before the server became slow, counts as its recovery.
    #[test]
    fn slow_server_recovers_by_a_ping_in_time() {
        let (mut state, now) = healthy();
        state.late = MAX_LATE;
        for (role, is_late) in [(Role::Routine, false), (Role::Ping, true)] {
            state.end(now, role, Outcome::Answered, is_late);
            assert!(state.is_bypassed(), "{role:?}");
        }
        state.end(now, Role::Ping, Outcome::Answered, false);
        assert!(state.is_spotless());
    }
}
