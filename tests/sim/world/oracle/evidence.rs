//! The two runs of a scenario, and the facts about them that several checks need.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    ptr,
};

use super::{CATCH_UP, GATHER, LEASE, NOTICE, excuse::Excuses, invalidations::Invalidation, length, overlap};
use crate::{
    clock::Ms,
    feature::{Feature, Feature::*},
    handler::recording_time,
    history::{Execution, FOREVER, Fault, Finish, History, Request},
    page::Page,
    scenario::{Scenario, TRAFFIC},
    traffic::Visit,
};

pub struct Evidence<'a> {
    pub scenario: &'a Scenario,
    pub visits: &'a [Visit],
    pub with: &'a History,
    pub without: &'a History,
    pub excuses: Excuses,
    /// The reads with the layer, in the order of their start.
    pages: BTreeMap<Page, (Vec<&'a Request>, Vec<&'a Execution>)>,
    pub(super) writes: Vec<&'a Execution>,
    pub(super) invalidations: Vec<Invalidation>,
    /// The invalidations of each write without their repeats, by its request.
    pub(super) by_writes: BTreeMap<usize, Vec<Invalidation>>,
    pub(super) stops: Vec<(usize, Ms)>,
    /// For each millisecond, the number of earlier ones in which the database was [busy](Self::busy_time).
    busy: Vec<Ms>,
    /// The times in which more requests kept arriving than the database or the permits could serve.
    growing_queues: Vec<Range<Ms>>,
}

impl<'a> Evidence<'a> {
    pub fn new(scenario: &'a Scenario, visits: &'a [Visit], with: &'a History, without: &'a History) -> Self {
        let (writes, reads): (Vec<_>, _) = with.executions.iter().partition(|execution| execution.is_write);
        let mut pages = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        for request in with.requests.iter().filter(|request| !request.is_write) {
            pages.entry(request.page).or_default().0.push(request);
        }
        for execution in reads {
            pages.entry(execution.page).or_default().1.push(execution);
        }

        let excuses = Excuses::default();
        let mut evidence = Self {
            scenario,
            visits,
            with,
            without,
            excuses,
            pages,
            writes,
            invalidations: Vec::new(),
            by_writes: BTreeMap::new(),
            stops: stops(with),
            busy: Vec::new(),
            growing_queues: Vec::new(),
        };
        evidence.invalidations = evidence.find_invalidations();
        evidence.by_writes = evidence.writes.iter().map(|it| (it.request, evidence.invalidations_by(it))).collect();
        evidence.busy = evidence.count_busy();
        let processes: BTreeSet<_> = with.requests.iter().map(|request| Some(request.process)).chain([None]).collect();
        evidence.growing_queues =
            processes.into_iter().flat_map(|process| evidence.find_growing_queues(process)).collect();
        evidence
    }

    /// Returns when the queue of one process, or of the fleet, has grown for three seconds. A burst is too short for that, but retries,
    /// slow bodies and the shares of an outage are not. Clients who leave meanwhile count as still waiting.
    fn find_growing_queues(&self, process: Option<usize>) -> Vec<Range<Ms>> {
        let requests = self.with.requests.iter().filter(|it| process.is_none_or(|process| process == it.process));
        let requests = requests.filter(|it| self.needs_permit(it));
        let waits: Vec<_> = requests.clone().map(Request::waiting).collect();
        let departures: Vec<_> = requests.filter(|it| it.has_left()).map(Request::ended_at).collect();
        let left = |span: Range<Ms>| departures.iter().filter(|at| span.contains(at)).count();
        let waiting = |at: Ms| waits.iter().filter(move |wait| wait.contains(&at));
        let grows = |span: &Range<Ms>| {
            let lengths = (span.start..=span.end).step_by(1000).map(|at| waiting(at).count() + left(span.start..at));
            self.is_mostly_busy(span.clone())
                && (waiting(span.start).any(|wait| wait.start + 1000 <= span.start)
                    || left(span.start - 100..span.start) > 0)
                && lengths.is_sorted_by(|before, after| before < after)
        };
        TRAFFIC.step_by(100).map(|start| start..start + 3000).filter(grows).collect()
    }

