//! The tables, in Markdown. `docs/images/contest` draws the first one.

use std::{fmt, num::NonZeroUsize, thread, time::Duration};

use crate::{
    contender::Contender,
    database::LAG,
    load::TIMEOUT,
    scenarios::{AFTER_FLUSH, CRAWL, Crawl, Flush, GOODPUT, OUTAGE, Step},
    tally::Outcome,
    workload::Mix,
};

/// The columns with which each table ends.
const COMMON: &str = "old pages | older than the database | cores: generator | PostgreSQL | service";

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
    pub fn new(step: Duration, peak: u32, uses_standby: bool) -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let source = if uses_standby { format!("a standby that lags by {LAG:?}") } else { "the primary".into() };
        Self {
            setup: format!(
                "Two replicas read from {source}, on {cores} cores in all. Clients leave after {} s.",
                TIMEOUT.as_secs()
            ),
            rising_load: Table::new(
                format!("Rising load: the highest rate at which 99 % arrive in time, in steps of {} s", step.as_secs()),
                "lines | writes | requests/s | older than the database, in all steps",
            ),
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

    fn push(&mut self, contender: Contender, cells: &str, Step { tally, cpu, .. }: &Step) {
        self.rows.push(format!(
            "| {} | {cells} | {} ({:.2} %) | {} | {:.2} | {:.2} | {:.2} |",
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
