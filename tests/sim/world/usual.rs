//! The scenarios of `cargo sim world`. Few drawn seeds let a given fault hit a body, a write or a queue, so most of these combine chosen
//! features.

use std::collections::HashSet;

use crate::{
    feature::{Feature, Feature::*, Features},
    known, repository,
    scenario::{Episode, Scenario, episodic, features_of},
    traffic::visits,
};

/// The number of seeds that draw their features.
pub const SEEDS: u64 = 20;

const PINNED: &str = "tests/sim/world/pinned.txt";

/// The company of each episode, besides downloads and event streams.
const BESIDE_BODIES: [&[Feature]; 2] = [&[], &[VaryingBodies, Ttl, Writes, NearCache, OutageCache]];

/// The steps of the ladder of invalidation.
const LADDER: [&[Feature]; 6] = [
    &[DefaultReach],
    &[Rules],
    &[Everything, Rules],
    &[Tags],
    &[Everything, Tags, TagExtensions],
    &[DefaultReach, WriteExtensions],
];

/// Each runs on each step of [`LADDER`], and on the backend `Memory`.
const WRITES: [&[Feature]; 8] = [
    &[Downloads, DistantRedis],
    &[Ttl, NearCache, OutageCache],
    &[Ttl, Lag, Settle, NearCache, StaleWhileRevalidate],
    &[Ttl, AcceptedWrites, StaleWhileRevalidate],
    &[Ttl, FailingWrites],
    &[Ttl, FailingWrites, StaleWhileRevalidate, NearCache, NearCacheLag],
    &[Ttl, Expire],
    &[Ttl, NearCache, NearCacheLag, DistantRedis],
];

/// The faults that meet the only write of their run, so that no later write hides a lost invalidation.
const AIMS: [&[Feature]; 5] = [
    &[WriteInFault, RedisDown],
    &[WriteInFault, RedisHangs],
    &[WriteInFault, Partition],
    &[WriteInFault, RedisFull],
    &[WriteBeforeFault, RedisFailover],
];

/// The company of each of [`AIMS`].
const AIMED: [&[Feature]; 8] = [
    &[AdminReplica, NearCache],
    &[AdminReplica, Rules, Lists],
    &[OutageCache, Rules, Lists],
    &[FailingWrites, Everything, Lists],
    &[FailingWrites],
    &[Expire, Tags, Lists],
    &[AdminReplica, NearCache, NearCacheLag],
    &[NearCache, NearCacheLag, OutageCache, Rules, Lists],
];

/// The company of the only write of a run, which commits after its client has left. Each runs with a short and a long delay.
const LATE_COMMITS: [&[Feature]; 5] = [
    &[],
    &[DefaultReach, Lists, StaleWhileRevalidate, NearCache],
    &[Rules, Lists, InMemory],
    &[DefaultReach, Lists, Expire],
    &[DefaultReach, Lists, Verify, DistantRedis],
];

/// Writes whose clients leave while the database has a queue.
const QUEUED_WRITES: [&[Feature]; 2] = [&[CancelledQueries], &[DefaultReach, Lists, WriteExtensions]];

/// The company of `max_executions`.
const QUEUES: [&[Feature]; 9] = [
    &[Crawler, ImpatientClients],
    &[Crawler, ImpatientClients, Kill],
    &[Crawler, ImpatientClients, RedisDown],
    &[Crawler, ImpatientClients, SignedIn],
    &[Crawler, ImpatientClients, SignedIn, LimitBypassed],
    &[Crawler, WaitTimeout],
    &[Crawler, Shedding],
    &[Burst, ImpatientClients, LongTail],
    &[Slowdown, ImpatientClients, Ttl, Writes],
];

/// Each meets [`LIMIT_AND_LAG`] with and without shedding, on this many seeds. A short overload depends more on chance, and costs less.
const OVERLOADS: [(Feature, usize); 3] = [(Burst, 3), (Slowdown, 3), (Crawler, 1)];