    /// Returns until when an execution has kept a connection or its permit from other work.
    fn occupied_until(&self, execution: &Execution) -> Ms {
        let end = execution.left_database.unwrap_or(execution.ended_at()).max(self.recording(execution).end);
        if !self.needs_permit(self.caller(execution)) {
            return end;
        }

        // A dropped handler keeps its permit for as long as a slow query of its route takes, even if its own has ended sooner.
        let is_dropped = execution.head_at.is_none() && execution.finish() == Some(Finish::Cancelled);
        let slowdown = self.scenario.episode(Slowdown).filter(|episode| episode.span.start <= execution.ended_at());
        let usual = 1.5 * self.scenario.query as f64 * slowdown.map_or(1.0, |episode| episode.factor);
        let end =
            if is_dropped { end.max(execution.start + usual as Ms).max(self.unknown_until(execution)) } else { end };

        // In a long queue, each permit is idle for a round trip while the next key takes its lease again.
        let passed_on = end + 2 * self.scenario.redis_delay + 1;
        let stops = self
            .stops
            .iter()
            .filter(|(process, at)| *process == execution.process && (execution.start..=end).contains(at));
        stops.map(|(_, at)| at + NOTICE).fold(passed_on, Ms::max)
    }

    /// Returns until when the replica of a dropped execution can only guess how long its query takes.
    fn unknown_until(&self, dropped: &Execution) -> Ms {
        let here = self.with.executions.iter().filter(|it| it.process == dropped.process && it.head_at.is_some());
        let first_end = here.filter(|it| self.needs_permit(self.caller(it))).map(Execution::ended_at).min();
        first_end.unwrap_or(FOREVER).min(dropped.start + 1125)
    }

    /// Returns whether as many queries were waiting in the database as it was running.
    pub(super) fn has_database_queue(&self, at: Ms) -> bool {
        let inside = self.with.executions.iter().filter(|it| it.start <= at && Some(at) < it.left_database);
        inside.count() >= 2 * self.scenario.pool
    }

    fn count_busy(&self) -> Vec<Ms> {
        let end = self.with.requests.iter().map(Request::ended_at).max().unwrap_or(0);
        let mut steps = vec![0; end as usize + 1];
        for execution in &self.with.executions {
            steps[execution.start.min(end) as usize] += 1;
            steps[self.occupied_until(execution).min(end) as usize] -= 1;
        }

        let pool = self.scenario.pool as i64;
        let share = (pool / self.scenario.replicas as i64 / 2).max(1);
        // A replica that takes over the traffic of a stopped one can enter an outage with a share of one permit.
        let has_taken_over = |now: Ms| self.stops.iter().any(|(_, at)| *at <= now);
        let share = |now: Ms| if has_taken_over(now) && self.scenario.has(MaxExecutions) { 1 } else { share };
        // The permits of a replica that stops in an overload stay taken until their lease ends.
        let stops = self.with.faults.iter().filter(|fault| matches!(fault.feature, Kill | Freeze));
        let is_loaded =
            |at: &Ms| self.scenario.has(MaxExecutions) && 2 * steps[..*at as usize].iter().sum::<i64>() >= pool;
        let stops: Vec<_> = stops.map(|fault| fault.span.start).filter(is_loaded).collect();

        let mut running = 0;
        let mut busy = vec![0];
        for (now, step) in (0..).zip(steps) {
            running += step;
            let has_lost_permits = stops.iter().any(|at| (*at..at + NOTICE).contains(&now));
            let is_busy =
                has_lost_permits || 10 * running >= 9 * pool || running >= share(now) && self.has_outage(now..now);
            busy.push(busy[now as usize] + Ms::from(is_busy));
        }
        busy
    }

    /// Returns for how much of a span the executions filled 90 % of the pool, or half the share of a replica during an outage.
    pub(super) fn busy_time(&self, span: Range<Ms>) -> Ms {
        let until = |time: Ms| self.busy[(time as usize).min(self.busy.len() - 1)];
        until(span.end) - until(span.start)
    }

