//! What a seed draws: the service, the settings and the episodes.
//!
//! Each feature has its own random numbers. So leaving one out changes nothing else, which lets a failure shrink.

use std::{
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{
    clock::{Ms, Time},
    feature::{Feature, Feature::*, Features},
    page::Page,
};

/// Clients arrive during this time. Before it, the replicas connect.
pub const TRAFFIC: Range<Ms> = 500..24_000;

/// The time for which a client waits without [`ImpatientClients`].
const PATIENT: Ms = 30_000;

/// The time before a [`RedisFailover`] whose writes are lost.
pub const UNREPLICATED: Ms = 500;

/// The values of one run. Those of a feature that is left out are zero or `None`.
#[derive(Debug)]
pub struct Scenario {
    pub seed: u64,
    pub features: Features,
    pub replicas: usize,
    /// The connections of the database, and the value of `max_executions`.
    pub pool: usize,
    /// The mean time of a query.
    pub query: Ms,
    /// The steady traffic, as a share of the capacity. Outside episodes, the service needs no layer.
    pub load: f64,
    pub page_bytes: usize,
    /// The time for which a client waits for a head, or for the next part of a body.
    pub patience: Ms,
    pub retries: u32,
    pub lag: Ms,
    /// The delay in each direction between a replica and Redis.
    pub redis_delay: Ms,
    pub ttl: Ms,
    pub max_age: Option<Ms>,
    pub stale_while_revalidate: Ms,
    pub stale_if_error: Ms,
    pub near_cache_lag: Ms,
    pub outage_ttl: Ms,
    pub settle: Ms,
    pub wait_timeout: Option<Ms>,
    pub max_spooled: Option<usize>,
    /// The percentage of hits that `verify` checks.
    pub verify: u64,
    /// The page that a job changes, and the time from which reads see that change.
    pub job: Option<(Page, Ms)>,
    pub episodes: Vec<Episode>,
}

/// A fault, or a burst of traffic.
#[derive(Clone, Debug)]
pub struct Episode {
    pub feature: Feature,
    pub span: Range<Ms>,
    /// The replica that it hits, if it hits one.
    pub slot: usize,
    /// For traffic, a multiple of the capacity. For a slowdown, a multiple of the time of a query.
    pub factor: f64,
}

/// Returns the random numbers of a seed for one purpose.
pub fn random(seed: u64, purpose: impl fmt::Debug) -> StdRng {
    let mut hasher = DefaultHasher::new();
    (seed, format!("{purpose:?}")).hash(&mut hasher);
    StdRng::seed_from_u64(hasher.finish())
}

pub fn one_of<T: Copy>(random: &mut StdRng, values: &[T]) -> T {
    *values.choose(random).expect("there is a value")
}

/// Draws the features of a seed. Sparse worlds show a fault that others would hide, and dense ones combine features.
pub fn features_of(seed: u64) -> Features {
    let density = one_of(&mut random(seed, "density"), &[0.6, 1.0, 1.4]);
    let is_drawn = |feature: &Feature| random(seed, ("drawn", feature)).random_bool(feature.chance() * density);
    Features(Feature::ALL.iter().copied().filter(is_drawn).collect())
}

/// Returns the features that have a beginning and an end.
pub fn episodic() -> impl Iterator<Item = Feature> {
    Feature::ALL.iter().copied().filter(|feature| Episode::choices(*feature).is_some())
}

fn draw_job(seed: u64, features: &Features) -> (Page, Ms) {
    let random = &mut random(seed, Job);
    let is_list = random.random_bool(0.5) && features.has(Lists);
    (if is_list { Page::List(0) } else { Page::Article(0) }, random.random_range(2000..14_000))
}

impl Scenario {
    pub fn new(seed: u64, mut features: Features) -> Self {
        let base = &mut random(seed, "service");
        let mut replicas = one_of(base, &[2, 2, 3]) + usize::from(features.has(AdminReplica));
        if features.has(InMemory) {
            replicas = 1;
            features.0.retain(|feature| !feature.needs_a_fleet());
        }

        let (pool, query) = one_of(base, &[(4, 50), (4, 100), (10, 100), (10, 200), (16, 100), (32, 200)]);
        let value = |feature, values: &[Ms]| features.has(feature).then(|| one_of(&mut random(seed, feature), values));

        Self {
            seed,
            replicas,
            pool,
            query,
            load: one_of(base, &[0.3, 0.5, 0.8]),
            page_bytes: one_of(base, &[300, 300, 20_000, 200_000]),
            patience: value(ImpatientClients, &[1000, 2000]).unwrap_or(PATIENT),
            retries: value(Retries, &[1, 2]).unwrap_or(0) as u32,
            lag: value(Lag, &[100, 300, 1000]).unwrap_or(0),
            redis_delay: value(DistantRedis, &[1, 2, 4]).unwrap_or(0),
            ttl: value(Ttl, &[1000, 3000, 60_000]).unwrap_or(0),
            max_age: value(MaxAge, &[1000, 2000, 10_000]),
            stale_while_revalidate: value(StaleWhileRevalidate, &[1000, 30_000]).unwrap_or(0),
            stale_if_error: value(StaleIfError, &[3000, 60_000]).unwrap_or(0),
            near_cache_lag: features.has(NearCache).then(|| value(NearCacheLag, &[10, 20, 100])).flatten().unwrap_or(0),
            outage_ttl: value(OutageCache, &[2000, 60_000]).unwrap_or(0),
            settle: value(Settle, &[500, 2000, 10_000]).unwrap_or(0),
            wait_timeout: value(Shedding, &[5, 10]).or(value(WaitTimeout, &[5, 10])).map(|queries| queries * query),
            max_spooled: value(SmallBudgets, &[0, 1 << 20, 4 << 20]).map(|bytes| bytes as usize),
            verify: value(Verify, &[5, 20, 100]).unwrap_or(0),
            job: features.has(Job).then(|| draw_job(seed, &features)),
            episodes: features.0.iter().filter_map(|feature| Episode::draw(seed, *feature, replicas)).collect(),
            features,
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    pub fn episode(&self, feature: Feature) -> Option<&Episode> {
        self.episodes.iter().find(|episode| episode.feature == feature)
    }

    /// Returns the episode of this feature if it is under way.
    pub fn during(&self, feature: Feature, now: Ms) -> Option<&Episode> {
        self.episode(feature).filter(|episode| episode.span.contains(&now))
    }

    /// Returns whether a read of a page at this time sees a change by the job.
    pub fn shows_job(&self, page: Page, read_at: Ms) -> bool {
        self.job.is_some_and(|(changed, at)| changed == page && at <= read_at)
    }

    /// Returns the queries per second that the database can answer.
    pub fn capacity(&self) -> f64 {
        self.pool as f64 * 1000.0 / self.query as f64
    }

    /// Returns how long a cached response is fresh.
    pub fn lifetime(&self) -> Ms {
        self.max_age.unwrap_or(self.ttl)
    }
}

impl Episode {
    /// Returns the possible lengths and factors, or `None` for a feature that lasts for the whole run.
    fn choices(feature: Feature) -> Option<(&'static [Ms], &'static [f64])> {
        Some(match feature {
            Crowd => (&[2000, 6000], &[2.0, 4.0]),
            Crawler => (&[6000, 8000], &[1.0, 2.0, 3.0]),
            Slowdown => (&[2000, 4000], &[5.0, 8.0, 15.0]),
            Burst => (&[500, 1000], &[1.3, 1.6, 1.9]),
            SlowReaders | HungExecution => (&[6000, 8000], &[1.0]),
            DatabaseErrors | RedisDown | RedisRestart | RedisHangs | RedisFull | Partition | Deploy | Freeze | Kill => {
                (&[1000, 3000, 7000], &[1.0])
            }
            Import | StalledBody | BrokenBody | RedisFlush | RedisFailover | ConnectionReset => (&[1], &[1.0]),
            _ => return None,
        })
    }

    /// Returns whether no episode of its feature is longer or stronger.
    pub fn is_worst(&self) -> bool {
        Self::choices(self.feature).is_some_and(|(lengths, factors)| {
            lengths.iter().all(|length| self.span.start + length <= self.span.end)
                && factors.iter().all(|factor| *factor <= self.factor)
        })
    }

    fn draw(seed: u64, feature: Feature, replicas: usize) -> Option<Self> {
        let (lengths, factors) = Self::choices(feature)?;
        let random = &mut random(seed, feature);
        let start = random.random_range(3000..7000);
        let span = start..start + one_of(random, lengths);
        Some(Self { feature, span, slot: random.random_range(0..replicas), factor: one_of(random, factors) })
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { replicas, pool, query, page_bytes, patience, retries, .. } = self;
        let capacity = self.capacity();
        writeln!(
            f,
            "{replicas} replicas; a database with {pool} connections and {query} ms per query ({capacity:.0}/s)"
        )?;
        let rate = self.load * capacity;
        write!(f, "{rate:.0} requests/s for pages of {page_bytes} bytes; clients wait {}", Time(*patience))?;
        if *retries > 0 {
            write!(f, ", and retry up to {retries} times")?;
        }

        let times = [
            ("ttl", self.ttl),
            ("max-age", self.max_age.unwrap_or(0)),
            ("stale_while_revalidate", self.stale_while_revalidate),
            ("stale_if_error", self.stale_if_error),
            ("near_cache_lag", self.near_cache_lag),
            ("outage_cache", self.outage_ttl),
            ("settle", self.settle),
            ("wait_timeout", self.wait_timeout.unwrap_or(0)),
            ("lag", self.lag),
            ("round trip to Redis", 2 * self.redis_delay),
        ];
        let mut values: Vec<_> =
            times.iter().filter(|(_, time)| *time > 0).map(|(name, time)| format!("{name} {}", Time(*time))).collect();
        values.extend(self.has(MaxExecutions).then(|| format!("max_executions {pool}")));
        values.extend(self.max_spooled.map(|bytes| format!("max_spooled {bytes}")));
        values.extend(self.has(Verify).then(|| format!("verify {} %", self.verify)));
        if !values.is_empty() {
            write!(f, "\n{}", values.join(", "))?;
        }
        Ok(())
    }
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { feature, span, slot, factor } = self;
        write!(f, "{feature:?}")?;
        match feature {
            Crowd | Crawler | Burst => write!(f, " at {factor} times the capacity")?,
            Slowdown => write!(f, " by {factor} times")?,
            Partition | Deploy | Freeze | Kill => write!(f, " of replica {slot}")?,
            _ => {}
        }
        if span.end > span.start + 1 { write!(f, " until {}", Time(span.end)) } else { Ok(()) }
    }
}
