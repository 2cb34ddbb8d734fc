//! The tables, in Markdown. `docs/images/contest` draws the steady load.

use std::{fmt, num::NonZeroUsize, thread, time::Duration};

use crate::{
    contender::Contender,
    database::{LAG, Schema},
    fleet::Setup,
    load::TIMEOUT,
    scenarios::{AFTER_FLUSH, CRAWL, Crawl, Flush, GOODPUT, OUTAGE, Step},
    tally::{Outcome, Tally},
    workload::Mix,
};

/// The columns with which each table ends.
const COMMON: &str = "old pages | older than the database | cores: generator | PostgreSQL | service | p50, ms | p99, ms | \
                      writes: p50, ms | writes: p99, ms | commands per request | with those in scripts";

pub struct Report {
    setup: String,
    rising_load: Table,
    flush: Table,
    outage: Table,
    crawler: Table,
}

struct Table {
    title: String,
    columns: String,
    rows: Vec<String>,
}

impl Report {
    pub fn new(schema: Schema, rate: Option<u32>, step: Duration, peak: u32, setup: &Setup) -> Self {
        let seconds = step.as_secs();
        let load = match rate {
            Some(rate) => format!("Steady load: {rate} requests/s for {seconds} s"),
            None => format!("Rising load: the highest rate at which 99 % arrive in time, in steps of {seconds} s"),
        };
        Self {
            setup: describe(schema, setup),
            rising_load: Table::new(load, "lines | writes | requests/s | older than the database, in all steps"),
            flush: Table::new(
                format!("The cache is flushed at {peak} requests/s"),
                &format!("answers/s in the next {GOODPUT} s | normal after"),
            ),
            outage: Table::new(format!("Redis is down for {OUTAGE} s at {peak} requests/s"), "succeed"),
            crawler: Table::new(
                format!("A crawler adds {} requests/s to {peak} for {CRAWL} s", peak / 2),
                "visitors succeed | crawler succeeds",
            ),
        }
    }

    pub fn rising_load(&mut self, contender: Contender, mix: Mix, steps: &[Step]) {
        let highest = steps.iter().filter(|step| step.tally.is_normal()).max_by_key(|step| step.rate);
        let (bound, step) = match highest {
            Some(step) if steps.iter().all(|step| step.tally.is_normal()) => ("≥ ", step),
            Some(step) => ("", step),
            None => ("< ", steps.last().expect("there is a step")),
        };
        let older: usize = steps.iter().map(|step| step.tally.count(Outcome::OlderThanDatabase)).sum();
        let cells = format!("{} | {} % | {bound}{} | {older}", contender.lines(), mix.percent(), step.rate);
        self.rising_load.push(contender, &cells, step);
    }

    pub fn flush(&mut self, contender: Contender, flush: &Flush) {
        let normal = match flush.seconds_until_normal {
            Some(seconds) => format!("{seconds} s"),
            None => format!("not within {AFTER_FLUSH} s"),
        };
        self.flush.push(contender, &format!("{:.0} | {normal}", flush.goodput), &flush.after);
    }

    pub fn outage(&mut self, contender: Contender, step: &Step) {
        self.outage.push(contender, &format!("{:.1} %", step.tally.success_percent()), step);
    }

    pub fn crawler(&mut self, contender: Contender, Crawl { visitors, crawler }: &Crawl) {
        let cells = format!("{:.1} % | {:.1} %", visitors.tally.success_percent(), crawler.success_percent());
        self.crawler.push(contender, &cells, visitors);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}", self.setup)?;
        for Table { title, columns, rows } in [&self.rising_load, &self.flush, &self.outage, &self.crawler] {
            if !rows.is_empty() {
                let alignment = "--:|".repeat(columns.split('|').count());
                writeln!(
                    formatter,
                    "\n### {title}\n\n| contender | {columns} |\n|---|{alignment}\n{}",
                    rows.join("\n")
                )?;
            }
        }
        Ok(())
    }
}

impl Table {
    fn new(title: String, columns: &str) -> Self {
        Self { title, columns: format!("{columns} | {COMMON}"), rows: Vec::new() }
    }

    fn push(&mut self, contender: Contender, cells: &str, Step { tally, cpu, commands, .. }: &Step) {
        let [all, writes] = [tally, &tally.writes()].map(latencies);
        let commands = commands.map_or("– | –".into(), |mean| format!("{:.2} | {:.1}", mean.sent, mean.executed));
        self.rows.push(format!(
            "| {} | {cells} | {} ({:.2} %) | {} | {:.3} | {:.3} | {:.3} | {all} | {writes} | {commands} |",
            contender.name(),
            tally.old_pages(),
            tally.old_percent(),
            tally.count(Outcome::OlderThanDatabase),
            cpu.generator,
            cpu.postgres,
            cpu.service,
        ));
    }
}

/// Returns the line above the tables.
pub fn describe(schema: Schema, setup: &Setup) -> String {
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let source = if setup.uses_standby { format!("a standby that lags by {LAG:?}") } else { "the primary".into() };
    let indexes = if schema == Schema::Indexed { "has" } else { "lacks" };
    let browsers = if setup.has_browsers { " They send a browser's headers." } else { "" };
    let public = if setup.overrides.public { " This crate has `public(true)`, except in `defaults`." } else { "" };
    format!(
        "Two replicas read from {source}, on {cores} cores in all. The database {indexes} its indexes. \
         Clients leave after {} s.{browsers}{public}",
        TIMEOUT.as_secs()
    )
}

/// Returns the cells for p50 and p99.
fn latencies(tally: &Tally) -> String {
    let cell =
        |percent| tally.latency(percent).map_or("–".into(), |time| format!("{:.1}", 1000.0 * time.as_secs_f64()));
    [50, 99].map(cell).join(" | ")
}
