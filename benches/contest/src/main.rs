//! Runs the blog on a real PostgreSQL behind each cache, and prints how many clients it serves and how many pages are old. See README.md.

mod browser;
mod caches;
mod commands;
mod compare;
mod contender;
mod cpu;
mod database;
mod fleet;
mod load;
mod lone;
mod oracle;
mod overrides;
mod redis_process;
mod replica;
mod report;
mod rounds;
mod scenarios;
mod standby;
mod tally;
mod verify;
mod workload;

use std::{process::ExitCode, time::Duration};

use clap::{CommandFactory, Parser, Subcommand, ValueEnum, error::ErrorKind};
use tokio::{runtime, signal::ctrl_c, time::Instant};

use crate::{
    compare::Load,
    contender::Contender,
    database::{Databases, Schema},
    fleet::{Fleet, Setup},
    overrides::Overrides,
    report::Report,
    scenarios::Part,
    verify::Rounds,
};

/// Compares caches in front of a real database. Progress goes to stderr, and the tables to stdout.
#[derive(Parser)]
struct Flags {
    /// Give the database the indexes that its queries need, and search a higher range of rates.
    #[arg(long)]
    indexed: bool,
    /// Run only these parts.
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    parts: Vec<Part>,
    /// Run only these contenders, each in all selected parts.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    contenders: Vec<Contender>,
    /// The length of each step of the rising load, and of `compare`.
    #[arg(long, value_name = "SECONDS", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..))]
    step: u64,
    /// Instead of searching for the highest rate, try only this one.
    #[arg(long, value_name = "REQUESTS/S", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// The rate of visitors during the crawler, the flush and the outage; 1500 with `--indexed`.
    #[arg(default_value_if("indexed", "true", "1500"))]
    #[arg(long, value_name = "REQUESTS/S", default_value_t = 400, value_parser = clap::value_parser!(u32).range(2..))]
    peak: u32,
    /// Send all reads to the primary, so that only a cache can make a page old.
    #[arg(long)]
    no_standby: bool,
    /// The share of hits that this crate's contenders check. Default: none, or 0.01 for the command `verify`.
    #[arg(long, value_name = "SHARE", value_parser = verify::parse_share)]
    verify: Option<f64>,
    /// The limit of this crate's contenders, or 0 for none. Default: twice the cores.
    #[arg(long, value_name = "PERMITS")]
    max_executions: Option<usize>,
    /// Let each handler wait before its query, as if it called another service.
    #[arg(long, value_name = "MILLISECONDS")]
    wait: Option<u64>,
    /// Let the clients send the 14 headers of a navigation in Chrome.
    #[arg(long)]
    browser: bool,
    /// Give this crate's contenders `public(true)`, except for `defaults`.
    #[arg(long)]
    public: bool,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// Instead of the contest, measure how soon the log names a target that a rule lacks.
    Verify(Rounds),
    /// Instead of the contest, compare the CPU time of contenders at `--rate`, or else at `--peak`.
    Compare(compare::Flags),
    /// `benches/contest/lone` builds its arguments.
    #[command(hide = true)]
    Lone(lone::Flags),
    #[command(hide = true)]
    Replica(replica::Flags),
}

impl Flags {
    fn schema(&self) -> Schema {
        if self.indexed { Schema::Indexed } else { Schema::Plain }
    }

    fn setup(&self) -> Setup {
        let Self { verify, max_executions, wait, public, .. } = *self;
        let overrides = Overrides { verify, without: None, max_executions, wait, public };
        Setup { uses_standby: !self.no_standby, has_browsers: self.browser, overrides, program: None }
    }

    /// Returns the load of `compare`, or exits if a flag does not apply to that command.
    fn steady_load(&self) -> Load {
        let refuse = |message: &str| -> ! { Self::command().error(ErrorKind::ArgumentConflict, message).exit() };
        if !self.contenders.is_empty() {
            refuse("name the contenders after `compare`, instead of in `--contenders`");
        }
        if self.parts.iter().any(|part| part.mix().is_none()) {
            refuse("`compare` has only the parts few-writes and many-writes");
        }

        let parts = Part::value_variants().iter().filter(|part| self.parts.is_empty() || self.parts.contains(part));
        let mixes = parts.filter_map(|part| part.mix()).collect();
        Load { mixes, rate: self.rate.unwrap_or(self.peak), length: Duration::from_secs(self.step) }
    }

    fn selects(&self, contender: Contender, part: Part) -> bool {
        let takes_part =
            if self.contenders.is_empty() { part.includes(contender) } else { self.contenders.contains(&contender) };
        takes_part && (self.parts.is_empty() || self.parts.contains(&part))
    }
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    if let Some(Role::Replica(flags)) = flags.role {
        runtime::Runtime::new().unwrap().block_on(replica::serve(flags));
        return ExitCode::SUCCESS;
    }

    let tables = async {
        match &flags.role {
            Some(Role::Verify(rounds)) => verify::measure(rounds, flags.schema(), &flags.setup(), flags.peak).await,
            Some(Role::Compare(entrants)) => {
                compare::measure(entrants, flags.schema(), &flags.setup(), &flags.steady_load()).await
            }
            Some(Role::Lone(builds)) => lone::measure(builds).await,
            _ => measure(&flags).await.to_string(),
        }
    };

    // One thread, so that the load generator can never take more than one core.
    runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        tokio::select! {
            tables = tables => print!("{tables}"),
            // Dropping the measurement stops its servers and removes their files.
            _ = ctrl_c() => return ExitCode::FAILURE,
        }
        ExitCode::SUCCESS
    })
}

async fn measure(flags: &Flags) -> Report {
    let start = Instant::now();
    let step = Duration::from_secs(flags.step);
    let databases = Databases::start(flags.schema()).await;
    let setup = flags.setup();
    let mut report = Report::new(flags.schema(), flags.rate, step, flags.peak, &setup);

    for &contender in Contender::value_variants() {
        let parts: Vec<_> = Part::value_variants().iter().filter(|part| flags.selects(contender, **part)).collect();
        if parts.is_empty() {
            continue;
        }

        eprintln!("{} (after {} s)", contender.name(), start.elapsed().as_secs());
        databases.reset().await;
        let mut fleet = Fleet::start(contender, &databases, &setup).await;
        for part in parts {
            fleet.warm_up().await;
            match part {
                Part::FewWrites | Part::ManyWrites => {
                    let mix = part.mix().expect("both parts have a mix");
                    report.rising_load(
                        contender,
                        mix,
                        &scenarios::rising_load(&fleet, flags.schema(), mix, step, flags.rate).await,
                    );
                }
                Part::Crawler => report.crawler(contender, &scenarios::crawler(&fleet, flags.peak).await),
                Part::Flush => report.flush(contender, &scenarios::flush(&fleet, flags.peak).await),
                Part::Outage => report.outage(contender, &scenarios::outage(&mut fleet, flags.peak).await),
            }
        }
    }
    eprintln!("done after {} s", start.elapsed().as_secs());
    report
}
