//! Decides whether the violations of a seed are of known kinds, and shrinks the others.

use std::collections::{BTreeSet, HashMap};

use crate::{feature::Features, known::KNOWN, oracle::Symptom, trial::Trial};

/// What a seed has shown.
#[derive(Default)]
pub struct Verdict {
    pub seed: u64,
    pub features: Features,
    pub symptoms: Vec<Symptom>,
    /// The indexes in [`KNOWN`] of the kinds that have occurred.
    pub kinds: BTreeSet<usize>,
    pub has_failed: bool,
    /// The smallest scenario and the timeline of each violation that is shown.
    pub reports: Vec<String>,
    pub reached: BTreeSet<String>,
    pub requests: usize,
}

/// The trials of one seed with different features.
struct Trials {
    seed: u64,
    done: HashMap<Features, Trial>,
}

impl Verdict {
    /// Runs a seed. Violations of known kinds have a report only with `shows_known`.
    pub fn of(seed: u64, features: Features, shows_known: bool) -> Self {
        let mut trials = Trials { seed, done: HashMap::new() };
        let Trial { violations, reached, requests, .. } = trials.get(&features);
        let symptoms: Vec<_> = violations.keys().copied().collect();
        let mut verdict = Self { seed, reached: reached.clone(), requests: *requests, ..Self::default() };

        for &symptom in &symptoms {
            match trials.explain(symptom, features.clone()) {
                Ok(kind) => {
                    verdict.kinds.extend((KNOWN[kind].symptoms[0] == symptom).then_some(kind));
                    let title = format!("known: {}", KNOWN[kind].summary);
                    verdict.reports.extend(shows_known.then(|| trials.report(symptom, features.clone(), &title)));
                }
                Err(rest) => {
                    verdict.has_failed = true;
                    verdict.reports.push(trials.report(symptom, rest, "FAILED"));
                }
            }
        }
        Self { features, symptoms, ..verdict }
    }
}

impl Trials {
    fn get(&mut self, features: &Features) -> &Trial {
        self.done.entry(features.clone()).or_insert_with(|| Trial::run(self.seed, features))
    }

    /// Leaves out the causes of the known kinds one by one. Returns the kind with whose cause the symptom disappears, or else the
    /// features that remain. So a known violation cannot hide another one with the same symptom.
    fn explain(&mut self, symptom: Symptom, mut features: Features) -> Result<usize, Features> {
        // A seed that stands for a kind loses all other causes first, so that only this kind can remain.
        let mut kinds: Vec<_> = KNOWN.iter().enumerate().filter(|(_, kind)| kind.symptoms.contains(&symptom)).collect();
        kinds.sort_by_key(|(_, kind)| kind.seed == self.seed);

        for (index, kind) in kinds {
            if kind.cause.iter().all(|feature| features.has(*feature)) {
                features = features.without(kind.cause[0]);
                if !self.get(&features).has(symptom) {
                    return Ok(index);
                }
            }
        }
        Err(features)
    }

    /// Returns a set of these features that still has the symptom, and loses it without any single one of them.
    fn shrink(&mut self, symptom: Symptom, mut features: Features) -> Features {
        loop {
            let before = features.clone();
            // The episodes come last in the set, and go first, because they make a trial slow.
            for feature in before.0.iter().rev() {
                let fewer = features.without(*feature);
                if self.get(&fewer).has(symptom) {
                    features = fewer;
                }
            }
            if features == before {
                return features;
            }
        }
    }

    fn report(&mut self, symptom: Symptom, features: Features, title: &str) -> String {
        let seed = self.seed;
        let smallest = self.shrink(symptom, features);
        let (text, timeline) = &self.get(&smallest).violations[&symptom];
        format!(
            "---- seed {seed}: {symptom:?} ({title})\n{text}\n\
             smallest scenario: SIM_SEED={seed} SIM_FEATURES={smallest} cargo sim world\n\n{timeline}\n"
        )
    }
}
