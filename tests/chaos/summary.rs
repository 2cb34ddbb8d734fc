//! The effect of a fault on clients.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    time::{Duration, Instant},
};

use crate::{
    TTL, WORK,
    clients::{Answer, Problem, Report},
    faults::Fault,
};

/// The least number of requests in a round. Clients that hang send none.
const MIN_REQUESTS: usize = 300;

/// The time that a busy machine adds to a TTL.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// The answers before, during and after a fault.
pub struct Round {
    pub faults: Vec<Fault>,
    pub began: Instant,
    pub ended: Instant,
    /// The replicas whose own clients may notice the fault.
    pub disturbed: Vec<usize>,
    /// The answers before the fault.
    pub quiet: Vec<Answer>,
    pub answers: Vec<Answer>,
}

pub struct Summary {
    name: String,
    requests: usize,
    pub wrong: u64,
    duplicates: u64,
    pub quiet_duplicates: u64,
    longest: Duration,
    recovered: Duration,
}

impl Summary {
    pub const HEADER: &str = "fault                                                 requests  wrong  duplicates  (quiet)  longest wait  shares again";

    pub fn new(round: Round) -> Self {
        let Round { faults, began, ended, disturbed, quiet, answers } = round;
        let names: Vec<_> = faults.iter().map(|fault| fault.name()).collect();
        let healthy: Vec<_> = answers.iter().filter(|answer| !disturbed.contains(&answer.replica)).collect();
        let all = || quiet.iter().chain(&answers);
        let is_excused = |answer: &&Answer| {
            disturbed.contains(&answer.replica) && matches!(answer.report, Err(Problem::Lost(_) | Problem::Late))
        };
        let mut wrong = 0;
        for answer in all().filter(|answer| !is_excused(answer)) {
            if let Err(problem) = &answer.report {
                println!("wrong: {problem}, from replica {}, sent {:.1?} ago", answer.replica, answer.sent.elapsed());
                wrong += 1;
            }
        }
        wrong += outdated(all());
        if answers.len() < MIN_REQUESTS {
            println!("wrong: only {} requests", answers.len());
            wrong += 1;
        }
        // Beyond the work, counted from the fault.
        let wait =
            |answer: &&Answer| answer.received.saturating_duration_since(answer.sent.max(began)).saturating_sub(WORK);
        Self {
            name: names.join(" + "),
            requests: answers.len(),
            wrong,
            duplicates: duplicates(&answers),
            quiet_duplicates: duplicates(&quiet),
            longest: healthy.iter().map(wait).max().unwrap_or_default(),
            recovered: recovered(healthy.iter().copied(), ended),
        }
    }
}

/// Returns the time from `ended` until the last tenth of a second in which at least 2 % of the requests were not shared.
fn recovered<'a>(answers: impl Iterator<Item = &'a Answer>, ended: Instant) -> Duration {
    let mut slots = BTreeMap::<u128, [usize; 2]>::new();
    for answer in answers.filter(|answer| answer.received > ended) {
        let slot = slots.entry((answer.received - ended).as_millis() / 100).or_default();
        slot[usize::from(answer.outcome.starts_with("bypassed"))] += 1;
    }
    let disturbed = slots.iter().rev().find(|(_, [shared, alone])| alone * 50 > *shared);
    disturbed.map_or(Duration::ZERO, |(slot, _)| Duration::from_millis(100 * (*slot as u64 + 1)))
}

/// Returns the times at which work ended. A hit comes later than the result.
fn ends<'a>(answers: impl Iterator<Item = &'a Answer>) -> HashMap<&'a Report, Instant> {
    let mut ends = HashMap::new();
    for answer in answers.filter(|answer| answer.outcome != "hit") {
        if let Ok(report) = &answer.report {
            let end = ends.entry(report).or_insert(answer.received);
            *end = answer.received.min(*end);
        }
    }
    ends
}

/// Returns the number of requests that received a cached report long after its TTL.
fn outdated<'a>(answers: impl Iterator<Item = &'a Answer> + Clone) -> u64 {
    let ends = ends(answers.clone());
    let is_outdated = |answer: &&Answer| {
        let end = answer.report.as_ref().ok().and_then(|report| ends.get(report));
        answer.outcome == "hit" && end.is_some_and(|end| answer.sent > *end + TTL + MAX_DELAY)
    };
    let outdated = answers.filter(is_outdated);
    outdated.inspect(|answer| println!("wrong: an old report: {:?}", answer.report)).count() as u64
}

/// Returns how often work for a report ended soon after other work for it. Without a fault, the time between two ends is that of
/// the work and of the cached result. Half of the latter allows for a busy machine.
fn duplicates(answers: &[Answer]) -> u64 {
    let mut by_report = BTreeMap::<u64, Vec<Instant>>::new();
    for (report, end) in ends(answers.iter()) {
        by_report.entry(report.report).or_default().push(end);
    }
    let count = |mut ends: Vec<Instant>| {
        ends.sort_unstable();
        ends.windows(2).filter(|pair| pair[1] - pair[0] < TTL / 2).count() as u64
    };
    by_report.into_values().map(count).sum()
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, requests, wrong, duplicates, quiet_duplicates, longest, recovered } = self;
        let (longest, recovered) = (longest.as_millis(), recovered.as_millis());
        write!(
            f,
            "{name:<52}  {requests:>8}  {wrong:>5}  {duplicates:>10}  {quiet_duplicates:>7}  {longest:>9} ms  {recovered:>9} ms"
        )
    }
}
