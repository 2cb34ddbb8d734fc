use core::time::Duration;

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
            self.shares[at].enqueue(now, priority, Lane::Miss, now);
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

/// Fails if a replica keeps its permit for a later waiter, or if a refresh goes before a client.
#[test]
fn permit_goes_to_the_highest_priority_then_to_the_longest_wait_in_the_fleet() {
    let mut fleet = Fleet::new(4, 1);
    let arrivals = [
        (0, Priority::Client),
        (1, Priority::Refresh),
        (2, Priority::Client),
        (2, Priority::Client),
        (0, Priority::Client),
        (3, Priority::Nested),
    ];
    for (at, priority) in arrivals {
        fleet.enqueue(at, priority, 1);
        fleet.wait(400);
    }

    for expected in [0, 3, 2, 2, 0, 1] {
        assert_eq!(fleet.held().iter().position(|held| *held > 0), Some(expected));
        fleet.release(expected);
    }
    assert_eq!(fleet.held(), [0; 4]);
}

/// Fails if a growing backlog on one replica keeps the permits from another, or if balanced permits take a round trip.
#[test]
fn replicas_hold_equal_parts_of_the_limit_under_overload() {
    let mut fleet = Fleet::new(2, 6);
    for _ in 0..50 {
        fleet.enqueue(0, Priority::Client, 20);
        fleet.wait(100);
    }
    fleet.enqueue(1, Priority::Client, 10);
    fleet.wait(200);

    (0..10).for_each(|_| fleet.release(0));
    assert_eq!(fleet.held(), [3, 3]);
    fleet.shares[0].release(Instant::from_micros(fleet.now));
    assert_eq!(fleet.held(), [3, 3], "before any report");
}

/// Fails if only the length of its own queue counts, which is too short to show a trend in a large fleet.
#[test]
fn growth_of_other_queues_is_evidence_of_an_overload() {
    for (further, is_in_order) in [(0, true), (20, false)] {
        let mut fleet = Fleet::new(2, 1);
        fleet.enqueue(0, Priority::Client, 3);
        for _ in 0..50 {
            fleet.enqueue(1, Priority::Client, further);
            fleet.wait(100);
        }
        let now = Instant::from_micros(fleet.now);
        let newest = fleet.shares[0].enqueue(now, Priority::Client, Lane::Miss, now);

        fleet.shares[0].poll_admitted().unwrap();
        fleet.cut_off = vec![0];
        fleet.wait(200);
        fleet.release(0);
        assert_eq!(fleet.shares[0].poll_admitted() != Some(newest), is_in_order);
    }
}

/// Fails if each permit moves to the longest wait at once, although it is idle for a round trip then.
#[test]
fn replica_keeps_its_permit_for_twenty_round_trips() {
    for (worked, keeps) in [(35, true), (45, false)] {
        let mut share = Share::new(1, Leases::USUAL);
        (0..2).for_each(|_| _ = share.enqueue(at(1000), Priority::Client, Lane::Miss, at(1000)));
        let report = share.poll_report(at(1000)).unwrap();

        let grant = Grant { seq: report.seq, granted: 1, replicas: 2 };
        let rival =
            Some(Claim { priority: Priority::Client as u64, held: 0, waited: Some(Duration::from_millis(500)) });
        share.replied(at(1002), Some(Reply { grant, is_new: true, used: 1, queued_elsewhere: 1, rival }));
        share.release(at(1002 + worked));
        assert_eq!(share.held(), u64::from(keeps));
    }
}

/// Returns a queue with a client per 10 ms, and their tickets.
fn clients(count: u64) -> (Queue, Vec<Ticket>) {
    let mut queue = Queue::default();
    let tickets = (0..count).map(|place| push(&mut queue, 10 * place, Lane::Miss)).collect();
    (queue, tickets)
}

/// Returns a queue that has grown for five seconds, without a permit.
fn overloaded() -> (Queue, Vec<Ticket>) {
    clients(500)
}

fn push(queue: &mut Queue, millis: u64, lane: Lane) -> Ticket {
    queue.push(at(millis), Priority::Client, lane, at(millis))
}

/// Lets the client of `clients` at this place give up.
fn give_up(queue: &mut Queue, tickets: &[Ticket], place: usize, millis: u64) {
    queue.note_departure(at(millis), tickets[place], Duration::from_millis(millis - 10 * place as u64));
    queue.leave(tickets[place]);
}

fn at(millis: u64) -> Instant<Local> {
    Instant::from_micros(millis * MS)
}

