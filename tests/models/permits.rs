//! All interleavings of two replicas, their pool, and the reports, replies and messages between them. Each can be late or lost.

use core::time::Duration;

use crate::{
    explore::{Air, Broken, Model, Trail, configurations, explore, mutants, verify},
    protocol::{permits::*, time::Instant},
};

const S: u64 = 1_000_000;

const LEASES: Leases = Leases { short: Duration::from_secs(2), member: Duration::from_secs(600) };

/// The seconds after the horizon within which all work must have started.
const PATIENCE: u64 = 8;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// A grant is used although the store may have taken it back.
    TrustsLateGrant,
    /// A report leaves out the permits in use.
    HidesPermits,
    /// A replica reports only changes.
    HasNoHeartbeat,
    /// A report leaves out the kept permits.
    HidesKept,
}

struct Setup {
    limit: u64,
    /// The number of executions on each replica.
    work: [u8; 2],
    /// Until then, time passes whatever is on its way.
    horizon: u64,
    /// The first replica starts with a kept permit, and the work of the second holds all others.
    has_kept: bool,
    faults: &'static [Fault],
    mutation: Option<Mutation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fault {
    LoseMessage,
    /// A report fails for its sender, and may still arrive.
    GiveUp,
    /// The sender of a report continues without its reply, which still arrives.
    Late,
    Crash,
    /// A waiter leaves.
    Leave,
    /// The store loses its data.
    Flush,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Arrive(usize),
    Finish(usize),
    Execute(usize),
    Reply(usize),
    Deliver(usize),
    /// A second passes.
    Wait,
    Fault(Fault, usize),
}

/// The ways in which work starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    ByReply,
    ByMessage,
    /// A permit has passed to the next waiter of its replica without a round trip.
    Locally,
    /// The same, after the permit was idle.
    Kept,
    Alone,
    AfterCrash,
}

#[derive(Clone, Hash)]
struct Replica {
    share: Share,
    to_arrive: u8,
    waiting: Vec<Ticket>,
    running: u64,
    /// The time of its last report in the store.
    reported: u64,
}

#[derive(Clone, Hash)]
struct World {
    now: u64,
    pool: Pool<usize>,
    /// `None` after a crash.
    replicas: [Option<Replica>; 2],
    /// Each with its sender, and whether that still waits for the reply.
    reports: Air<(usize, Report, bool)>,
    replies: Air<(usize, Reply)>,
    messages: Air<(usize, Grant)>,
    has_fault_left: bool,
    /// The store has lost track of running work: a lease has ended, the data is gone, or a replica has done without it.
    is_blind: bool,
}

impl Replica {
    fn enqueue(&mut self, now: u64, arrival: u64) {
        let [now, arrival] = [now, arrival].map(Instant::from_micros);
        self.waiting.push(self.share.enqueue(now, Priority::Client, Lane::Miss, arrival));
    }
}

impl World {
    fn new(setup: &Setup) -> Self {
        let replica = |to_arrive| {
            let share = Share::new(setup.limit, LEASES);
            Some(Replica { share, to_arrive, waiting: Vec::new(), running: 0, reported: S })
        };
        let mut world = Self {
            now: S,
            pool: Pool::default(),
            replicas: setup.work.map(replica),
            reports: Air(Vec::new()),
            replies: Air(Vec::new()),
            messages: Air(Vec::new()),
            has_fault_left: true,
            is_blind: false,
        };

        // The replicas know each other.
        for (from, replica) in world.replicas.iter_mut().flatten().enumerate() {
            let report = replica.share.poll_report(Instant::from_micros(S)).expect("a new replica reports");
            let (mut reply, _) = world.pool.report(Instant::from_micros(S), from, &report, |_| None);
            reply.grant.replicas = 2;
            replica.share.replied(Instant::from_micros(S), Some(reply));
        }
        if setup.has_kept {
            world.work_before(0, 2, 2);
            world.work_before(1, setup.limit - 1, 0);
        }
        world
    }

    /// Starts and ends executions on a replica, while each report is answered immediately.
    fn work_before(&mut self, at: usize, started: u64, ended: u64) {
        let now = Instant::from_micros(S);
        let replica = self.replicas[at].as_mut().expect("none has crashed yet");
        for step in 0..started + ended {
            if step < started {
                replica.share.enqueue(now, Priority::Client, Lane::Miss, now);
            } else {
                replica.share.release(now);
            }
            if let Some(report) = replica.share.poll_report(now) {
                replica.share.replied(now, Some(self.pool.report(Instant::from_micros(S), at, &report, |_| None).0));
            }
            replica.share.poll_admitted();
        }
        replica.running = replica.share.held();
        assert_eq!(replica.running, started - ended);
    }

