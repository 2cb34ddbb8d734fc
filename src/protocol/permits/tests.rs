use super::{
    super::time::{Instant, Local},
    queue::Queue,
    *,
};

const MS: u64 = 1000;

/// Replicas and their pool, on a network without delay.
struct Fleet {
    now: u64,
    pool: Pool<usize>,
    shares: Vec<Share>,
    /// The replicas whose reports fail.
    cut_off: Vec<usize>,
    /// The replicas that have stopped, and whether they are still connected.
    stopped: Vec<(usize, bool)>,
    reports: usize,
}

impl Fleet {
    fn new(replicas: usize, limit: u64) -> Self {
        let shares = vec![Share::new(limit, Leases::USUAL); replicas];
        let mut fleet = Self { now: MS, pool: Pool::default(), shares, cut_off: vec![], stopped: vec![], reports: 0 };
        fleet.settle();
        fleet
    }

    /// Exchanges reports until none is due.
    fn settle(&mut self) {
        let now = Instant::from_micros(self.now);
        let stopped = |at| self.stopped.iter().find(|(other, _)| *other == at).map(|(_, is_connected)| *is_connected);
        let next = |shares: &mut [Share]| {
            let mut running = shares.iter_mut().enumerate().filter(|(at, _)| stopped(*at).is_none());
            running.find_map(|(at, share)| Some((at, share.poll_report(now)?)))
        };
        while let Some((from, report)) = next(&mut self.shares) {
            self.reports += 1;
            if self.cut_off.contains(&from) {
                self.shares[from].replied(now, None);
                continue;
            }
            let is_connected = |at| stopped(at).or(Some(true));
            let (reply, messages) = self.pool.report(Instant::from_micros(self.now), from, &report, is_connected);
            self.shares[from].replied(now, Some(reply));
            messages.into_iter().for_each(|(to, grant)| self.shares[to].granted(now, grant));
        }
    }

    fn wait(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now += 10 * MS;
            self.settle();
        }
    }

    fn enqueue(&mut self, at: usize, priority: Priority, count: usize) {
        let now = Instant::from_micros(self.now);
        for _ in 0..count {
            self.shares[at].enqueue(now, priority, now);
        }
        self.settle();
    }

    fn release(&mut self, at: usize) {
        self.shares[at].release(Instant::from_micros(self.now));
        self.settle();
    }

    fn held(&self) -> Vec<u64> {
        self.shares.iter().map(Share::held).collect()
    }
}

/// Fails if a replica with a long queue keeps its permit, or if a refresh goes before a client.
#[test]
fn permit_goes_to_the_highest_priority_then_to_each_replica_in_turn() {
    let mut fleet = Fleet::new(4, 1);
    let arrivals = [
        (0, Priority::Client),
        (1, Priority::Refresh),
        (2, Priority::Client),
        (0, Priority::Client),
        (3, Priority::Nested),
    ];
    for (at, priority) in arrivals {
        fleet.enqueue(at, priority, 1);
        fleet.wait(400);
    }

    for expected in [0, 3, 0, 2, 1] {
        assert_eq!(fleet.held().iter().position(|held| *held > 0), Some(expected));
        fleet.release(expected);
    }
    assert_eq!(fleet.held(), [0; 4]);
}

/// Fails if an old backlog on one replica keeps the permits from another, or if balanced permits take a round trip.
#[test]
fn waiting_replicas_hold_equal_parts_of_the_limit() {
    let mut fleet = Fleet::new(2, 6);
    fleet.enqueue(0, Priority::Client, 1000);
    fleet.wait(5000);
    fleet.enqueue(1, Priority::Client, 10);
    fleet.wait(200);

    (0..10).for_each(|_| fleet.release(0));
    assert_eq!(fleet.held(), [3, 3]);
    fleet.shares[0].release(Instant::from_micros(fleet.now));
    assert_eq!(fleet.held(), [3, 3], "before any report");
}

/// Returns a queue with a client per millisecond, and their tickets.
fn clients(count: u64) -> (Queue, Vec<Ticket>) {
    let mut queue = Queue::default();
    let tickets = (0..count).map(|millis| queue.push(at(millis), Priority::Client, at(millis))).collect();
    (queue, tickets)
}

fn at(millis: u64) -> Instant<Local> {
    Instant::from_micros(millis * MS)
}