/// Fails if a long wait, work that a write has removed, or scattered disconnects count as an overload.
#[test]
fn queue_is_served_in_order_without_evidence() {
    let (mut queue, tickets) = clients(200);
    (1..20).for_each(|place| _ = queue.leave(tickets[place]));
    (30..200).step_by(10).for_each(|place| give_up(&mut queue, &tickets, place, 2000));

    assert_eq!([2000, 5000, 9000].map(|now| queue.pop(at(now))), [0, 20, 21].map(|place| Some(tickets[place])));
}

/// Fails if the queue keeps starting work just before its client leaves, or gives up on more clients than those.
#[test]
fn clients_who_are_about_to_leave_are_set_back() {
    let (mut queue, tickets) = clients(80);
    (0..4).for_each(|place| give_up(&mut queue, &tickets, place, 800 + 10 * place as u64));

    // They have left after 800 ms, so those who have waited for 600 ms come too late.
    assert_eq!([(); 2].map(|()| queue.pop(at(835))), [24, 25].map(|place| Some(tickets[place])));
    assert!(!queue.is_standing(at(835)), "a few departures are no reason for a warning");
    assert_eq!(std::iter::from_fn(|| queue.pop(at(835))).count(), 74, "they are served when no other client waits");
}

/// Fails if one early disconnect replaces the estimated timeout, which would set back the whole queue.
#[test]
fn early_disconnect_lowers_the_estimated_timeout_only_in_part() {
    let (mut queue, tickets) = clients(80);
    (0..4).for_each(|place| give_up(&mut queue, &tickets, place, 800 + 10 * place as u64));
    give_up(&mut queue, &tickets, 79, 835);

    // The estimate falls from 800 to 611 ms, so those who have waited for 458 ms come too late.
    assert_eq!(queue.pop(at(835)), Some(tickets[38]));
}

/// Fails if a replica with little traffic forgets each timeout before it sees the next.
#[test]
fn quiet_replica_remembers_timeouts() {
    let mut queue = Queue::default();
    let arrive = |place: u64| queue.push(at(9000), Priority::Client, Lane::Miss, at(1500 * place));
    let tickets: Vec<_> = (0..7).map(arrive).collect();
    for (place, ticket) in (0..4).zip(&tickets) {
        queue.note_departure(at(9000 + 1500 * place), *ticket, Duration::from_secs(9));
        queue.leave(*ticket);
    }
    assert_eq!(queue.pop(at(13_500)), Some(tickets[5]));
}

/// Fails if clients who left while nobody was queued change the order of the next burst.
#[test]
fn departures_without_a_queue_are_no_evidence() {
    let (mut queue, tickets) = clients(4);
    while queue.pop(at(30)).is_some() {}
    (0..4).for_each(|place| give_up(&mut queue, &tickets, place, 100));

    let [first, _] = [100, 200].map(|now| push(&mut queue, now, Lane::Miss));
    assert_eq!(queue.pop(at(200)), Some(first));
}

/// Fails if a backlog counts as a lasting overload although it grows no more than random arrivals explain.
#[test]
fn queue_that_barely_grows_stays_in_order() {
    let (mut queue, mut tickets) = clients(150);
    for (place, now) in (1500..8000).step_by(10).enumerate() {
        let arrivals = if now % 500 == 0 { 2 } else { 1 };
        tickets.extend((0..arrivals).map(|_| push(&mut queue, now, Lane::Miss)));
        assert_eq!(queue.pop(at(now)), Some(tickets[place]), "at {now}");
    }
}

/// Fails if the oldest client's turn starts work that nobody will wait for.
#[test]
fn oldest_client_has_no_turn_if_it_is_about_to_leave() {
    let (mut queue, tickets) = clients(80);
    (0..4).for_each(|place| give_up(&mut queue, &tickets, place, 800 + 10 * place as u64));

    let served: Vec<_> = (0..50).filter_map(|_| queue.pop(at(835))).collect();
    assert_eq!(served, tickets[24..74]);
}

/// Fails if timeouts look like scattered disconnects after a purge of everything has queued all clients again, in any order.
#[test]
fn timeouts_are_evidence_after_clients_were_queued_again() {
    let mut queue = Queue::default();
    let again = |place: u64| (place, queue.push(at(790), Priority::Client, Lane::Miss, at(10 * place)));
    let by_place: std::collections::BTreeMap<_, _> = (0..80).map(|turn| turn * 37 % 80).map(again).collect();
    let tickets: Vec<_> = by_place.into_values().collect();

    assert_eq!(queue.pop(at(795)), Some(tickets[0]));
    (0..4).for_each(|place| give_up(&mut queue, &tickets, place, 800 + 10 * place as u64));
    assert_eq!(queue.pop(at(835)), Some(tickets[24]));
}

