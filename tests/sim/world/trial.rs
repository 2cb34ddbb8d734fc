//! Runs one scenario with and without the layer, in a process of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    hash::{DefaultHasher, Hash, Hasher},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    coverage, determinism,
    feature::Features,
    log, mutants,
    oracle::{self, Evidence, Excuse, Symptom, Violation},
    run::{Stack, run},
    scenario::Scenario,
    timeline::timeline,
    traffic::visits,
};

/// The first argument of such a process. The seed and the features follow.
pub const FLAG: &str = "--trial";

/// Hundreds of times what a trial needs. It is not real time, so a starved trial only takes longer.
const PROCESSOR_TIME: Duration = Duration::from_secs(300);

/// The result of a scenario.
#[derive(Default, Serialize, Deserialize)]
pub struct Trial {
    /// The first violation with each symptom, and its timeline.
    pub violations: BTreeMap<Symptom, (String, String)>,
    /// How often each excuse has kept a check from failing.
    pub excuses: BTreeMap<Excuse, usize>,
    /// The entries of [`coverage::all`] that it has reached.
    pub reached: BTreeSet<String>,
    pub requests: usize,
    /// A hash of when and how each request was answered.
    pub digest: u64,
}

impl Trial {
    /// Starts the process, and waits for its result.
    pub fn run(seed: u64, features: &Features) -> Self {
        Self::with_mutant(seed, features, "")
    }

    /// The same with a mutant switched on, which has an effect only in the build of `tests/sim/mutants/run`.
    pub fn with_mutant(seed: u64, features: &Features, mutant: &str) -> Self {
        let mut command = Command::new(env::current_exe().expect("this program has a path"));
        command.args([FLAG, &seed.to_string(), &features.to_string()]).stdin(Stdio::null());
        command.env(mutants::SWITCH, mutant);
        let output = command.output().expect("this program can be started");

        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
            let text = format!("the run ended with {}", output.status);
            let errors = String::from_utf8_lossy(&output.stderr).into_owned();
            Self { violations: [(Symptom::Panic, (text, errors))].into(), ..Self::default() }
        })
    }

    pub fn has(&self, symptom: Symptom) -> bool {
        self.violations.contains_key(&symptom)
    }
}

/// The main function of the process.
pub fn main(seed: u64, features: Features) {
    determinism::limit_processor_time(PROCESSOR_TIME);
    determinism::enter(seed);
    log::install();

    let scenario = Arc::new(Scenario::new(seed, features));
    let visits = Arc::from(visits(&scenario));
    let with = run(&scenario, &visits, Stack::WithLayer);
    let log = log::take();
    let without = run(&scenario, &visits, Stack::WithoutLayer);

    let evidence = Evidence::new(&scenario, &visits, &with, &without).with_purges(&log);
    let describe =
        |violation: Violation| (violation.symptom, (violation.text.clone(), timeline(&evidence, &log, &violation)));
    let mut digest = DefaultHasher::new();
    for request in &with.requests {
        (request.head.map(|head| (head.at, head.execution)), request.ended_at()).hash(&mut digest);
    }
    let trial = Trial {
        violations: oracle::violations(&evidence, &log).into_iter().map(describe).collect(),
        excuses: evidence.excuses.counts(),
        reached: coverage::reached(&evidence),
        requests: with.requests.len(),
        digest: digest.finish(),
    };
    println!("{}", serde_json::to_string(&trial).expect("a trial is plain data"));
}
