//! Chooses the seeds, runs them on all cores, and checks the simulation itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Display,
    num::NonZero,
    str::FromStr,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use crate::{
    coverage,
    feature::{Feature, Feature::*, Features},
    known, mutants,
    oracle::Excuse,
    repository,
    scenario::features_of,
    trial::Trial,
    usual,
    verdict::Verdict,
};

type Scenarios = Box<dyn Iterator<Item = (u64, Features)> + Send>;

/// Runs what the environment asks for, and returns whether all has passed.
pub fn run() -> bool {
    let chosen = chosen();
    let is_usual = chosen.is_none();
    let passes = |check: Result<(), String>| check.map_err(|problem| println!("FAILED: {problem}")).is_ok();
    let mut results = Vec::new();
    if is_usual {
        results.extend([excuses_are_documented(), mutants::match_sources()].map(passes));
    }

    let scenarios = chosen.unwrap_or_else(|| Box::new(usual::scenarios().into_iter()));
    let verdicts = on_all_cores(scenarios, judge);

    // Shrinking takes many trials, so it is limited to a seed that was asked for, or to the first new violation.
    if let [verdict] = &verdicts[..] {
        verdict.explain(verdict.trial.violations.keys());
    } else if let Some(verdict) = verdicts.iter().find(|verdict| !verdict.new.is_empty()) {
        verdict.explain(verdict.new.first());
    }
    summarize(&verdicts);

    results.extend(verdicts.iter().map(|verdict| !verdict.has_failed()));
    if is_usual {
        results.extend([seeds_reach_all(&verdicts), seeds_repeat()].map(passes));
    }

    let passed = results.iter().filter(|has_passed| **has_passed).count();
    println!("world: {passed} passed, {} failed", results.len() - passed);
    passed == results.len()
}

fn chosen() -> Option<Scenarios> {
    let features = variable::<Features>("SIM_FEATURES");
    let scenario = move |seed| (seed, features.clone().unwrap_or_else(|| features_of(seed)));
    if let Some(seed) = variable("SIM_SEED") {
        Some(Box::new([scenario(seed)].into_iter()))
    } else if let Some(seconds) = variable("SIM_SECONDS") {
        let end = Instant::now() + Duration::from_secs(seconds);
        Some(Box::new((rand::random::<u32>().into()..).take_while(move |_| Instant::now() < end).map(scenario)))
    } else {
        let count = variable("SIM_SEEDS").or(env::var_os("SIM_FEATURES").map(|_| usual::SEEDS))?;
        Some(Box::new((0..count).map(scenario)))
    }
}

fn variable<T: FromStr<Err: Display>>(name: &str) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| {
        eprintln!("cannot use {name}={text}: {error}");
        std::process::exit(2)
    }))
}

/// Returns the results in the order of their tasks.
pub fn on_all_cores<T, R: Send>(tasks: impl Iterator<Item = T> + Send, run: impl Fn(T) -> R + Sync) -> Vec<R> {
    let tasks = Mutex::new(tasks.enumerate());
    let results = Mutex::new(BTreeMap::new());

    let next = || tasks.lock().unwrap().next();
    let work = || {
        while let Some((place, task)) = next() {
            let result = run(task);
            results.lock().unwrap().insert(place, result);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });
    results.into_inner().unwrap().into_values().collect()
}

/// Prints each failure as soon as it is found, in the format of the known violations.
fn judge((seed, features): (u64, Features)) -> Verdict {
    let verdict = Verdict::of(seed, features);
    let Verdict { features, trial, new, gone, .. } = &verdict;
    for symptom in new {
        println!("FAILED: {symptom:?} {seed} {features}\n  {}", trial.violations[symptom].0);
    }
    for symptom in gone {
        println!("FAILED: {symptom:?} {seed} {features}\n  this violation is gone: remove it from {}", known::FILE);
    }
    verdict
}

fn summarize(verdicts: &[Verdict]) {
    println!("{:<16} {:>8} {:>10}", "excuse", "times", "scenarios");
    for excuse in Excuse::ALL {
        let counts = verdicts.iter().filter_map(|verdict| verdict.trial.excuses.get(excuse));
        println!("{:<16} {:>8} {:>10}", format!("{excuse:?}"), counts.clone().sum::<usize>(), counts.count());
    }

    let known: usize = verdicts.iter().map(|verdict| verdict.trial.violations.len() - verdict.new.len()).sum();
    let requests: usize = verdicts.iter().map(|verdict| verdict.trial.requests).sum();
    println!("scenarios: {}, requests: {requests}, known violations: {known} ({})", verdicts.len(), known::FILE);
}

/// Fails if the documented table has other names or bounds than the oracle.
fn excuses_are_documented() -> Result<(), String> {
    let rows = Excuse::ALL.iter().map(|excuse| format!("| `{excuse:?}` | {} |\n", excuse.bound()));
    let table = format!("| Excuse | Bound |\n|---|---|\n{}\n", rows.collect::<String>());
    let is_documented = repository::read("docs/internals/world.md").contains(&table);
    if is_documented { Ok(()) } else { Err(format!("docs/internals/world.md needs this table:\n{table}")) }
}

fn seeds_reach_all(verdicts: &[Verdict]) -> Result<(), String> {
    let drawn: BTreeSet<_> = verdicts.iter().flat_map(|verdict| verdict.features.0.clone()).collect();
    let features = Feature::ALL.iter().filter(|feature| !drawn.contains(feature)).map(|feature| format!("{feature:?}"));
    let paths = coverage::all().filter(|path| verdicts.iter().all(|verdict| !verdict.trial.reached.contains(path)));
    let missed: Vec<_> = paths.chain(features).collect();
    if missed.is_empty() { Ok(()) } else { Err(format!("no seed has reached {missed:?}: run more of them")) }
}

/// With all features, so that every source of chance takes part.
fn seeds_repeat() -> Result<(), String> {
    let all = Features(Feature::ALL.iter().copied().collect()).without(NoDisk).without(InMemory);
    let [first, second] =
        thread::scope(|scope| [(); 2].map(|()| scope.spawn(|| Trial::run(0, &all))).map(|trial| trial.join().unwrap()));
    let problem =
        "two runs of one seed differ: look for a source of time or chance that tests/sim/world/determinism.rs misses";
    if first.requests > 0 && first.digest == second.digest { Ok(()) } else { Err(problem.into()) }
}
