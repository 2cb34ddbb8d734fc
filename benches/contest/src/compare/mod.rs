//! Runs contenders under the same steady load in rotating order, and compares their CPU time with that of the first.

mod entrant;
mod table;

use std::{iter, time::Duration};

use self::entrant::Entrant;
use crate::{
    cpu::{Cpu, Meter, seconds_of},
    database::{Databases, Schema},
    fleet::{Fleet, Setup},
    redis_process, report,
    rounds::{Repeats, rotation},
    tally::Outcome,
    workload::{self, Mix},
};

/// The load before each step. It opens the connections and the settle windows, and schedules the peers' second purges.
const LEAD: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    repeats: Repeats,
    /// The contender to which the ratios refer.
    reference: Entrant,
    /// The other contenders. With `NAME@PROGRAM`, here or as the reference, another build of the contest runs the replicas.
    #[arg(value_name = "CONTENDER", required = true)]
    others: Vec<Entrant>,
}

pub struct Load {
    pub mixes: Vec<Mix>,
    pub rate: u32,
    pub length: Duration,
}

/// The result of one step.
struct Cost {
    mix: Mix,
    /// In microseconds per request.
    cpu: Cpu,
    /// The part of `cpu.service` that Redis has used.
    redis: f64,
    outdated: usize,
    failed: usize,
}

/// Runs the rounds, and returns their table in Markdown.
pub async fn measure(flags: &Flags, schema: Schema, setup: &Setup, load: &Load) -> String {
    let entrants: Vec<_> = iter::once(&flags.reference).chain(&flags.others).collect();
    let mut results: Vec<_> = entrants.into_iter().map(|entrant| (entrant, Vec::new())).collect();
    let databases = Databases::start(schema).await;
    let rounds = flags.repeats.rounds;

    for round in 0..rounds {
        for index in rotation(results.len(), round.into()) {
            let (entrant, costs) = &mut results[index];
            eprintln!("round {} of {rounds}: {entrant}", round + 1);
            databases.reset().await;
            let setup = Setup { program: entrant.program.clone(), ..setup.clone() };
            let fleet = Fleet::start(entrant.contender, &databases, &setup).await;
            fleet.warm_up().await;
            for &mix in &load.mixes {
                costs.push(step(&fleet, mix, load).await);
            }
        }
    }
    format!("{}\n\n{}", report::describe(schema, setup), table::render(load, rounds, &results))
}

/// Unlike the steps of the scenarios, it counts no commands, because the counter's subscriptions cost Redis CPU time.
async fn step(fleet: &Fleet, mix: Mix, load: &Load) -> Cost {
    let arrivals = workload::visitors(mix, load.rate, load.length);
    let millions = arrivals.len() as f64 / 1e6;
    let redis = redis_process::id(&fleet.redis).await;
    let redis_seconds = || seconds_of(redis).expect("Redis is running");
    fleet.await_idle().await;
    fleet.clients.offer(workload::visitors(mix, load.rate, LEAD), usize::MAX).await;

    let meter = Meter::start();
    let redis_before = redis_seconds();
    let tally = fleet.clients.offer(arrivals, usize::MAX).await;
    let redis = (redis_seconds() - redis_before) / millions;
    let cpu = meter.seconds().divided_by(millions);

    let failed = tally.count(Outcome::Failed);
    eprintln!(
        "  {} % writes, µs per request: service {:.1}, PostgreSQL {:.1}, generator {:.1}; {failed} failed",
        mix.percent(),
        cpu.service,
        cpu.postgres,
        cpu.generator,
    );
    Cost { mix, cpu, redis, outdated: tally.count(Outcome::OlderThanDatabase), failed }
}
