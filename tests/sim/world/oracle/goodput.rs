//! Guarantee 3 for the service as a whole: how many clients are served before they leave.

use std::ops::Range;

use super::{Evidence, RECOVERY, Symptom, Violation};
use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*},
    handler::recording_time,
    history::{History, Request},
    scenario::TRAFFIC,
    traffic::Visit,
};

/// Clients are counted by the time of their arrival, in windows of this length.
const WINDOW: Ms = 4000;

/// The share of the expected clients that must be served.
const SHARE: f64 = 0.9;

/// The clients per window that may differ by chance, such as the one whose body breaks.
const CHANCE: f64 = 4.0;

/// The longest failover delay for the followers of a replica that stops: the lease, or 10 s for a stream.
const FAILOVER: [Ms; 2] = [5000, 10_000];

/// The default of `body_timeout`: the longest time for which requests join a body that has stalled.
const BODY_TIMEOUT: Ms = 5000;

/// The wait after which the queue of a limit serves the newest first.
const STANDING: Ms = 1000;

pub fn check(evidence: &Evidence<'_>) -> Vec<Violation> {
    let counts =
        Counts { evidence, with: served(evidence, evidence.with), without: served(evidence, evidence.without) };
    let mut violations = Vec::new();
    let mut note = |symptom, span: &Range<Ms>, finding: Option<String>| {
        let text = finding.map(|text| format!("from {} to {}, {text}", Time(span.start), Time(span.end)));
        violations.extend(text.map(|text| Violation { symptom, span: span.clone(), page: None, text }));
    };

    // The episodes count as a whole, because the layer may serve other clients during them: a slow execution that requests share can
    // outlast the slowdown.
    let faults = &evidence.with.faults;
    let first = faults.iter().map(|fault| fault.span.start.saturating_sub(WINDOW / 2)).min();
    let calm = faults.iter().map(|fault| fault.span.end + RECOVERY).max().unwrap_or(0);
    if let Some(first) = first {
        note(Symptom::FewerServed, &(first..calm), counts.fewer_served(&(first..calm)));
    }

    for window in (TRAFFIC.start..=TRAFFIC.end - WINDOW).step_by(500).map(|start| start..start + WINDOW) {
        if faults.is_empty() {
            note(Symptom::FewerServed, &window, counts.fewer_served(&window));
        } else if window.start >= calm {
            note(Symptom::NoRecovery, &window, counts.low_goodput(&window).or_else(|| counts.fewer_served(&window)));
            continue;
        }
        note(Symptom::LowGoodput, &window, counts.low_goodput(&window));
    }
    violations
}

/// Returns for each visit whether one of its requests was served.
fn served(evidence: &Evidence<'_>, history: &History) -> Vec<bool> {
    let mut served = vec![false; evidence.visits.len()];
    history.requests.iter().filter(|request| request.is_served()).for_each(|request| served[request.visit] = true);
    served
}

struct Counts<'a> {
    evidence: &'a Evidence<'a>,
    with: Vec<bool>,
    without: Vec<bool>,
}