    fn living(&self) -> impl Iterator<Item = (usize, &Replica)> {
        self.replicas.iter().enumerate().filter_map(|(at, replica)| Some((at, replica.as_ref()?)))
    }

    fn execute(&mut self, number: usize) {
        let (from, report, is_awaited) = self.reports.0.remove(number);
        let has_lapsed = |replica: &Replica| replica.running > 0 && self.now - replica.reported >= 2 * S;
        let has_lapsed = self.living().any(|(_, replica)| has_lapsed(replica));
        self.is_blind |= has_lapsed;

        let (reply, messages) = self.pool.report(Instant::from_micros(self.now), from, &report, |_| None);
        messages.into_iter().for_each(|message| self.messages.push(message));
        if is_awaited && let Some(replica) = &mut self.replicas[from] {
            replica.reported = self.now;
            self.replies.push((from, reply));
        }
    }

    /// Changes a replica. Then starts the work that it has admitted, and sends its report.
    fn change(
        &mut self,
        (setup, trail): (&Setup, &mut Trail<Event>),
        at: usize,
        start: Event,
        change: impl FnOnce(&mut Replica),
    ) -> Result<(), Broken> {
        let is_only = self.living().count() == 1;
        let Some(replica) = &mut self.replicas[at] else { return Ok(()) };
        change(replica);

        let share = replica.share.alone();
        self.is_blind |= share.is_some();
        while let Some(ticket) = replica.share.poll_admitted() {
            replica.waiting.retain(|waiting| *waiting != ticket);
            replica.running += 1;
            trail.saw(if share.is_some() {
                Event::Alone
            } else if is_only {
                Event::AfterCrash
            } else {
                start
            });
            let is_within_share = share.is_none() || replica.running <= (setup.limit / 2).max(1);
            Broken::unless(is_within_share, "P2", "a replica without the store exceeds its share")?;
        }

        if let Some(mut report) = replica.share.poll_report(Instant::from_micros(self.now)) {
            match setup.mutation {
                Some(Mutation::HidesPermits) => report.held = 0,
                Some(Mutation::HidesKept) => report.held = replica.running,
                _ => {}
            }
            self.reports.push((at, report, true));
        }
        let running: u64 = self.living().map(|(_, replica)| replica.running).sum();
        Broken::unless(running <= setup.limit || self.is_blind, "P1", "the fleet exceeds its limit")
    }
}

impl Model for World {
    type Setup = Setup;
    type Action = Action;
    type Event = Event;
    const END: &'static str = "P3";

    fn actions(&self, setup: &Setup) -> Vec<Action> {
        let mut actions = Vec::new();
        for (at, replica) in self.living() {
            actions.extend((replica.to_arrive > 0).then_some(Action::Arrive(at)));
            actions.extend((replica.running > 0).then_some(Action::Finish(at)));
        }
        actions.extend((0..self.reports.0.len()).map(Action::Execute));
        actions.extend((0..self.replies.0.len()).map(Action::Reply));
        actions.extend((0..self.messages.0.len()).map(Action::Deliver));

        let waits = self.living().any(|(_, replica)| !replica.waiting.is_empty());
        if waits && (actions.is_empty() || self.now < S + setup.horizon * S) {
            actions.push(Action::Wait);
        }
        let faults = if self.has_fault_left && waits { setup.faults } else { &[] };
        for fault in faults {
            let targets: Vec<_> = match fault {
                Fault::LoseMessage => (0..self.messages.0.len()).collect(),
                Fault::GiveUp | Fault::Late => {
                    (0..self.reports.0.len()).filter(|number| self.reports.0[*number].2).collect()
                }
                Fault::Crash | Fault::Flush => vec![0],
                Fault::Leave => {
                    self.living().filter(|(_, replica)| !replica.waiting.is_empty()).map(|(at, _)| at).collect()
                }
            };
            actions.extend(targets.into_iter().map(|target| Action::Fault(*fault, target)));
        }
        actions
    }

