//! Finds the violations of a seed, and shrinks them.

use std::collections::{BTreeSet, HashMap};

use crate::{feature::Features, oracle::Symptom, trial::Trial};

/// What a seed has shown.
pub struct Verdict {
    pub seed: u64,
    pub features: Features,
    pub symptoms: Vec<Symptom>,
    /// The smallest scenario and the timeline of each violation.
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
    pub fn of(seed: u64, features: Features) -> Self {
        let mut trials = Trials { seed, done: HashMap::new() };
        let Trial { violations, reached, requests, .. } = trials.get(&features);
        let (symptoms, reached, requests) =
            (violations.keys().copied().collect::<Vec<_>>(), reached.clone(), *requests);
        let reports = symptoms.iter().map(|symptom| trials.report(*symptom, features.clone())).collect();
        Self { seed, features, symptoms, reports, reached, requests }
    }

    pub fn has_failed(&self) -> bool {
        !self.symptoms.is_empty()
    }
}

impl Trials {
    fn get(&mut self, features: &Features) -> &Trial {
        self.done.entry(features.clone()).or_insert_with(|| Trial::run(self.seed, features))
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

    fn report(&mut self, symptom: Symptom, features: Features) -> String {
        let seed = self.seed;
        let smallest = self.shrink(symptom, features);
        let (text, timeline) = &self.get(&smallest).violations[&symptom];
        format!(
            "---- seed {seed}: {symptom:?} (FAILED)\n{text}\n\
             smallest scenario: SIM_SEED={seed} SIM_FEATURES={smallest} cargo sim world\n\n{timeline}\n"
        )
    }
}
