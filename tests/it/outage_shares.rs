//! The shares of `max_executions` with which a fleet enters an outage. The protocol runs on a simulated network, as the limiter drives it.

use std::{collections::BTreeMap, ops::Range};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tower_singleflight::protocol::{
    permits::{Grant, Lane, Leases, Pool, Priority, Reply, Report, Share, Ticket},
    time::Instant,
};

// All times are in microseconds.
const MS: u64 = 1000;
const SECOND: u64 = 1000 * MS;

/// The round trip of a healthy store.
const FAST: u64 = MS;
const BUDGET: u64 = 250 * MS;
const CLIENT_TIMEOUT: u64 = 2 * SECOND;

const OUTAGE: u64 = 20 * SECOND;
const END: u64 = OUTAGE + 6 * SECOND;

/// Fails if a replica ascribes its own permits to the others while they travel, so that the shares add up to half of the limit.
#[test]
fn shares_add_up_to_the_limit_after_the_store_was_slow() {
    for (seed, work) in (0..).zip([5, 20, 60]) {
        let shares = Scenario::new(vec![Replica::new(100 * MS, 100); 2], work * MS).shares(seed);
        assert!((19..=21).contains(&shares.iter().sum::<u64>()), "{shares:?} with work of {work} ms");
    }
}

/// Fails if some latency, load or fleet leaves a fifth of the limit unused, or exceeds it by more than noise and rounding explain.
#[test]
fn shares_add_up_to_about_the_limit_under_any_steady_load() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut scenario = Scenario::random(&mut random);
        if seed % 4 == 0 {
            scenario.replicas[1].life.start = OUTAGE - random.random_range(SECOND..4 * SECOND);
        }

        let shares = scenario.shares(seed);
        // Each share is rounded up, and is at least one permit.
        let most = (scenario.limit * 11 / 10 + shares.len() as u64).min(2 * scenario.limit);
        let expected = scenario.limit * 4 / 5..=most;
        assert!(expected.contains(&shares.iter().sum()), "seed {seed}: {shares:?} in {scenario:?}");
    }
}

/// Fails if each replica that was busy in the last seconds keeps a large share, or if an idle one keeps a small share for too long.
#[test]
fn shares_stay_within_twice_the_limit_while_the_load_moves() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let round_trip = random.random_range(1..=240) * MS;
        let mut replicas = vec![Replica::new(round_trip, 300); 4];
        let mut end = OUTAGE + SECOND - random.random_range(0..3 * SECOND);
        for replica in &mut replicas {
            replica.traffic = end - 1500 * MS..end;
            end = replica.traffic.start;
        }

        let shares = Scenario { slow_for: OUTAGE, ..Scenario::new(replicas, 60 * MS) }.shares(seed);
        assert!((16..=40).contains(&shares.iter().sum::<u64>()), "seed {seed}: {shares:?}");
    }
}

/// Fails if the shares add up to the limit only because they are equal.
#[test]
fn busy_replica_keeps_the_larger_share_after_the_store_was_slow() {
    for (seed, (round_trip, other_rate)) in (0..).zip([(20, 20), (100, 20), (240, 20), (20, 0), (100, 0), (240, 0)]) {
        let replicas = [200, other_rate].map(|rate| Replica::new(round_trip * MS, rate));
        let shares = Scenario::new(replicas.into(), 60 * MS).shares(seed);
        assert!(shares[0] >= 14 && shares[1] <= 6, "{shares:?} at {round_trip} ms");
    }
}

/// Fails if a replica that has left keeps more than an equal part of the unused permits, or any after its membership has ended.
#[test]
fn remaining_replicas_share_the_permits_of_a_replica_that_has_left() {
    for (left_for, expected) in [(4 * SECOND, 18..=21), (16 * SECOND, 19..=21)] {
        let mut replicas = vec![Replica::new(100 * MS, 100); 3];
        replicas[2].life = 0..OUTAGE - left_for;
        // The two others use nearly the whole limit.
        let shares = Scenario::new(replicas, 90 * MS).shares(0);
        assert!(expected.contains(&shares.iter().sum::<u64>()), "{shares:?} after {left_for} us");
    }
}

#[derive(Clone, Debug)]
struct Scenario {
    limit: u64,
    replicas: Vec<Replica>,
    /// The mean time of a handler.
    work: u64,
    /// The store is slow for this long before the outage.
    slow_for: u64,
    /// The store hangs in the outage, instead of refusing connections.
    hangs: bool,
}

impl Scenario {
    fn new(replicas: Vec<Replica>, work: u64) -> Self {
        Self { limit: 20, replicas, work, slow_for: 8 * SECOND, hangs: true }
    }

    /// The first replica is slow and busy. Each other one may be fast, and may have less traffic or none.
    fn random(random: &mut StdRng) -> Self {
        let limit = random.random_range(10..=64);
        let count = random.random_range(2..=10);
        let round_trip = random.random_range(20..=240) * MS;
        let mut replicas = vec![Replica::new(round_trip, random.random_range(100..500) / count); count as usize];
        if random.random() {
            replicas[0].rate *= count;
            replicas[1..].iter_mut().for_each(|replica| replica.rate /= [1, 5, 1000][random.random_range(0..3)]);
        }
        if random.random() {
            let round_trips = [FAST, round_trip / 2, round_trip];
            replicas[1..].iter_mut().for_each(|replica| replica.round_trip = round_trips[random.random_range(0..3)]);
        }

        let work = [5, 20, 60, 200][random.random_range(0..4)] * MS;
        Self { limit, hangs: random.random(), ..Self::new(replicas, work) }
    }