impl Counts<'_> {
    fn arrivals(&self, window: &Range<Ms>) -> Range<usize> {
        let first = |time| self.evidence.visits.partition_point(|visit| visit.at < time);
        first(window.start)..first(window.end)
    }

    /// Streamed bodies are counted apart, because they are so few that the pages would hide their loss.
    fn fewer_served(&self, window: &Range<Ms>) -> Option<String> {
        self.fewer_of_a_kind(window, false).or_else(|| self.fewer_of_a_kind(window, true))
    }

    fn fewer_of_a_kind(&self, window: &Range<Ms>, is_streamed: bool) -> Option<String> {
        let is_counted = |visit: &usize| {
            self.counts_as_streamed(*visit) == is_streamed && (self.with[*visit] || !self.is_excused(*visit))
        };
        let counted: Vec<_> = self.arrivals(window).filter(is_counted).collect();
        let [with, without] =
            [&self.with, &self.without].map(|served| counted.iter().filter(|visit| served[**visit]).count());

        let what = if is_streamed { "streamed bodies" } else { "pages" };
        let text = format!("{with} of {} {what} were served, and {without} without the layer", counted.len());
        is_too_few(with, without as f64).then_some(text)
    }

    /// Under overload, the order of the queue decides who is served, so a download that never had its turn is one client among all.
    fn counts_as_streamed(&self, number: usize) -> bool {
        let Evidence { visits, with, .. } = self.evidence;
        let Visit { at, page, .. } = visits[number];
        let is_overload = |feature| matches!(feature, Crawler | Slowdown | SlowReaders);
        let has_no_head = || !with.requests.iter().any(|request| request.visit == number && request.head.is_some());
        page.is_streamed() && !(self.evidence.has_fault(is_overload, at..at, RECOVERY) && has_no_head())
    }

    /// The capacity is known only while the database, Redis and the replicas are healthy.
    fn low_goodput(&self, window: &Range<Ms>) -> Option<String> {
        let scenario = self.evidence.scenario;
        let is_fault = |feature| !matches!(feature, Crowd | Crawler | SlowReaders | Import);
        let until_answered = window.start..window.end + scenario.patience.min(WINDOW);
        if !scenario.has(MaxExecutions) || self.evidence.has_fault(is_fault, until_answered, RECOVERY) {
            return None;
        }

        let possible = self.possible(window);
        let arrivals = self.arrivals(window);
        let by_arrival = self.with[arrivals.clone()].iter().filter(|is_served| **is_served).count();
        // When a queue turns to newest first, the database has just spent up to a second of this window on earlier arrivals.
        let is_answered = |request: &&Request| request.is_served() && window.contains(&request.ended_at());
        let served = by_arrival.max(self.evidence.with.requests.iter().filter(is_answered).count());

        let text =
            format!("{served} of {} clients were served, and the database can serve {possible:.0}", arrivals.len());
        is_too_few(served, possible).then_some(text)
    }

    /// Returns how many clients that arrive in a window the permits can serve in it without a queue. Idle permits cannot make up for a peak.
    fn possible(&self, window: &Range<Ms>) -> f64 {
        let Evidence { scenario, visits, with, .. } = self.evidence;
        // A permit also covers the time in which the handler produces a body that may be cached.
        let recording = with.executions.iter().filter_map(|execution| {
            let start = execution.head_at?;
            let end = (start + recording_time(scenario, execution.page)).min(execution.ended_at());
            Some(end.min(window.end).saturating_sub(start.max(window.start)))
        });
        let free = 1.0 - recording.sum::<Ms>() as f64 / (scenario.pool as Ms * WINDOW) as f64;
        let turn = 1000.0 / (scenario.capacity() * free.max(f64::EPSILON));

        let mut busy_until = window.start as f64;
        let served = visits[self.arrivals(window)].iter().filter(|visit| {
            let end = busy_until.max(visit.at as f64) + turn;
            let is_in_time = end <= window.end.min(visit.at + scenario.query) as f64;
            if is_in_time {
                busy_until = end;
            }
            is_in_time
        });
        served.count() as f64
    }

    /// Returns whether a visit has failed because its query did, because the user chose to shed load, or because it followed a replica
    /// or a body that stopped.
    fn is_excused(&self, number: usize) -> bool {
        let Evidence { scenario, with, .. } = self.evidence;
        let mut heads =
            with.requests.iter().filter(|request| request.visit == number).filter_map(|request| request.head);
        heads.any(|head| match head.status {
            500 => {
                self.evidence.has_fault(|fault| fault == DatabaseErrors, head.at..head.at, self.evidence.round_trips())
            }
            503 => scenario.has(Shedding),
            _ => false,
        }) || self.has_lost_its_leader(&self.evidence.visits[number])
            || self.has_met_a_stall(&self.evidence.visits[number])
            || self.was_overtaken_in_a_backlog(number)
    }

    /// New misses overtake those that have waited for a second, so that latency recovers. That can cost a client who needs most of its
    /// patience in arrival order too.
    fn was_overtaken_in_a_backlog(&self, number: usize) -> bool {
        let Evidence { scenario, without, .. } = self.evidence;
        let long = STANDING.max(scenario.patience / 2);
        let is_late = |request: &Request| request.head.is_some_and(|head| head.at - request.start > long);
        scenario.has(MaxExecutions)
            && without.requests.iter().any(|request| request.visit == number && is_late(request))
    }

    /// A stall shows only after some time. Until then a client may leave, or take the head of a body that nothing can continue.
    fn has_met_a_stall(&self, &Visit { at, page, .. }: &Visit) -> bool {
        let Evidence { scenario, with, .. } = self.evidence;
        let may_be_lost = scenario.has(ImpatientClients) || page.is_streamed();
        let mut stalls = with.executions.iter().filter(|execution| execution.page == page);
        may_be_lost
            && stalls.any(|execution| {
                execution.stalled_at.is_some_and(|stalled| (execution.start..stalled + BODY_TIMEOUT).contains(&at))
            })
    }

    fn has_lost_its_leader(&self, &Visit { at, page, .. }: &Visit) -> bool {
        let Evidence { scenario, with, .. } = self.evidence;
        let failover = FAILOVER[usize::from(page.is_streamed())];
        // A body that crosses Redis pauses with it, for longer than an impatient client waits.
        let needs_redis = page.is_streamed() && scenario.has(ImpatientClients);
        let is_stop = |feature: Feature| matches!(feature, Freeze | Kill) || needs_redis && feature.disturbs_redis();
        let stops = with.faults.iter().filter(|fault| is_stop(fault.feature));
        stops.filter(|fault| at < fault.span.start + fault.process.map_or(0, |_| failover)).any(|fault| {
            // Work continues for a while after its client has left.
            let was_open =
                |request: &&Request| (request.start..=request.ended_at() + scenario.query).contains(&fault.span.start);
            let is_hit = |request: &Request| fault.process.is_none_or(|process| process == request.process);
            with.requests.iter().filter(was_open).any(|request| request.page == page && is_hit(request))
        })
    }
}

fn is_too_few(served: usize, expected: f64) -> bool {
    (served as f64) < SHARE * expected - CHANCE
}
