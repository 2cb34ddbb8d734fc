//! The loads, and what happens during them.

use std::time::Duration;

use clap::ValueEnum;
use tokio::time::sleep;

use crate::{
    commands::{Commands, Counter},
    contender::Contender,
    cpu::{Cpu, Meter},
    database::Schema,
    fleet::Fleet,
    load::Clients,
    tally::{Outcome, Tally},
    workload::{self, FEW_WRITES, MANY_WRITES, Mix},
};

/// The search halves a range of requests per second [`PROBES`] times, on a logarithmic scale. That leaves steps of 14 % and of 9 %.
const RATES: (f64, f64) = (50.0, 3200.0);
const INDEXED_RATES: (f64, f64) = (800.0, 12_800.0);
const PROBES: usize = 5;

/// The seconds of normal load before the flush and the outage.
const LEAD: u64 = 2;

/// The seconds for which each event is observed.
pub const CRAWL: u64 = 10;
pub const AFTER_FLUSH: u64 = 15;
pub const OUTAGE: u64 = 30;

/// The seconds after the flush whose goodput counts.
pub const GOODPUT: u64 = 10;

/// The service is normal again once 99 % are in time in each remaining second, if there are this many.
const NORMAL: u64 = 3;

/// They run in this order. The outage is last, because Redis stays down.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Part {
    /// Rising load with 0.5 % writes.
    FewWrites,
    /// Rising load with 5 % writes.
    ManyWrites,
    Crawler,
    Flush,
    Outage,
}

impl Part {
    /// Returns the mix of a rising or steady load, or `None` for the other parts.
    pub fn mix(self) -> Option<Mix> {
        match self {
            Self::FewWrites => Some(FEW_WRITES),
            Self::ManyWrites => Some(MANY_WRITES),
            Self::Crawler | Self::Flush | Self::Outage => None,
        }
    }

    /// Returns whether a complete run includes the contender in this part, which keeps it to about 20 minutes.
    pub fn includes(self, contender: Contender) -> bool {
        match contender {
            Contender::NoCache
            | Contender::Defaults
            | Contender::Ttl
            | Contender::Everything
            | Contender::RulesNear => {
                matches!(self, Self::FewWrites | Self::ManyWrites)
            }
            // Its tiers share pages between the replicas, but store nothing while Redis is down. Each part gets the better backend.
            Contender::TowerHttpCache => self != Self::Outage,
            Contender::TowerHttpCacheMemory => self == Self::Outage,
            Contender::Rules | Contender::Tags | Contender::Hitbox | Contender::Varnish => true,
        }
    }
}

pub struct Step {
    pub rate: u32,
    pub tally: Tally,
    pub cpu: Cpu,
    /// Per request. `None` if Redis is down.
    pub commands: Option<Commands>,
}

pub struct Crawl {
    pub visitors: Step,
    pub crawler: Tally,
}

pub struct Flush {
    pub after: Step,
    pub goodput: f64,
    pub seconds_until_normal: Option<u64>,
}

/// Searches for the highest rate at which 99 % arrive in time, unless `only` names one. Returns all steps.
pub async fn rising_load(fleet: &Fleet, schema: Schema, mix: Mix, length: Duration, only: Option<u32>) -> Vec<Step> {
    let (mut low, mut high) = if schema == Schema::Indexed { INDEXED_RATES } else { RATES };
    let mut steps = Vec::new();
    for _ in 0..only.map_or(PROBES, |_| 1) {
        fleet.await_idle().await;
        let rate = only.unwrap_or((low * high).sqrt().round() as u32);
        // The search needs only a verdict, but the share of successes at a chosen rate needs the whole step.
        let max_failures = if only.is_some() { usize::MAX } else { rate as usize * length.as_secs() as usize / 100 };
        let step = visit(&fleet.clients, &fleet.redis.url(), mix, rate, length, max_failures).await;

        *(if step.tally.is_normal() { &mut low } else { &mut high }) = f64::from(rate);
        steps.push(step);
    }
    steps
}

/// A crawler asks for uncached pages, at half the rate of the visitors.
pub async fn crawler(fleet: &Fleet, peak: u32) -> Crawl {
    let requests = workload::crawler(peak / 2, Duration::from_secs(CRAWL));
    let (visitors, crawler) = tokio::join!(at_peak(fleet, peak, CRAWL), fleet.clients.offer(requests, usize::MAX));
    Crawl { visitors, crawler }
}

pub async fn flush(fleet: &Fleet, peak: u32) -> Flush {
    let flush = async {
        sleep(Duration::from_secs(LEAD)).await;
        fleet.flush().await;
    };
    let (step, ()) = tokio::join!(at_peak(fleet, peak, LEAD + AFTER_FLUSH), flush);

    let during = |second, length| step.tally.during(LEAD + second..LEAD + second + length);
    let is_normal_from = |start: &u64| (*start..AFTER_FLUSH).all(|second| during(second, 1).is_normal());
    Flush {
        goodput: during(0, GOODPUT).successes() as f64 / GOODPUT as f64,
        seconds_until_normal: (0..=AFTER_FLUSH - NORMAL).find(is_normal_from),
        after: Step { tally: during(0, AFTER_FLUSH), ..step },
    }
}

/// Kills Redis, and returns the requests since then.
pub async fn outage(fleet: &mut Fleet, peak: u32) -> Step {
    let Fleet { clients, redis, .. } = fleet;
    let url = redis.url();
    let load = visit(clients, &url, FEW_WRITES, peak, Duration::from_secs(LEAD + OUTAGE), usize::MAX);
    let kill = async {
        sleep(Duration::from_secs(LEAD)).await;
        redis.kill();
    };
    let (step, ()) = tokio::join!(load, kill);
    Step { tally: step.tally.during(LEAD..LEAD + OUTAGE), ..step }
}

pub async fn at_peak(fleet: &Fleet, peak: u32, seconds: u64) -> Step {
    visit(&fleet.clients, &fleet.redis.url(), FEW_WRITES, peak, Duration::from_secs(seconds), usize::MAX).await
}

async fn visit(clients: &Clients, redis: &str, mix: Mix, rate: u32, length: Duration, max_failures: usize) -> Step {
    let arrivals = workload::visitors(mix, rate, length);
    let counter = Counter::start(redis).await;
    let meter = Meter::start();
    let tally = clients.offer(arrivals, max_failures).await;
    let cpu = meter.cores();
    let commands = async { counter?.per_request(tally.0.len()).await }.await;

    eprintln!(
        "  {rate:>4}/s with {} % writes: {:.1} % of {} in time, {} failed, {} old, {} older than the database; \
         cores: generator {:.2}, PostgreSQL {:.2}, service {:.2}",
        mix.percent(),
        tally.success_percent(),
        tally.0.len(),
        tally.count(Outcome::Failed),
        tally.old_pages(),
        tally.count(Outcome::OlderThanDatabase),
        cpu.generator,
        cpu.postgres,
        cpu.service,
    );
    Step { rate, tally, cpu, commands }
}