#[test]
fn queue_is_served_newest_first_after_a_second_or_a_departure() {
    let (mut queue, tickets) = clients(10);
    assert_eq!([queue.pop(at(999)), queue.pop(at(1001))], [Some(tickets[0]), Some(tickets[9])]);

    let (mut queue, tickets) = clients(10);
    queue.leave(at(10), tickets[0]);
    assert_eq!(queue.pop(at(10)), Some(tickets[9]));
    assert!(!queue.is_overloaded(at(10)), "one departure is no reason for a warning");
}

/// Fails if a queue keeps serving clients who leave before their work ends, until one leaves the queue itself.
#[test]
fn queue_is_served_newest_first_after_running_work_is_abandoned() {
    let (mut queue, tickets) = clients(10);
    queue.abandon(at(10));
    assert_eq!(queue.pop(at(10)), Some(tickets[9]));

    (10..2000).step_by(10).for_each(|millis| queue.abandon(at(millis)));
    while queue.pop(at(2000)).is_some() {}
    queue.push(at(2000), Priority::Client, at(2000));
    assert!(!queue.is_overloaded(at(2000)), "disconnects during the work are no reason for a warning");
}

/// Fails if the oldest clients of a backlog wait for all later ones, although those are late too, and nobody has left.
#[test]
fn backlog_of_patient_clients_is_served_in_order_after_new_ones() {
    let (mut queue, tickets) = clients(10);
    let new = queue.push(at(5000), Priority::Client, at(5000));
    assert_eq!([(); 3].map(|()| queue.pop(at(5000))), [new, tickets[0], tickets[1]].map(Some));

    queue.leave(at(5000), tickets[2]);
    assert_eq!(queue.pop(at(5000)), Some(tickets[9]));
}

/// Fails if the oldest client starves, or receives more than 5 % of the permits.
#[test]
fn standing_queue_serves_its_oldest_client_now_and_then() {
    let (mut queue, tickets) = clients(1000);
    let served = (0..100).filter_map(|_| queue.pop(at(1500)));
    assert_eq!(served.filter(|ticket| *ticket < tickets[500]).collect::<Vec<_>>(), tickets[..4]);
}

#[test]
fn work_with_most_callers_goes_first() {
    let (mut queue, tickets) = clients(10);
    for (place, callers) in [(3, 5), (6, 2)] {
        queue.update(at(10), tickets[place], Priority::Client, Demand { callers, latest: at(10) });
    }
    assert_eq!([(); 3].map(|()| queue.pop(at(10))), [3, 6, 0].map(|place| Some(tickets[place])));
}

/// Fails if waiters poll.
#[test]
fn long_queue_costs_no_more_reports_than_a_short_one() {
    let reports = |waiters| {
        let mut fleet = Fleet::new(2, 4);
        fleet.enqueue(0, Priority::Client, waiters);
        let before = fleet.reports;
        fleet.wait(3000);
        fleet.reports - before
    };
    assert_eq!([reports(5), reports(5000)], [20, 20]);
}

#[test]
fn permits_of_a_silent_replica_are_free_after_its_lease() {
    for is_connected in [false, true] {
        let mut fleet = Fleet::new(2, 2);
        fleet.enqueue(0, Priority::Client, 10);
        fleet.enqueue(1, Priority::Client, 10);
        fleet.stopped.push((0, is_connected));

        fleet.wait(500);
        assert_eq!(fleet.held()[1], 0);
        fleet.wait(400);
        assert_eq!(fleet.held()[1], 2);
    }
}

/// Fails if the first report after a pause of the whole fleet takes the permits of running work.
#[test]
fn pause_of_all_replicas_ends_no_lease() {
    let mut fleet = Fleet::new(2, 2);
    fleet.enqueue(1, Priority::Client, 2);
    fleet.enqueue(0, Priority::Client, 2);
    fleet.now += 3000 * MS;
    fleet.wait(1000);
    assert_eq!(fleet.held(), [0, 2]);
}

#[test]
fn replica_keeps_the_share_that_it_has_lately_used_without_the_store() {
    let mut fleet = Fleet::new(2, 10);
    fleet.enqueue(0, Priority::Client, 8);
    fleet.wait(6000);

    fleet.cut_off = vec![0, 1];
    (0..2).for_each(|at| fleet.enqueue(at, Priority::Client, 50));
    assert_eq!(fleet.held()[0], 9);
    assert!(fleet.held()[1] <= 5);
}