    fn step(&mut self, setup: &Setup, trail: &mut Trail<Event>, action: Action) -> Result<(), Broken> {
        let now = Instant::from_micros(self.now);
        self.has_fault_left &= !matches!(action, Action::Fault(..));
        match action {
            Action::Arrive(at) => self.change((setup, trail), at, Event::Kept, |replica| {
                replica.to_arrive -= 1;
                replica.enqueue(now.as_micros(), now.as_micros());
            })?,
            Action::Finish(at) => self.change((setup, trail), at, Event::Locally, |replica| {
                replica.running -= 1;
                replica.share.release(now);
            })?,
            Action::Execute(number) => self.execute(number),
            Action::Reply(number) => {
                let (at, reply) = self.replies.0.remove(number);
                self.change((setup, trail), at, Event::ByReply, |replica| replica.share.replied(now, Some(reply)))?;
            }
            Action::Deliver(number) => {
                let (at, grant) = self.messages.0.remove(number);
                let is_careless = setup.mutation == Some(Mutation::TrustsLateGrant);
                let now = if is_careless { Instant::ZERO } else { now };
                self.change((setup, trail), at, Event::ByMessage, |replica| replica.share.granted(now, grant))?;
            }
            Action::Wait => {
                self.now += S;
                let beating = if setup.mutation == Some(Mutation::HasNoHeartbeat) { 0..0 } else { 0..2 };
                for at in beating {
                    self.change((setup, trail), at, Event::Alone, |_| {})?;
                }
            }
            Action::Fault(Fault::LoseMessage, number) => drop(self.messages.0.remove(number)),
            Action::Fault(Fault::GiveUp, number) => {
                let (at, report, _) = self.reports.0.remove(number);
                self.reports.push((at, report, false));
                self.change((setup, trail), at, Event::Alone, |replica| replica.share.replied(now, None))?;
            }
            Action::Fault(Fault::Late, number) => {
                let at = self.reports.0[number].0;
                self.change((setup, trail), at, Event::Alone, |replica| replica.share.reply_is_late(now))?;
            }
            Action::Fault(Fault::Crash, at) => self.replicas[at] = None,
            Action::Fault(Fault::Leave, at) => self.change((setup, trail), at, Event::Alone, |replica| {
                assert!(replica.share.cancel(now, replica.waiting.remove(0)).is_some(), "it has no permit");
            })?,
            Action::Fault(Fault::Flush, _) => (self.pool, self.is_blind) = (Pool::default(), true),
        }
        Ok(())
    }

    fn rests(&self, setup: &Setup, _: &[Action]) -> Result<(), Broken> {
        Broken::unless(self.now < S + (setup.horizon + PATIENCE) * S, "P3", "work waits although permits are free")
    }
}

const CALM: Setup = Setup { limit: 2, work: [3, 2], horizon: 0, has_kept: false, faults: &[], mutation: None };

const SLOW: Setup = Setup { limit: 1, work: [1, 1], horizon: 4, ..CALM };

const LOSING: Setup = Setup { limit: 1, work: [3, 3], faults: &[Fault::LoseMessage, Fault::Leave], ..CALM };

const KEEPING: Setup = Setup { limit: 4, work: [1, 1], has_kept: true, ..CALM };

configurations! {
    permits_without_faults: CALM => [ByReply ByMessage Locally];
    permits_on_a_slow_network: SLOW => [ByReply ByMessage];
    permits_and_lost_messages: LOSING => [ByReply ByMessage];
    permits_of_a_dead_replica: Setup { faults: &[Fault::Crash], ..LOSING } => [AfterCrash];
    permits_without_the_store: Setup { limit: 2, work: [2, 2], faults: &[Fault::GiveUp, Fault::Late, Fault::Flush], ..LOSING } => [Alone];
    kept_permits: Setup { work: [2, 1], ..KEEPING } => [Kept ByReply ByMessage];
    kept_permits_on_a_slow_network: Setup { horizon: 2, ..KEEPING } => [Kept ByReply ByMessage];
    kept_permits_with_faults: Setup { work: [2, 1], faults: &[Fault::GiveUp, Fault::Late, Fault::Crash, Fault::Flush], ..KEEPING } => [Kept Alone];
}

mutants! {
    late_grant_is_used: TrustsLateGrant in SLOW => "P1";
    report_hides_permits: HidesPermits in CALM => "P1";
    lost_message_is_not_mended: HasNoHeartbeat in LOSING => "P3";
    report_hides_kept_permits: HidesKept in Setup { work: [2, 2], ..KEEPING } => "P1";
}
