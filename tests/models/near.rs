//! All interleavings of a replica that keeps a copy of one record, two servers, and the messages between them. A connection keeps their
//! order, and loses those on their way when it ends. Replies can take any time. With a lag, there is only one server. A mutant breaks
//! each rule once.

use core::{ops::Range, time::Duration};

use crate::{
    explore::{Broken, Model, Trail, configurations, explore, mutants, verify},
    protocol::{
        near::*,
        time::{Instant, Local},
    },
};

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// The changes are noted when the reply arrives.
    NotesReply,
    /// A proof counts from its arrival.
    TrustsArrival,
    /// Copies stay usable without a proof.
    NeedsNoProof,
    /// Copies from before a reconnect stay usable.
    KeepsOldCopies,
    /// The replica does not count its own changes.
    ForgetsOwnChanges,
    /// One server is proof for the others.
    TrustsOneServer,
    /// After one server has reconnected, the earlier proof of the other still counts.
    KeepsOtherProof,
    /// A writer returns as soon as the server has applied its change.
    WriterDoesNotWait,
    /// The reader has no lag, although the writer has.
    ReaderIgnoresLag,
    /// A requested proof counts like a periodic one.
    TrustsRequestedProof,
    /// A periodic proof is sent before the lag is recorded.
    ProvesFirst,
    /// A periodic proof may follow its record after any time.
    ProvesLate,
}

/// The number of times that each action is possible.
struct Setup {
    reads: u8,
    changes: u8,
    own_changes: u8,
    proofs: u8,
    reconnects: u8,
    seconds: u8,
    requested_proofs: u8,
    lag: Duration,
    /// Writers have no setting, and only know the lag that the reader has recorded.
    is_recorded: bool,
    mutation: Option<Mutation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Action {
    Read,
    /// The server executes the read.
    Execute,
    Reply,
    /// Another replica changes the record.
    Change,
    /// The oldest call of another replica returns, after it has waited for the lag.
    Return,
    /// This replica changes the record, and receives the reply.
    ChangeHere,
    /// This replica records its lag in the server.
    Record,
    /// This replica sends itself a message through a server.
    Prove(u64),
    /// The same, without the checks of a periodic proof.
    RequestProof,
    /// The oldest message of a server arrives.
    Deliver(u64),
    Reconnect(u64),
    /// A second passes.
    Wait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    UsesCopy,
    UsesChangedCopy,
    RefusesChangedCopy,
    UsesCopyAfterReconnect,
    UsesCopyAfterReturn,
    UsesRequestedProof,
    FindsNoLag,
}

#[derive(Clone, Copy, Debug, Hash)]
enum Message {
    Changed,
    Proof(ProofKind, Instant<Local>),
}

/// A change of the record.
#[derive(Clone, Copy, Debug, Hash)]
struct Change {
    at: Instant<Local>,
    /// The lag that its writer knows.
    lag: Duration,
    is_own: bool,
    has_returned: bool,
}

/// Server 0 has the record.
#[derive(Clone, Hash)]
struct World {
    now: Instant<Local>,
    changed: Vec<Change>,
    inboxes: Inboxes,
    changes: u32,
    messages: [Vec<Message>; 2],
    /// The last periodic proof that each server has delivered since any reconnect.
    proofs: [Option<Instant<Local>>; 2],
    /// When the lag was last recorded.
    recorded: Option<Instant<Local>>,
    /// The read that runs, and the number of changes when it was executed.
    read: Option<(Known, Option<usize>)>,
    copy: Option<(usize, Known)>,
    /// The actions so far.
    taken: Vec<Action>,
}

impl World {
    fn new(setup: &Setup) -> Self {
        let mut inboxes = Inboxes::default();
        setup.servers().for_each(|server| assert_eq!(inboxes.added(), server));
        let (changed, messages, proofs, recorded, changes, read, copy, taken) = Default::default();
        Self { now: Instant::from_micros(1), changed, inboxes, changes, messages, proofs, recorded, read, copy, taken }
    }

    fn known(&self, setup: &Setup) -> Known {
        let connections = if setup.has(Mutation::KeepsOldCopies) { 0 } else { self.inboxes.connections() };
        Known { connections, changes: self.changes }
    }

    /// Returns the changes since the read of the copy, if the replica uses it.
    fn missed(&self, setup: &Setup) -> Option<&[Change]> {
        let (version, known) = self.copy?;
        let lag = if setup.has(Mutation::ReaderIgnoresLag) { Duration::ZERO } else { setup.lag };
        let is_proved = self.now < self.inboxes.hits_until(lag) || setup.has(Mutation::NeedsNoProof);
        (known == self.known(setup) && is_proved).then(|| &self.changed[version..])
    }

    fn count(&self, is_counted: impl Fn(&Action) -> bool) -> u8 {
        self.taken.iter().filter(|action| is_counted(action)).count() as u8
    }

    fn may_prove(&self, setup: &Setup) -> bool {
        let is_held = |recorded| is_lag_held(recorded, self.now) || setup.has(Mutation::ProvesLate);
        !setup.is_recorded || setup.has(Mutation::ProvesFirst) || self.recorded.is_some_and(is_held)
    }