/// Fails if the first replica does not learn of later ones, or if the first one back takes all permits while the others are still alone.
#[test]
fn replicas_keep_to_their_share_without_the_store_and_shortly_after() {
    let mut fleet = Fleet::new(3, 10);
    fleet.cut_off = vec![0, 1, 2];
    (0..3).for_each(|at| fleet.enqueue(at, Priority::Client, 50));
    assert_eq!(fleet.held(), [3, 3, 3]);

    fleet.pool = Pool::default();
    fleet.cut_off = vec![1, 2];
    fleet.wait(600);
    fleet.release(0);
    assert_eq!(fleet.held(), [3, 3, 3]);

    fleet.cut_off.clear();
    fleet.wait(2000);
    assert_eq!(fleet.held().iter().sum::<u64>(), 10);
}

#[test]
fn share_is_one_if_there_are_more_replicas_than_permits() {
    let mut fleet = Fleet::new(3, 2);
    fleet.cut_off = vec![0, 1, 2];
    (0..3).for_each(|at| fleet.enqueue(at, Priority::Client, 5));
    assert_eq!(fleet.held(), [1, 1, 1]);
}

/// Fails if a permit beyond the limit is passed on, on its own replica or on another one.
#[test]
fn overdrawn_permit_is_paid_back_first() {
    for first in [0, 1] {
        let mut fleet = Fleet::new(2, 1);
        fleet.enqueue(0, Priority::Client, 5);
        fleet.enqueue(1, Priority::Client, 5);
        fleet.shares[1].overdraw();
        fleet.wait(300);

        fleet.release(first);
        assert_eq!(fleet.held().iter().sum::<u64>(), 1);
    }
}

/// Fails if a replica starves behind a store whose replies all come after their lease.
#[test]
fn replica_does_without_a_store_that_is_late_twice() {
    let Fleet { mut pool, mut shares, .. } = Fleet::new(2, 4);
    let share = &mut shares[0];
    (0..4).for_each(|_| _ = share.enqueue(Instant::ZERO, Priority::Client, Instant::ZERO));

    for (second, held) in [(1, 0), (3, 2)] {
        let report = share.poll_report(Instant::from_micros(second * 1000 * MS)).unwrap();
        let (reply, _) = pool.report(Instant::from_micros(second * 1000 * MS), 0, &report, |_| None);
        share.replied(Instant::from_micros((second + 2) * 1000 * MS), Some(reply));
        assert_eq!(share.held(), held);
    }
}

#[test]
fn grant_survives_its_message() {
    let grant = Grant { seq: 1, granted: 2, replicas: 3 };
    assert_eq!(Grant::decode(&grant.encode()), Some(grant));
    assert_eq!(Grant::decode(&grant.encode()[1..]), None);
}

/// Fails if a replica that is cut off takes more than its share, or if the others lose their limit to it.
#[test]
fn replica_that_is_cut_off_adds_its_share_to_the_limit() {
    let mut fleet = Fleet::new(3, 9);
    fleet.cut_off = vec![2];
    fleet.wait(120_000);
    (0..3).for_each(|at| fleet.enqueue(at, Priority::Client, 50));
    fleet.wait(1000);
    assert_eq!((fleet.held()[0] + fleet.held()[1], fleet.held()[2]), (9, 3));
}

/// The load moves to other replicas as the outage begins, and the work of the first one goes on.
#[test]
fn shares_add_up_to_twice_the_limit_at_most() {
    let mut fleet = Fleet::new(5, 10);
    fleet.enqueue(0, Priority::Client, 50);
    fleet.wait(6000);

    fleet.cut_off = (0..5).collect();
    (0..5).for_each(|at| fleet.enqueue(at, Priority::Client, 50));
    fleet.wait(1000);
    assert!((11..=20).contains(&fleet.held().iter().sum::<u64>()), "{:?}", fleet.held());
}

/// One replica has just taken all permits when the store fails or loses its data, and then the others need some.
///
/// Fails if more than the limit starts on top of that work, or if the excess outlasts it.
#[test]
fn outage_adds_the_limit_at_most_until_earlier_work_ends() {
    for loses_data in [false, true] {
        let mut fleet = Fleet::new(5, 10);
        fleet.enqueue(0, Priority::Client, 50);
        assert_eq!(fleet.held(), [10, 0, 0, 0, 0]);

        if loses_data {
            fleet.pool = Pool::default();
        } else {
            fleet.cut_off = (0..5).collect();
        }
        (1..5).for_each(|at| fleet.enqueue(at, Priority::Client, 50));
        fleet.wait(5000);
        assert!((11..=20).contains(&fleet.held().iter().sum::<u64>()), "{:?}", fleet.held());

        (0..10).for_each(|_| fleet.release(0));
        fleet.wait(5000);
        assert_eq!(fleet.held().iter().sum::<u64>(), 10, "{:?}", fleet.held());
    }
}