/// A service whose overload finds both clients who give up and pages that are provisional.
const LIMIT_AND_LAG: &[Feature] =
    &[MaxExecutions, LongTail, ImpatientClients, Ttl, Lag, Settle, Writes, WriteBeforeFault];

/// A purge that Redis loses. Only a new process depends on its replay, because the others remember it.
const LOST_PURGE: &[Feature] =
    &[Ttl, Rules, Lists, WriteBeforeFault, RedisFailover, Deploy, AdminReplica, UnevenTraffic];

/// Races, stalls, delays and copies that other features would hide.
const ALONE: [&[Feature]; 7] = [
    &[RacingWrites, DistantRedis, Ttl],
    &[RacingWrites, DistantRedis, Ttl, NearCache, Rules, Lists],
    &[RacingWrites, DistantRedis],
    &[RacingWrites, InMemory, Ttl],
    &[StalledBody, Downloads],
    &[RedisHangs, ImpatientClients, LongTail],
    &[WriteBeforeFault, RedisDown, Ttl, OutageCache, Rules, Expire, Lists, Favorites],
];

/// The company of `verify`: correct services, jobs, and a nonce.
const VERIFIED: [&[Feature]; 6] = [
    &[Writes, Favorites, Lists, Rules, Lag, Settle, NearCache],
    &[Writes, Lists, Tags, Expire, AcceptedWrites, StaleWhileRevalidate],
    &[Writes, RedisDown, OutageCache, MaxExecutions],
    &[Job, Lists, NearCache, MaxExecutions],
    &[Job, InMemory],
    &[VaryingBodies],
];

/// A write whose invalidation arrives only after a check has seen its commit.
const CHECKED_WRITE: &[Feature] = &[Verify, Ttl, AdminReplica, WriteInFault, Partition];

pub fn scenarios() -> Vec<(u64, Features)> {
    let mut all: Vec<_> = (0..SEEDS).map(|seed| (seed, features_of(seed))).chain(known::scenarios()).collect();
    all.extend(repository::paragraphs(PINNED).concat().iter().map(|line| pinned(line)));
    for episode in episodic() {
        let beside = |(seed, company)| (seed, union(&[company, &[episode, Downloads, EventStreams]]));
        all.extend([0, 3].into_iter().zip(BESIDE_BODIES).map(beside));
    }
    for (from, step) in (0..).step_by(100).zip(LADDER) {
        all.extend(WRITES.map(|writes| sensitive(from, union(&[step, writes, &[Writes, Favorites, Lists]]))));
    }
    all.extend(WRITES.map(|writes| sensitive(0, union(&[writes, &[InMemory, Writes, Tags, Lists]]))));
    for (from, company) in (0..).step_by(100).zip(AIMED) {
        all.extend(AIMS.map(|aim| sensitive(from, union(&[aim, company, &[Ttl]]))));
    }
    for (from, company) in (0..).step_by(100).zip(LATE_COMMITS) {
        let features = union(&[company, &[Ttl, LockedWrite, ImpatientClients]]);
        all.extend(all_sensitive(from, features.clone(), commits_after_window).take(1));
        all.extend(all_sensitive(from, features, |scenario| !commits_after_window(scenario)).take(1));
    }
    all.extend(QUEUED_WRITES.map(|company| sensitive(0, union(&[company, &[Ttl, Writes, Crawler, ImpatientClients]]))));
    all.extend(QUEUES.map(|company| sensitive(0, union(&[company, &[MaxExecutions]]))));
    for (overload, seeds) in OVERLOADS {
        for company in [&[overload][..], &[overload, Shedding]] {
            all.extend(all_sensitive(0, union(&[LIMIT_AND_LAG, company]), is_harsh).take(seeds));
        }
    }
    all.extend(all_sensitive(0, union(&[LOST_PURGE]), deploys_after_failover).take(3));
    all.extend(ALONE.map(|features| sensitive(0, union(&[features]))));
    for (from, company) in (0..).step_by(100).zip(VERIFIED) {
        all.push(sensitive(from, union(&[company, &[Verify, Ttl]])));
    }
    all.extend(all_sensitive(0, union(&[CHECKED_WRITE]), delays_write_briefly).take(1));

    let mut seen = HashSet::new();
    all.retain(|scenario| seen.insert(scenario.clone()));
    all
}