    fn change(&mut self, setup: &Setup, is_own: bool) {
        let is_known = !setup.is_recorded || self.recorded.is_some_and(|at| self.now < at.after(LAG_HOLD));
        let lag = if is_known && !setup.has(Mutation::WriterDoesNotWait) { setup.lag } else { Duration::ZERO };
        self.changed.push(Change { at: self.now, lag, is_own, has_returned: is_own });
        self.messages[0].push(Message::Changed);
    }

    /// Returns the oldest change of another replica whose wait is over.
    fn may_return(&self) -> Option<usize> {
        self.changed.iter().position(|change| !change.has_returned && self.now >= change.at.after(change.lag))
    }
}

impl Setup {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn servers(&self) -> Range<u64> {
        if self.lag.is_zero() { 0..2 } else { 0..1 }
    }
}

impl Model for World {
    type Setup = Setup;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "end";

    fn actions(&self, setup: &Setup) -> Vec<Action> {
        use Action::*;
        let mut actions = Vec::new();
        let mut add = |action, is_possible: bool| actions.extend(is_possible.then_some(action));
        let counted = |action: Action| self.count(|taken| *taken == action);
        add(Read, self.read.is_none() && counted(Read) < setup.reads);
        add(Execute, matches!(self.read, Some((_, None))));
        add(Reply, matches!(self.read, Some((_, Some(_)))));
        add(Change, counted(Change) < setup.changes);
        add(ChangeHere, counted(ChangeHere) < setup.own_changes);
        add(Wait, counted(Wait) < setup.seconds);
        add(Return, !setup.lag.is_zero() && self.may_return().is_some());
        add(RequestProof, counted(RequestProof) < setup.requested_proofs);
        add(Record, setup.is_recorded && counted(Record) < setup.proofs);
        for server in setup.servers() {
            add(Prove(server), counted(Prove(server)) < setup.proofs && self.may_prove(setup));
            add(Deliver(server), !self.messages[server as usize].is_empty());
            add(Reconnect(server), self.count(|taken| matches!(taken, Reconnect(_))) < setup.reconnects);
        }
        actions
    }

    fn step(&mut self, setup: &Setup, trail: &mut Trail<Event>, action: Action) -> Result<(), Broken> {
        if !matches!(action, Action::Execute | Action::Reply | Action::Return | Action::Deliver(_)) {
            self.taken.push(action);
            self.taken.sort_unstable();
        }
        match action {
            Action::Read => self.read = Some((self.known(setup), None)),
            Action::Execute => self.read = self.read.map(|(known, _)| (known, Some(self.changed.len()))),
            Action::Reply => {
                let (known, version) = self.read.take().expect("a read runs");
                let known = if setup.has(Mutation::NotesReply) { self.known(setup) } else { known };
                self.copy = version.map(|version| (version, known));
            }
            Action::Change => self.change(setup, false),
            Action::Record => self.recorded = Some(self.now),
            Action::Return => {
                let change = self.may_return().expect("a wait is over");
                if self.changed[change].lag.is_zero() && self.copy.is_some() {
                    trail.saw(Event::FindsNoLag);
                }
                self.changed[change].has_returned = true;
            }
            Action::ChangeHere => {
                self.change(setup, true);
                self.changes += u32::from(!setup.has(Mutation::ForgetsOwnChanges));
            }
            Action::Prove(server) => self.messages[server as usize].push(Message::Proof(ProofKind::Periodic, self.now)),
            Action::RequestProof => self.messages[0].push(Message::Proof(ProofKind::Requested, self.now)),
            Action::Deliver(server) => match self.messages[server as usize].remove(0) {
                Message::Changed => self.changes += 1,
                Message::Proof(kind, sent) => {
                    let sent = if setup.has(Mutation::TrustsArrival) { self.now } else { sent };
                    let counted = if setup.has(Mutation::TrustsRequestedProof) { ProofKind::Periodic } else { kind };
                    self.inboxes.proved(server, counted, sent);
                    if kind == ProofKind::Periodic {
                        self.proofs[server as usize] = Some(sent);
                    }
                    if setup.has(Mutation::TrustsOneServer) {
                        self.inboxes.proved(1 - server, kind, sent);
                    }
                }
            },
            Action::Reconnect(server) => {
                self.messages[server as usize].clear();
                self.inboxes.connected(server);
                let other = std::mem::take(&mut self.proofs)[1 - server as usize];
                if let (Some(sent), true) = (other, setup.has(Mutation::KeepsOtherProof)) {
                    self.inboxes.proved(1 - server, ProofKind::Periodic, sent);
                }
            }
            Action::Wait => self.now = self.now.after(Duration::from_secs(1)),
        }
        match self.missed(setup) {
            None if self.copy.is_some_and(|(version, _)| version < self.changed.len()) => {
                trail.saw(Event::RefusesChangedCopy);
            }
            None => {}
            Some([]) if self.inboxes.connections() > setup.servers().end => trail.saw(Event::UsesCopyAfterReconnect),
            Some([])
                if !setup.lag.is_zero() && self.proofs[0].is_some_and(|sent| self.now >= sent.after(setup.lag)) =>
            {
                trail.saw(Event::UsesRequestedProof);
            }
            Some([]) if self.changed.iter().any(|change| change.has_returned && !change.is_own) => {
                trail.saw(Event::UsesCopyAfterReturn);
            }
            Some([]) => trail.saw(Event::UsesCopy),
            Some(_) => trail.saw(Event::UsesChangedCopy),
        }
        Ok(())
    }

