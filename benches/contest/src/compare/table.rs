//! The table of a comparison, in Markdown.

use std::fmt::Write;

use super::{Cost, Load, entrant::Entrant};
use crate::{cpu::Cpu, rounds::Spread};

const COLUMNS: &str = "writes | service, relative | with PostgreSQL, relative | µs per request: service | \
                       Redis in that | PostgreSQL | generator | older than the database | failed";

/// The first entrant is the reference, and the costs of each are in the order of the rounds.
pub fn render(load: &Load, rounds: u16, results: &[(&Entrant, Vec<Cost>)]) -> String {
    let mut table = format!(
        "### CPU time at {} requests/s: median (range) of {rounds} rounds of {} s\n\n| contender | {COLUMNS} |\n|---|{}\n",
        load.rate,
        load.length.as_secs(),
        "--:|".repeat(COLUMNS.split('|').count()),
    );
    for &mix in &load.mixes {
        let reference: Vec<_> = results[0].1.iter().filter(|cost| cost.mix == mix).collect();
        for (entrant, costs) in results {
            let costs: Vec<_> = costs.iter().filter(|cost| cost.mix == mix).collect();
            writeln!(table, "| {entrant} | {} % | {} |", mix.percent(), cells(&costs, &reference)).unwrap();
        }
    }
    table
}

fn cells(costs: &[&Cost], reference: &[&Cost]) -> String {
    // The generator does the same work in each step, so its CPU time shows how fast the machine was during that step.
    let relative = |part: fn(Cpu) -> f64| -> Spread {
        let corrected = |cost: &Cost| part(cost.cpu) / cost.cpu.generator;
        costs.iter().zip(reference).map(|(cost, reference)| corrected(cost) / corrected(reference)).collect()
    };
    let absolute = |part: fn(&Cost) -> f64| -> Spread { costs.iter().copied().map(part).collect() };
    let total = |count: fn(&Cost) -> usize| -> usize { costs.iter().copied().map(count).sum() };

    format!(
        "{:.2} | {:.2} | {:.0} | {:.0} | {:.0} | {:.0} | {} | {}",
        relative(|cpu| cpu.service),
        relative(|cpu| cpu.service + cpu.postgres),
        absolute(|cost| cost.cpu.service).median,
        absolute(|cost| cost.redis).median,
        absolute(|cost| cost.cpu.postgres).median,
        absolute(|cost| cost.cpu.generator),
        total(|cost| cost.outdated),
        total(|cost| cost.failed),
    )
}