    fn shares(&self, seed: u64) -> Vec<u64> {
        Fleet::new(self, seed).run()
    }
}

#[derive(Clone, Debug)]
struct Replica {
    /// While the store is slow.
    round_trip: u64,
    /// Requests per second.
    rate: u64,
    traffic: Range<u64>,
    life: Range<u64>,
}

impl Replica {
    fn new(round_trip: u64, rate: u64) -> Self {
        Self { round_trip, rate, traffic: OUTAGE - 12 * SECOND..END, life: 0..END }
    }
}

enum Event {
    Wake,
    Arrive,
    Leave(Ticket),
    Finish,
    Execute(Report),
    Late,
    Reply(Option<Reply>),
    Deliver(Grant),
}

struct Fleet<'a> {
    scenario: &'a Scenario,
    random: StdRng,
    now: u64,
    /// Each with its replica, by time and then in the order of scheduling.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    scheduled: u64,
    pool: Pool<usize>,
    shares: Vec<Share>,
    wakes_at: Vec<u64>,
}

impl<'a> Fleet<'a> {
    fn new(scenario: &'a Scenario, seed: u64) -> Self {
        let mut fleet = Self {
            scenario,
            random: StdRng::seed_from_u64(seed),
            now: 0,
            events: BTreeMap::new(),
            scheduled: 0,
            pool: Pool::default(),
            shares: scenario.replicas.iter().map(|_| Share::new(scenario.limit, Leases::USUAL)).collect(),
            wakes_at: vec![0; scenario.replicas.len()],
        };

        for (at, replica) in scenario.replicas.iter().enumerate() {
            // The heartbeats of the first replicas have random phases.
            let start = replica.life.start.max(fleet.random.random_range(1..5 * SECOND));
            fleet.schedule(start, at, Event::Wake);
            if replica.rate > 0 {
                fleet.schedule(start.max(replica.traffic.start), at, Event::Arrive);
            }
        }
        fleet
    }

    /// Returns the shares of the replicas that live to see the outage.
    fn run(mut self) -> Vec<u64> {
        let replicas = &self.scenario.replicas;
        while let Some(((now, _), (at, event))) = self.events.pop_first() {
            self.now = now;
            if now < replicas[at].life.end && self.shares[at].alone().is_none() {
                self.handle(at, event);
                self.poll(at);
            }
        }

        let living = self.shares.iter().zip(replicas).filter(|(_, replica)| replica.life.end == END);
        living.map(|(share, _)| share.alone().expect("each replica notices the outage")).collect()
    }

    fn handle(&mut self, at: usize, event: Event) {
        let now = Instant::from_micros(self.now);
        let Scenario { hangs, ref replicas, .. } = *self.scenario;
        let share = &mut self.shares[at];
        match event {
            Event::Wake => {}
            Event::Arrive => {
                self.enqueue(at, self.now);
                let gap = -(1.0 - self.random.random::<f64>()).ln() * (SECOND / replicas[at].rate) as f64;
                if self.now + (gap as u64) < replicas[at].traffic.end {
                    self.schedule(gap as u64, at, Event::Arrive);
                }
            }
            Event::Leave(ticket) => _ = share.cancel(now, ticket),
            Event::Finish => share.release(now),
            Event::Execute(report) if self.now < OUTAGE => {
                let (reply, messages) = self.pool.report(Instant::from_micros(self.now), at, &report, |_| None);
                self.transmit(at, Event::Reply(Some(reply)));
                messages.into_iter().for_each(|(to, grant)| self.transmit(to, Event::Deliver(grant)));
            }
            Event::Execute(_) if hangs => self.schedule(BUDGET, at, Event::Late),
            Event::Execute(_) => self.schedule(0, at, Event::Reply(None)),
            Event::Late => share.reply_is_late(now),
            Event::Reply(reply) => share.replied(now, reply),
            Event::Deliver(grant) => share.granted(now, grant),
        }
    }

    /// Starts the work that a replica has admitted, and sends its report.
    fn poll(&mut self, at: usize) {
        while self.shares[at].poll_admitted().is_some() {
            let work = self.random.random_range(self.scenario.work / 2..self.scenario.work * 3 / 2);
            self.schedule(work, at, Event::Finish);
        }
        if let Some(report) = self.shares[at].poll_report(Instant::from_micros(self.now)) {
            self.transmit(at, Event::Execute(report));
        }
        if let Some(due) = self.shares[at].poll_timeout().map(|due| due.as_micros())
            && due != self.wakes_at[at]
        {
            self.wakes_at[at] = due;
            self.schedule(due - self.now, at, Event::Wake);
        }
    }

    fn enqueue(&mut self, at: usize, arrival: u64) {
        let [now, since] = [self.now, arrival].map(Instant::from_micros);
        let ticket = self.shares[at].enqueue(now, Priority::Client, Lane::Miss, since);
        self.schedule(CLIENT_TIMEOUT, at, Event::Leave(ticket));
    }

    /// Schedules an event after half a round trip of this replica, with jitter.
    fn transmit(&mut self, at: usize, event: Event) {
        let is_slow = self.now + self.scenario.slow_for >= OUTAGE;
        let delay = if is_slow { self.scenario.replicas[at].round_trip } else { FAST } / 2;
        let jitter = self.random.random_range(0..=delay / 25);
        self.schedule(delay + jitter, at, event);
    }

    fn schedule(&mut self, delay: u64, at: usize, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now + delay, self.scheduled), (at, event));
    }
}