/// Fails if the order of arrival returns while the backlog, whose clients a proxy may have lost long ago, is still there.
#[test]
fn queue_that_keeps_growing_is_served_newest_first_until_it_is_empty() {
    let (mut queue, tickets) = overloaded();
    assert_eq!(queue.pop(at(5000)), Some(tickets[499]));

    let new = push(&mut queue, 20_000, Lane::Miss);
    assert_eq!([(); 3].map(|()| queue.pop(at(20_000))), [new, tickets[0], tickets[1]].map(Some));

    while queue.pop(at(20_000)).is_some() {}
    let [first, _] = [21_000, 21_001].map(|now| push(&mut queue, now, Lane::Miss));
    assert_eq!(queue.pop(at(21_002)), Some(first));
}

/// Fails if the oldest client starves, or receives more than 5 % of the permits.
#[test]
fn overloaded_queue_serves_its_oldest_client_now_and_then() {
    let (mut queue, tickets) = overloaded();
    let served = (0..100).filter_map(|_| queue.pop(at(4990)));
    assert_eq!(served.filter(|ticket| *ticket < tickets[300]).collect::<Vec<_>>(), tickets[..4]);
}

/// Fails if a hot key overtakes without an overload: it would be purged and run again and again, and starve the rest.
#[test]
fn work_with_most_callers_goes_first_only_in_a_lasting_overload() {
    for ((mut queue, tickets), now, expected) in [(clients(10), 100, [0, 1, 2]), (overloaded(), 5000, [3, 499, 6])] {
        for (place, callers) in [(3, 5), (6, 2)] {
            let demand = Demand { lane: Lane::Shared, callers, latest: at(now) };
            queue.update(at(now), tickets[place], Priority::Client, demand);
        }
        assert_eq!([(); 3].map(|()| queue.pop(at(now))), expected.map(|place| Some(tickets[place])));
    }
}

/// Fails if hot keys are served newest first although their queue does not grow. Each would then run again after every write.
#[test]
fn steady_queue_of_hot_keys_stays_in_order_although_clients_leave() {
    for (lane, is_newest_first) in [(Lane::Shared, false), (Lane::Miss, true)] {
        let mut queue = Queue::default();
        let mut tickets = Vec::new();
        for place in 0..800_usize {
            let now = 10 * place as u64;
            tickets.push(push(&mut queue, now, lane));
            place.checked_sub(200).inspect(|oldest| give_up(&mut queue, &tickets, *oldest, now));
        }
        assert_eq!(queue.pop(at(7995)), Some(tickets[if is_newest_first { 799 } else { 650 }]), "{lane:?}");
    }
}

/// Fails if work that takes more than a quarter of a timeout keeps starting too late, or if quick work is skipped too early.
#[test]
fn growing_queue_leaves_up_to_half_of_a_timeout_for_the_work() {
    let mut queue = Queue::default();
    let mut tickets = Vec::new();
    for place in 0..250_usize {
        let now = 10 * place as u64;
        tickets.push(push(&mut queue, now, Lane::Miss));
        place.checked_sub(100).inspect(|oldest| give_up(&mut queue, &tickets, *oldest, now));
    }
    assert_eq!(queue.clone().pop(at(2495)), Some(tickets[200]), "no work has ended yet");
    for (work, place) in [(100, 175), (200, 180), (400, 200), (100, 200)] {
        queue.note_work(Duration::from_millis(work));
        assert_eq!(queue.clone().pop(at(2495)), Some(tickets[place]), "after work of {work} ms");
    }
}

/// Fails if a hot page waits behind a crawler until the overload is evident, or if many hot pages starve the rest.
#[test]
fn few_hot_keys_overtake_after_a_second() {
    for (hot_keys, now, expected) in [(10, 1699, 0), (10, 1700, 70), (11, 1700, 0)] {
        let (mut queue, tickets) = clients(80);
        for ticket in tickets.iter().rev().take(hot_keys) {
            queue.update(
                at(800),
                *ticket,
                Priority::Client,
                Demand { lane: Lane::Shared, callers: 2, latest: at(800) },
            );
        }
        assert_eq!(queue.pop(at(now)), Some(tickets[expected]), "{hot_keys} at {now}");
    }
}

#[test]
fn misses_and_bypassing_reads_take_turns_before_retries() {
    let (mut queue, _) = overloaded();
    let lanes = [Lane::Miss, Lane::Miss, Lane::Bypass, Lane::Bypass, Lane::Bypass, Lane::Retry];
    let tickets = lanes.map(|lane| push(&mut queue, 7000, lane));
    assert_eq!([(); 6].map(|()| queue.pop(at(7000))), [1, 4, 0, 3, 2, 5].map(|place| Some(tickets[place])));
}

