//! The kinds of violation that the crate still has. Whoever fixes one deletes its entry: the run fails if a listed kind no longer occurs.

use crate::{
    feature::{Feature, Feature::*},
    oracle::{Symptom, Symptom::*},
};

pub const KNOWN: &[Kind] = &[
    // Shared bodies.
    Kind {
        summary: "a request waits up to 2 s longer behind a slow download that a write to another URI has outdated",
        symptoms: &[LongWait],
        cause: &[Everything, Downloads],
        seed: 107,
    },
    Kind {
        summary: "visitors keep joining a stalled body",
        symptoms: &[JoinedStalledBody, FewerServed, LowGoodput, NoRecovery, Silent, OldPage],
        cause: &[StalledBody],
        seed: 16,
    },
    Kind {
        summary: "a late joiner receives a body beyond its declared lifetime",
        symptoms: &[ExpiredStream],
        cause: &[MaxAge],
        seed: 5,
    },
    Kind {
        summary: "requests join the body of a replica that is shutting down, and are cut",
        symptoms: &[CutBody],
        cause: &[Deploy],
        seed: 1,
    },
];

pub struct Kind {
    pub summary: &'static str,
    /// The first one must occur. The others come with it in some seeds.
    pub symptoms: &'static [Symptom],
    /// The scenario has all these features, and the symptom disappears without the first of them.
    pub cause: &'static [Feature],
    /// A seed that shows it. It runs in addition to the usual ones.
    pub seed: u64,
}