    /// Returns whether a request has met a lasting overload, or a backlog that has kept the database busy since. A burst is none.
    pub(super) fn is_in_overload(&self, request: &Request) -> bool {
        // A hung execution keeps its permit, and the others may be too few for the usual traffic.
        let is_overload =
            |fault| matches!(fault, Crawler | Crowd | Slowdown) || fault == HungExecution && self.needs_permit(request);
        let episodes = self.faults(is_overload, request.waiting(), FOREVER).map(|fault| &fault.span);
        let queues = self.growing_queues.iter().filter(|span| span.end <= request.waiting().end);
        episodes.chain(queues).any(|span| self.stays_busy(span.end, request))
    }

    /// Returns whether the database has had no chance to catch up between a time and the end of a request's wait.
    pub(super) fn stays_busy(&self, since: Ms, request: &Request) -> bool {
        self.is_mostly_busy(since.min(request.start)..request.waiting().end)
    }

    pub(super) fn is_mostly_busy(&self, span: Range<Ms>) -> bool {
        4 * self.busy_time(span.clone()) >= 3 * length(&span).max(1)
    }

    /// Returns the time in which a handler produced a body that might be cached. It is a part of the work, and needs a permit.
    pub(super) fn recording(&self, execution: &Execution) -> Range<Ms> {
        let Some(head_at) = execution.head_at.filter(|_| !execution.is_write) else { return 0..0 };
        let time = if execution.stalled_at.is_some() { LEASE } else { recording_time(self.scenario, execution.page) };
        head_at..execution.ended_at().min(head_at + time)
    }

    /// Returns whether the execution of a request counts against `max_executions`.
    pub(super) fn needs_permit(&self, request: &Request) -> bool {
        let is_limited = request.page != Page::Inbox || self.scenario.has(LimitBypassed);
        self.scenario.has(MaxExecutions) && !request.is_write && is_limited
    }

    pub(super) fn pages(&self) -> impl Iterator<Item = Page> {
        self.pages.keys().copied()
    }

    pub(super) fn requests(&self, page: Page) -> &[&'a Request] {
        self.pages.get(&page).map_or(&[], |(requests, _)| requests)
    }

    pub(super) fn executions(&self, page: Page) -> &[&'a Execution] {
        self.pages.get(&page).map_or(&[], |(_, executions)| executions)
    }

    /// Returns the reads with the layer that have received the response of an execution, each with that execution.
    pub(super) fn answered(&self) -> impl Iterator<Item = (&'a Request, &'a Execution)> {
        let reads = self.with.requests.iter().filter(|request| !request.is_write && request.has_status(200));
        reads.filter_map(|request| Some((request, self.source(request)?)))
    }