#[test]
fn hot_keys_have_every_second_turn() {
    let (mut queue, _) = overloaded();
    let lanes = [Lane::Shared, Lane::Shared, Lane::Shared, Lane::Miss, Lane::Bypass];
    let tickets = lanes.map(|lane| push(&mut queue, 7000, lane));
    assert_eq!([(); 5].map(|()| queue.pop(at(7000))), [2, 3, 1, 4, 0].map(|place| Some(tickets[place])));
}

/// Fails if a backlog takes its part of the limit while new clients wait on other replicas, or if it never moves.
#[test]
fn clients_who_are_set_back_yield_to_other_replicas_for_a_second() {
    let (mut queue, _) = overloaded();
    queue.pop(at(7000));
    let priorities = |now| queue.claims(at(now)).map(|(priority, _)| priority).take(2).collect::<Vec<_>>();
    assert_eq!([priorities(7999), priorities(8000)], [[Priority::Refresh; 2], [Priority::Client, Priority::Refresh]]);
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

/// Fails if a permit stays unused until the lease of a dead waiter ends.
#[test]
fn permit_passes_over_a_disconnected_replica() {
    let mut fleet = Fleet::new(3, 1);
    for replica in 0..3 {
        fleet.enqueue(replica, Priority::Client, 1);
        fleet.wait(10);
    }
    fleet.stopped.push((1, false));

    fleet.release(0);
    assert_eq!(fleet.held(), [0, 0, 1]);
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

/// Fails if a permit that the store still counts for a replica lowers that replica's share, because its work has ended.
#[test]
fn only_replica_keeps_the_whole_limit_after_the_store_was_slow() {
    let Fleet { mut pool, mut shares, .. } = Fleet::new(1, 10);
    let share = &mut shares[0];
    for now in (100..5000).step_by(100) {
        (0..5).for_each(|_| _ = share.enqueue(at(now), Priority::Client, Lane::Miss, at(now)));
        let report = share.poll_report(at(now)).unwrap();
        let (reply, _) = pool.report(Instant::from_micros((now + 50) * MS), 0, &report, |_| None);
        (0..share.held()).for_each(|_| share.release(at(now + 60)));
        share.replied(at(now + 100), Some(reply));
    }

    share.reply_is_late(at(5000));
    assert_eq!(share.alone(), Some(10));
}

/// Fails if the change of an average between two reports is rounded to zero, so that the busiest replica receives only an equal share.
#[test]
fn replica_keeps_its_share_if_it_reports_every_hundred_microseconds() {
    let mut fleet = Fleet::new(2, 10);
    fleet.enqueue(0, Priority::Client, 8);
    for _ in 0..40_000 {
        fleet.now += 100;
        fleet.release(0);
        fleet.enqueue(0, Priority::Client, 1);
    }

    fleet.shares[0].reply_is_late(Instant::from_micros(fleet.now));
    assert_eq!(fleet.shares[0].alone(), Some(9));
}

/// Fails if an idle replica keeps a small share after the load has ended, or keeps sending frequent reports in an idle fleet.
#[test]
fn idle_replica_follows_the_load_of_the_fleet_until_it_ends() {
    let shares = |fleet: &Fleet| {
        let alone = |mut share: Share| {
            share.reply_is_late(Instant::from_micros(fleet.now));
            share.alone().unwrap()
        };
        fleet.shares.iter().cloned().map(alone).collect::<Vec<_>>()
    };
    let mut fleet = Fleet::new(2, 10);
    fleet.enqueue(0, Priority::Client, 8);
    fleet.wait(5100);
    assert_eq!(shares(&fleet), [9, 1]);

    (0..8).for_each(|_| fleet.release(0));
    fleet.wait(3000);
    assert_eq!(shares(&fleet), [5, 5]);

    let before = fleet.reports;
    fleet.wait(10_000);
    assert_eq!(fleet.reports - before, 4);
}

/// Fails if the first replica does not learn of later ones, or if the first one back takes all permits while the others are still alone.
#[test]
fn replicas_keep_to_their_share_without_the_store_and_shortly_after() {
    let mut fleet = Fleet::new(3, 9);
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
    assert_eq!(fleet.held().iter().sum::<u64>(), 9);
}

/// Fails if the fleet leaves four of ten permits idle.
#[test]
fn shares_are_rounded_up() {
    let mut fleet = Fleet::new(6, 10);
    fleet.cut_off = (0..6).collect();
    (0..6).for_each(|at| fleet.enqueue(at, Priority::Client, 5));
    assert_eq!(fleet.held(), [2; 6]);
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

/// Fails if the reply to an earlier report makes the replica forget that it has exceeded the limit since.
#[test]
fn permit_that_is_overdrawn_during_a_report_is_not_passed_on() {
    let mut fleet = Fleet::new(1, 1);
    fleet.enqueue(0, Priority::Client, 5);
    let share = &mut fleet.shares[0];
    let report = share.poll_report(at(200)).unwrap();
    let (reply, _) = fleet.pool.report(Instant::from_micros(200 * MS), 0, &report, |_| None);

    share.overdraw();
    share.replied(at(202), Some(reply));
    share.release(at(203));
    assert_eq!(share.held(), 1);
}

/// Fails if a replica starves behind a store whose replies all come after their lease.
#[test]
fn replica_does_without_a_store_that_is_late_twice() {
    let Fleet { mut pool, mut shares, .. } = Fleet::new(2, 4);
    let share = &mut shares[0];
    (0..4).for_each(|_| _ = share.enqueue(Instant::ZERO, Priority::Client, Lane::Miss, Instant::ZERO));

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

/// Runs executions on a replica, one after the other and with this pause. Returns the number of reports.
fn work_in_series(fleet: &mut Fleet, at: usize, executions: usize, pause: u64) -> usize {
    let before = fleet.reports;
    for _ in 0..executions {
        fleet.enqueue(at, Priority::Client, 1);
        assert_eq!(fleet.held()[at], 1);
        fleet.release(at);
        fleet.wait(pause);
    }
    fleet.reports - before
}

/// Fails if each miss of a busy replica costs two reports, or if a rare miss leaves a permit idle.
#[test]
fn only_frequent_work_keeps_its_permit() {
    let mut fleet = Fleet::new(2, 4);
    work_in_series(&mut fleet, 0, 2, 10);
    assert!(work_in_series(&mut fleet, 0, 90, 10) <= 10);

    fleet.wait(300);
    work_in_series(&mut fleet, 0, 1, 0);
    fleet.enqueue(1, Priority::Client, 4);
    assert_eq!(fleet.held(), [0, 4]);
}

/// Fails if idle permits take more than half of the limit from a burst, or outlast a heartbeat while another replica waits.
#[test]
fn kept_permits_yield_to_a_burst_on_another_replica() {
    for (replicas, limit) in [(2, 4), (2, 20), (5, 10), (5, 9), (8, 64)] {
        let mut fleet = Fleet::new(replicas, limit);
        for at in 1..replicas {
            fleet.enqueue(at, Priority::Client, limit as usize);
            while fleet.held()[at] > 0 {
                fleet.release(at);
            }
        }

        fleet.enqueue(0, Priority::Client, 100);
        let kept = limit - fleet.held()[0];
        assert!(kept <= limit / 2 && (kept > 0 || limit < 2 * replicas as u64), "{kept} of {limit}");
        fleet.wait(150);
        assert_eq!(fleet.held()[0], limit);
    }
}

/// Fails if steady work lets a replica keep its permit although another one has waited for longer.
#[test]
fn replica_that_uses_its_kept_permit_yields_after_a_heartbeat() {
    let mut fleet = Fleet::new(2, 4);
    work_in_series(&mut fleet, 0, 2, 0);
    fleet.enqueue(1, Priority::Client, 4);
    work_in_series(&mut fleet, 0, 15, 10);

    fleet.enqueue(0, Priority::Client, 1);
    assert_eq!(fleet.held(), [0, 4]);
}

/// Fails if a process that was paused uses a permit which the store has given to another replica.
#[test]
fn kept_permit_ends_with_its_lease() {
    let mut fleet = Fleet::new(2, 4);
    work_in_series(&mut fleet, 0, 2, 0);
    fleet.stopped.push((0, true));
    fleet.enqueue(1, Priority::Client, 4);
    assert_eq!(fleet.held(), [0, 3]);
    fleet.wait(1000);

    fleet.stopped.clear();
    fleet.enqueue(0, Priority::Client, 1);
    assert_eq!(fleet.held(), [0, 4]);
}

/// Fails if a replica that stops reporting takes its idle permit with it until the lease ends.
#[test]
fn resting_replica_returns_its_kept_permit() {
    let mut fleet = Fleet::new(2, 4);
    work_in_series(&mut fleet, 0, 2, 0);
    fleet.shares[0].rest();
    fleet.enqueue(1, Priority::Client, 4);
    assert_eq!(fleet.held(), [0, 4]);
}
