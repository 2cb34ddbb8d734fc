//! The table of the lone operations, in Markdown.

use std::fmt::Write;

use super::{Operation, PAGES, Pair, service::Usage};
use crate::rounds::Spread;

pub fn render(commit: &str, rounds: u16, results: &[(Operation, Vec<Pair>)]) -> String {
    let mut table = format!(
        "### CPU time of a lone operation beside {commit}: median (range) of {rounds} rounds of {PAGES} pages\n\n\
         | operation | service, relative | µs | µs in {commit} | Redis, relative | µs | µs in {commit} |\n\
         |---|--:|--:|--:|--:|--:|--:|\n"
    );
    for (operation, pairs) in results {
        let service = cells(pairs, |usage| usage.service);
        let redis = cells(pairs, |usage| usage.redis);
        writeln!(table, "| {} | {service} | {redis} |", operation.name).unwrap();
    }
    table
}

fn cells(pairs: &[Pair], part: fn(Usage) -> f64) -> String {
    let relative: Spread = pairs.iter().map(|&[current, baseline]| part(current) / part(baseline)).collect();
    let [current, baseline] = [0, 1].map(|index| pairs.iter().map(|pair| part(pair[index])).collect::<Spread>().median);
    format!("{relative:.2} | {current:.1} | {baseline:.1}")
}