    fn rests(&self, setup: &Setup, _: &[Action]) -> Result<(), Broken> {
        // The copies for outages end as soon as the store seems to be back.
        let seems_back = self.inboxes.connections() > 2 && self.inboxes.usable_until() > Instant::ZERO;
        let is_silent = setup.servers().any(|server| self.proofs[server as usize].is_none());
        Broken::unless(!(seems_back && is_silent), "back", "a silent server counts as back")?;

        let Some(missed) = self.missed(setup) else { return Ok(()) };
        Broken::unless(
            !missed.iter().any(|change| change.is_own),
            "own",
            "a replica uses a copy from before its change",
        )?;
        let is_late = missed.iter().any(|change| self.now.since(change.at) > BOUND);
        Broken::unless(!is_late, "bound", "a copy is used for too long after a change")?;

        let has_returned = missed.iter().any(|change| change.has_returned);
        Broken::unless(!has_returned, "returned", "a read misses a write that has returned")?;
        let is_checked = self.proofs[0].is_some_and(|sent| self.now < sent.after(BOUND));
        Broken::unless(
            is_checked || setup.lag.is_zero(),
            "checked",
            "a copy is used although the server may be demoted",
        )
    }
}

const SLOW: Setup = Setup {
    reads: 1,
    changes: 1,
    own_changes: 0,
    proofs: 2,
    reconnects: 0,
    seconds: 4,
    requested_proofs: 0,
    lag: Duration::ZERO,
    is_recorded: false,
    mutation: None,
};

const BROKEN_OFF: Setup = Setup { reconnects: 1, proofs: 2, seconds: 3, ..SLOW };

const OWN: Setup = Setup { reads: 2, changes: 1, own_changes: 1, proofs: 1, seconds: 1, ..SLOW };

const LAGGING: Setup =
    Setup { reads: 2, changes: 2, proofs: 1, seconds: 3, requested_proofs: 2, lag: Duration::from_secs(1), ..SLOW };

const LAGGING_AND_BROKEN_OFF: Setup = Setup { changes: 1, proofs: 2, requested_proofs: 1, reconnects: 1, ..LAGGING };

const RECORDED: Setup = Setup { reads: 1, changes: 1, seconds: 7, is_recorded: true, ..LAGGING };

configurations! {
    copies_with_a_recorded_lag: RECORDED => [UsesCopyAfterReturn UsesRequestedProof FindsNoLag];
    copies_on_slow_connections: SLOW => [UsesCopy UsesChangedCopy RefusesChangedCopy];
    copies_and_lost_connections: BROKEN_OFF => [UsesCopy UsesCopyAfterReconnect UsesChangedCopy];
    copies_and_own_changes: OWN => [UsesCopy UsesChangedCopy RefusesChangedCopy];
    copies_with_a_lag: LAGGING => [UsesCopy UsesChangedCopy RefusesChangedCopy UsesCopyAfterReturn UsesRequestedProof];
    copies_with_a_lag_and_lost_connections: LAGGING_AND_BROKEN_OFF => [UsesCopyAfterReconnect UsesCopyAfterReturn];
}

mutants! {
    changes_noted_with_the_reply: NotesReply in SLOW => "bound";
    proof_counted_from_arrival: TrustsArrival in SLOW => "bound";
    no_proof: NeedsNoProof in SLOW => "bound";
    copies_from_before_a_reconnect: KeepsOldCopies in BROKEN_OFF => "bound";
    own_changes_not_counted: ForgetsOwnChanges in OWN => "own";
    proof_of_one_server_for_all: TrustsOneServer in SLOW => "bound";
    proof_from_before_a_reconnect: KeepsOtherProof in BROKEN_OFF => "back";
    writer_without_a_wait: WriterDoesNotWait in LAGGING => "returned";
    proof_counted_from_arrival_with_a_lag: TrustsArrival in LAGGING => "returned";
    reader_without_the_lag: ReaderIgnoresLag in LAGGING => "returned";
    copies_from_before_a_reconnect_with_a_lag: KeepsOldCopies in LAGGING_AND_BROKEN_OFF => "returned";
    requested_proof_instead_of_a_periodic_one: TrustsRequestedProof in LAGGING => "checked";
    proof_before_the_lag_is_recorded: ProvesFirst in RECORDED => "returned";
    proof_long_after_the_lag_was_recorded: ProvesLate in RECORDED => "returned";
}