fn pinned(line: &str) -> (u64, Features) {
    known::scenario(line).unwrap_or_else(|| panic!("{PINNED}: {line:?} is not SEED FEATURES"))
}

fn union(lists: &[&[Feature]]) -> Features {
    Features(lists.concat().into_iter().collect())
}

/// Chooses the first seed with which a mistake shows, because no page expires by itself, `settle` covers the lag, faults last and meet
/// a full queue. Its database and its pages are small, which keeps the run cheap.
fn sensitive(from: u64, features: Features) -> (u64, Features) {
    all_sensitive(from, features, |_| true).next().expect("one of so many seeds is sensitive")
}

/// Returns all such seeds that also meet a condition.
fn all_sensitive(
    from: u64,
    features: Features,
    condition: fn(&Scenario) -> bool,
) -> impl Iterator<Item = (u64, Features)> {
    let is_sensitive = move |(seed, features): &(u64, Features)| {
        let scenario = Scenario::new(*seed, features.clone());
        let mut faults = scenario.episodes.iter().filter(|episode| episode.feature.disturbs_redis());
        let overloads_all = |crawler: &Episode| {
            let is_first =
                scenario.episodes.iter().all(|it| it.feature == Crawler || it.span.start > crawler.span.start + 500);
            is_first && crawler.factor >= 2.0 && scenario.replicas == 3
        };
        [scenario.ttl, scenario.outage_ttl].iter().all(|time| matches!(time, 0 | 60_000))
            && scenario.lag <= scenario.settle
            && faults.all(|fault| matches!(fault.span.end - fault.span.start, 1 | 7000))
            && scenario.episode(Crawler).is_none_or(overloads_all)
            && matches!(scenario.redis_delay, 0 | 4)
            && scenario.capacity() <= 80.0
            && (!scenario.has(RacingWrites) || scenario.load * scenario.capacity() >= 60.0)
            && scenario.page_bytes <= 20_000
            && condition(&scenario)
    };
    (from..u64::MAX).map(move |seed| (seed, features.clone())).filter(is_sensitive)
}

/// Returns whether the worst episodes hit a busy database, whose clients wait long enough for a queue to stand.
fn is_harsh(scenario: &Scenario) -> bool {
    scenario.load >= 0.8 && scenario.patience >= 2000 && scenario.episodes.iter().all(Episode::is_worst)
}

/// Returns whether a write commits so long after its client has left that only a repeated invalidation can reveal it.
fn commits_after_window(scenario: &Scenario) -> bool {
    visits(scenario).iter().any(|visit| visit.cost * scenario.query as f64 > (scenario.patience + 5000) as f64)
}

/// Returns whether the writer is cut off for less time after its write than `verify` waits, while all hits are checked.
fn delays_write_briefly(scenario: &Scenario) -> bool {
    let Some(Episode { slot, span, .. }) = scenario.episode(Partition) else { return false };
    scenario.verify == 100
        && slot + 1 == scenario.replicas
        && visits(scenario).iter().any(|visit| visit.is_write() && span.end < visit.at + 3000)
}

/// Returns whether a new process takes over most reads right after a failover, and the others have too few to refill a page soon.
fn deploys_after_failover(scenario: &Scenario) -> bool {
    let (Some(failover), Some(deploy)) = (scenario.episode(RedisFailover), scenario.episode(Deploy)) else {
        return false;
    };
    deploy.slot == 0 && (failover.span.end..failover.span.end + 50).contains(&deploy.span.start) && scenario.load <= 0.3
}
