//! Seeded random routers with several layers, compared with the same routers without layers. The module `shops` does the same for
//! writes, rules and tags, and `pairs` for two programs on one backend.
//!
//! `PROGRAM_SEEDS=0..50000` runs more seeds, and `PROGRAM_SEEDS=7` a single one.

#![cfg(feature = "axum")]

mod build;
mod generate;
mod meaning;
mod oracle;
mod pairs;
mod print;
mod program;
mod run;
mod shops;
mod site;

use std::{
    env,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
};

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::{Config, RngAlgorithm, RngSeed, TestRunner},
};

use self::{
    oracle::{Counts, Fault, Oracle, PROMISES},
    program::{Program, Step},
};

const SEEDS: Range<u64> = 0..200;

/// The number of failing seeds that are shrunk and printed before the search stops.
const MAX_FAILURES: usize = 3;

/// Fails if layers change a response, skip middleware, or lose a hit that the innermost one's settings promise.
#[test]
fn innermost_layer_decides_in_any_router() {
    let check = |(program, steps): &(Program, Vec<Step>), counts: &mut Counts| {
        let both = async { (run::without_layers(program, steps).await, run::with_layers(program, steps).await) };
        let (references, history) = on_paused_clock(both)?;
        Oracle { program, history: &history, counts }.judge(&references)
    };
    search(generate::case, check, |(program, steps)| print::case(program, steps), &PROMISES);
}

/// Checks the case of each seed, and requires that the default seeds reach each of the `promises`.
fn search<S: Strategy<Value: PartialEq>>(
    draw: impl Fn(usize) -> S,
    check: impl Fn(&S::Value, &mut Counts) -> Result<(), Fault>,
    print: impl Fn(&S::Value) -> String,
    promises: &[&str],
) {
    let mut counts = Counts::new();
    let failures = seeds().filter_map(|seed| {
        let config =
            Config { rng_algorithm: RngAlgorithm::XorShift, rng_seed: RngSeed::Fixed(seed), ..Config::default() };
        let tree = draw(seed as usize).new_tree(&mut TestRunner::new(config)).unwrap();
        let fault = check(&tree.current(), &mut counts).err()?;

        let (case, Fault { kind, detail }) = shrink(tree, fault, &check);
        Some(format!("PROGRAM_SEEDS={seed}: {kind}: {detail}\n{}", print(&case)))
    });
    let failures: Vec<_> = failures.take(MAX_FAILURES).collect();
    assert!(failures.is_empty(), "\n{}\n", failures.join("\n\n"));

    println!("seeds {:?}: {counts:#?}", seeds());
    if seeds() == SEEDS {
        for promise in promises {
            assert!(counts.get(promise) >= Some(&50), "the search proves nothing about `{promise}`");
        }
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = env::var("PROGRAM_SEEDS") else { return SEEDS };
    let parse =
        |number: &str| number.parse().expect("PROGRAM_SEEDS must be a seed such as 7, or a range such as 0..50000");
    match text.split_once("..") {
        Some((start, end)) => parse(start)..parse(end),
        None => parse(&text)..parse(&text) + 1,
    }
}

fn on_paused_clock<T>(future: impl Future<Output = T>) -> Result<T, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    catch_unwind(AssertUnwindSafe(|| runtime.block_on(future)))
        .map_err(|_| Fault { kind: "panic", detail: "see its message above".into() })
}

/// Returns the simplest case with the same kind of fault, so that a wrong response does not shrink to a missed hit.
fn shrink<Case: PartialEq>(
    mut tree: impl ValueTree<Value = Case>,
    fault: Fault,
    check: impl Fn(&Case, &mut Counts) -> Result<(), Fault>,
) -> (Case, Fault) {
    let mut simplest = (tree.current(), fault);
    let mut has_changed = tree.simplify();
    while has_changed {
        let case = tree.current();
        if case == simplest.0 {
            has_changed = tree.simplify();
            continue;
        }
        has_changed = match check(&case, &mut Counts::new()) {
            Err(fault) if fault.kind == simplest.1.kind => {
                simplest = (case, fault);
                tree.simplify()
            }
            _ => tree.complicate() || tree.simplify(),
        };
    }
    simplest
}
