//! Removes one target at a time from the blog's rules, and measures how soon `verify` names its route in the log.

use std::{fmt::Write, time::Duration};

use tokio::time::{Instant, sleep};

use crate::{
    contender::Contender,
    database::{Databases, Schema},
    fleet::{Fleet, Setup},
    scenarios,
};

/// The targets of the blog's rules that visitors read.
const TARGETS: [&str; 4] = ["/articles", "/search", "/articles/{slug}", "/articles/{slug}/comments"];

const DEFAULT_SHARE: f64 = 0.01;

/// The seconds within which the log should name an outdated route.
const DEADLINE: u64 = 60;

#[derive(clap::Args)]
pub struct Rounds {
    /// The targets to remove, one per round. Repeat a target to measure it several times.
    #[arg(long, value_name = "ROUTE,...", value_delimiter = ',', value_parser = TARGETS, default_values = TARGETS)]
    without: Vec<String>,
    /// The length of the last round, which has the right rules. 0 skips it.
    #[arg(long, default_value_t = 10)]
    minutes: u32,
}

pub fn parse_share(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|share| (0.0..=1.0).contains(share)).ok_or("use a share from 0 to 1, such as 0.1")
}

/// Runs the rounds, and returns their table in Markdown.
pub async fn measure(rounds: &Rounds, schema: Schema, setup: &Setup, peak: u32) -> String {
    let share = setup.overrides.verify.unwrap_or(DEFAULT_SHARE);
    let databases = Databases::start(schema).await;
    let start = async |without| {
        databases.reset().await;
        let mut setup = setup.clone();
        setup.overrides.verify = Some(share);
        setup.overrides.without = without;
        let fleet = Fleet::start(Contender::Rules, &databases, &setup).await;
        fleet.warm_up().await;
        fleet
    };

    let mut table = format!("### verify({share}) at {peak} requests/s\n\n| round | first finding |\n|---|---|\n");
    let mut round = async |name: &str, fleet: &Fleet, seconds| {
        eprintln!("{name}");
        writeln!(table, "| {name} | {} |", load_until_finding(fleet, peak, seconds).await).unwrap();
    };

    for target in &rounds.without {
        round(&format!("without `{target}`"), &start(Some(target.clone())).await, DEADLINE).await;
    }
    if rounds.minutes > 0 {
        let fleet = start(None).await;
        round("the right rules", &fleet, 60 * u64::from(rounds.minutes)).await;

        // A quiet log proves nothing if these replicas have stopped checking.
        databases.reset().await;
        round("then a job undoes all writes", &fleet, DEADLINE).await;
    }
    table
}

async fn load_until_finding(fleet: &Fleet, peak: u32, seconds: u64) -> String {
    let start = Instant::now();
    tokio::select! {
        line = first_finding(fleet) => {
            let elapsed = start.elapsed().as_secs_f64();
            eprintln!("  after {elapsed:.0} s: {line}");
            // The first quoted name is the layer, and the second is the route.
            let route = line.split('"').nth(3).expect("a finding names its route");
            format!("`{route}` after {elapsed:.0} s")
        }
        step = scenarios::at_peak(fleet, peak, seconds) => {
            let tally = step.tally;
            format!("none in {seconds} s, with {} old pages; {:.1} % succeed", tally.old_pages(), tally.success_percent())
        }
    }
}

async fn first_finding(fleet: &Fleet) -> String {
    loop {
        if let Some(line) = fleet.warnings().lines().find(|line| line.contains("verify in the layer")) {
            return line.into();
        }
        sleep(Duration::from_millis(100)).await;
    }
}
