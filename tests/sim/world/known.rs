//! The kinds of violation that the crate still has. Whoever fixes one deletes its entry: the run fails if a listed kind no longer occurs.

use crate::{
    feature::{Feature, Feature::*},
    oracle::{Symptom, Symptom::*},
};

pub const KNOWN: &[Kind] = &[
    // Overload.
    Kind {
        summary: "the queue for permits serves clients who are about to leave, so goodput falls to near zero",
        symptoms: &[LowGoodput, FewerServed, NoRecovery, Silent],
        cause: Cause::Features(&[Crawler, MaxExecutions]),
        seed: 26,
    },
    Kind {
        summary: "an outage outlasts a short slowdown of the database",
        symptoms: &[NoRecovery, LowGoodput, FewerServed, Silent],
        cause: Cause::Features(&[Slowdown, MaxExecutions]),
        seed: 239,
    },
    Kind {
        summary: "slow readers take all permits",
        symptoms: &[FewerServed, LowGoodput, NoRecovery, Silent],
        cause: Cause::Features(&[SlowReaders, MaxExecutions]),
        seed: 57,
    },
    Kind {
        summary: "bodies that are produced slowly hold the permits while the database idles",
        symptoms: &[NoRecovery, FewerServed, LowGoodput, Silent],
        cause: Cause::Features(&[Downloads, MaxExecutions]),
        seed: 230,
    },
    Kind {
        summary: "cancelled work returns its permit while its query still runs",
        symptoms: &[LimitExceeded],
        cause: Cause::Features(&[ImpatientClients, MaxExecutions]),
        seed: 26,
    },
    Kind {
        summary: "a healthy fleet warns of a lost lease",
        symptoms: &[FalseAlarm],
        cause: Cause::Text("lost the lease"),
        seed: 23,
    },
    // Shared bodies.
    Kind {
        summary: "a request waits up to 2 s longer behind a slow download that a write to another URI has outdated",
        symptoms: &[LongWait],
        cause: Cause::Features(&[Everything, Downloads]),
        seed: 107,
    },
    Kind {
        summary: "visitors keep joining a stalled body",
        symptoms: &[JoinedStalledBody, FewerServed, LowGoodput, NoRecovery, Silent, OldPage],
        cause: Cause::Features(&[StalledBody]),
        seed: 16,
    },
    Kind {
        summary: "a late joiner receives a body beyond its declared lifetime",
        symptoms: &[ExpiredStream],
        cause: Cause::Features(&[MaxAge]),
        seed: 5,
    },
    Kind {
        summary: "requests join the body of a replica that is shutting down, and are cut",
        symptoms: &[CutBody],
        cause: Cause::Features(&[Deploy]),
        seed: 1,
    },
];

pub struct Kind {
    pub summary: &'static str,
    /// The first one must occur. The others come with it in some seeds.
    pub symptoms: &'static [Symptom],
    pub cause: Cause,
    /// A seed that shows it. It runs in addition to the usual ones.
    pub seed: u64,
}

pub enum Cause {
    /// The scenario has all these features, and the symptom disappears without the first of them.
    Features(&'static [Feature]),
    /// It needs no feature, and the violation contains this text.
    Text(&'static str),
}