    pub(super) fn source(&self, request: &Request) -> Option<&'a Execution> {
        Some(&self.with.executions[request.head?.execution?])
    }

    pub fn caller(&self, execution: &Execution) -> &'a Request {
        &self.with.requests[execution.request]
    }

    /// Returns the execution whose fresh, cached response a request has received.
    pub(super) fn hit(&self, request: &Request) -> Option<&'a Execution> {
        self.source(request).filter(|source| {
            let fresh = source.ended_at()..source.ended_at() + self.scenario.lifetime();
            let lookup = request.start.saturating_sub(self.round_trips())..request.waiting().end;
            request.has_status(200)
                && !fresh.is_empty()
                && overlap(&fresh, &lookup)
                && !ptr::eq(self.caller(source), request)
        })
    }

    /// Returns the cached response that an execution checks, if it runs under `verify` for a request that has hit.
    ///
    /// From outside, an early refresh looks the same.
    pub(super) fn checked(&self, execution: &Execution) -> Option<&'a Execution> {
        let caller = self.caller(execution);
        self.hit(caller).filter(|_| self.scenario.has(Verify) && caller.waiting().end <= execution.start)
    }

    /// Returns the faults of a kind that were under way during a span, or had ended less than `after` before it.
    pub(super) fn faults(
        &self,
        kind: impl Fn(Feature) -> bool,
        span: Range<Ms>,
        after: Ms,
    ) -> impl Iterator<Item = &'a Fault> {
        let is_near = move |fault: &Fault| overlap(&(fault.span.start..fault.span.end + after), &span);
        self.with.faults.iter().filter(move |fault| kind(fault.feature) && is_near(fault))
    }

    pub(super) fn has_fault(&self, kind: impl Fn(Feature) -> bool, span: Range<Ms>, after: Ms) -> bool {
        self.faults(kind, span, after).next().is_some()
    }

    pub(super) fn has_outage(&self, span: Range<Ms>) -> bool {
        self.has_fault(Feature::disturbs_redis, span, CATCH_UP)
    }

    /// Returns the faults that kept a process from Redis during a span, or from which it was still catching up.
    pub(super) fn outages(&self, process: usize, span: Range<Ms>) -> impl Iterator<Item = &'a Fault> {
        let faults = self.faults(|fault| fault.disturbs_redis() || fault == Freeze, span, CATCH_UP);
        faults.filter(move |fault| fault.process.is_none_or(|hit| hit == process))
    }

    pub(super) fn is_cut_off(&self, process: usize, span: Range<Ms>) -> bool {
        self.outages(process, span).next().is_some()
    }

    /// Returns `now`, or the start of a freeze from which the process has just thawed.
    pub(super) fn last_awake(&self, process: usize, now: Ms) -> Ms {
        let freezes = self.faults(|fault| fault == Freeze, now..now, self.round_trips());
        freezes.filter(|fault| fault.process == Some(process)).map(|fault| fault.span.start).fold(now, Ms::min)
    }

    /// Returns `now`, or the end of a freeze in which the process is.
    pub(super) fn next_awake(&self, process: usize, now: Ms) -> Ms {
        let freezes = self.faults(|fault| fault == Freeze, now..now, 0);
        freezes.filter(|fault| fault.process == Some(process)).map(|fault| fault.span.end).fold(now, Ms::max)
    }

    /// Returns when a process was killed, or was killed at the latest at the end of a graceful shutdown.
    pub(super) fn death(&self, process: usize) -> Ms {
        let deaths =
            self.with.faults.iter().filter(|fault| fault.process == Some(process)).map(|fault| match fault.feature {
                Kill => fault.span.start,
                Deploy => fault.span.end,
                _ => FOREVER,
            });
        deaths.min().unwrap_or(FOREVER)
    }

    /// Returns the times in which a page had to wait for a replica that had stopped, or was cut off, while it served that page.
    pub(super) fn failovers(&self, page: Page) -> impl Iterator<Item = Range<Ms>> {
        let stops = self.with.faults.iter().flat_map(move |fault| {
            // A replica that drains finishes its pages, but offers no further streams.
            let start = (fault.feature != Deploy || page.is_streamed()).then_some((fault, fault.span.start));
            start.into_iter().chain((fault.feature == Deploy).then_some((fault, fault.span.end)))
        });
        stops.filter_map(move |(fault, at)| {
            let process = fault.process?;
            let was_open =
                |on: usize, start: Ms, end: Ms| on == process && start <= at && at <= end + self.round_trips();
            let was_sending =
                |it: &Request| self.source(it).is_some_and(|source| was_open(source.process, it.start, it.ended_at()));
            // The leader keeps its lease for a replica that has stopped following, because nothing tells it so.
            let was_offering = |it: &Execution| {
                let has_missed_it = |other: &Request| {
                    let has_read = self.source(other).is_some_and(|source| ptr::eq(source, it));
                    other.process != process && overlap(&other.waiting(), &it.working()) && !has_read
                };
                was_open(it.process, it.start, it.working().end + GATHER)
                    && self.requests(page).iter().any(|it| has_missed_it(it))
            };
            let may_have_led =
                self.requests(page)
                    .iter()
                    .any(|it| was_open(it.process, it.start, it.ended_at()) || page.is_streamed() && was_sending(it))
                    || self.executions(page).iter().any(|it| {
                        was_open(it.process, it.start, it.ended_at()) || page.is_streamed() && was_offering(it)
                    });

            // A renewal that was stuck in the network revives a lease that no other replica has taken.
            let is_taken =
                self.executions(page).iter().any(|it| it.process != process && fault.span.contains(&it.start));
            let delay = match (fault.feature, page.is_streamed()) {
                (Partition, _) if !is_taken && length(&fault.span) > LEASE => fault.span.end + LEASE - at,
                (Deploy, _) if at == fault.span.start => NOTICE,
                (Kill | Deploy, false) => NOTICE,
                (Kill | Deploy, true) => 3 * NOTICE,
                (_, false) => LEASE.min(fault.span.end + NOTICE - at),
                (_, true) => fault.span.end + NOTICE - at,
            };
            may_have_led.then_some(at..at + delay)
        })
    }

    /// Returns whether an execution has begun because a request for its page had reached `wait_timeout` with `Overload::Bypass`.
    pub(super) fn follows_timeout(&self, execution: &Execution) -> bool {
        let Some(timeout) = self.scenario.wait_timeout.filter(|_| !self.scenario.has(Shedding)) else { return false };
        let is_late = |request: &Request| request.start + timeout <= execution.start + 1;
        let caller = self.caller(execution);
        // A replica that thaws can see a timeout before it sees that the client has left.
        let last_seen = self.last_awake(execution.process, execution.start);
        // The caller of a refresh or a check has left with its response.
        let is_open = |it: &&&Request| it.process == execution.process && last_seen <= it.ended_at();
        is_late(caller) && self.requests(execution.page).iter().filter(is_open).any(|it| is_late(it))
    }

    /// Returns whether Redis must have learned that an execution has succeeded. Only the holder of the lease can tell it, which is the
    /// oldest execution that runs or is queued.
    pub(super) fn ends_failures(&self, execution: &Execution) -> bool {
        let Execution { page, process, start, .. } = *execution;
        let span = self.caller(execution).start.saturating_sub(self.round_trips())..start;
        let is_queued = |other: &&Request| {
            let has_followed = self.source(other).is_some_and(|source| ptr::eq(source, execution));
            other.process != process && self.needs_permit(other) && overlap(&other.waiting(), &span) && !has_followed
        };
        let is_older = |other: &&Execution| {
            let is_other_flight = other.process != process || page.is_personal();
            is_other_flight && !ptr::eq(*other, execution) && other.start <= start && span.start < other.ended_at()
        };

        execution.finish() == Some(Finish::Whole)
            && !self.is_cut_off(process, span.start..execution.ended_at() + self.round_trips())
            && !self.failovers(page).any(|time| overlap(&time, &span))
            && !self.executions(page).iter().any(is_older)
            && !self.requests(page).iter().any(is_queued)
    }

    /// Returns whether the bodies under way at a time can fill the drawn budgets for memory and disk.
    pub(super) fn lacks_room(&self, span: Range<Ms>) -> bool {
        let is_download = |request: &Request| {
            matches!(request.page, Page::File(_) | Page::Export(_))
                && overlap(&(request.start..request.ended_at()), &span)
        };
        self.scenario.has(SmallBudgets) && self.with.requests.iter().any(is_download)
    }

    /// Returns the time for four round trips to Redis. It is also the precision with which the checks compare times.
    pub(super) fn round_trips(&self) -> Ms {
        10 + 8 * self.scenario.redis_delay
    }
}

/// Returns the processes that were killed or frozen, and when.
fn stops(history: &History) -> Vec<(usize, Ms)> {
    history
        .faults
        .iter()
        .filter(|fault| fault.feature.stops_a_replica())
        .filter_map(|fault| {
            let process = fault.process?;
            if fault.feature != Deploy {
                return Some((process, fault.span.start));
            }
            let is_cut = |it: &Execution| it.process == process && it.ended_at() >= fault.span.end;
            history.executions.iter().any(is_cut).then_some((process, fault.span.end))
        })
        .collect()
}
