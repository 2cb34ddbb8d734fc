//! Measures the CPU time of operations that run one at a time, in two builds of `lone-service`.

mod service;
mod table;

use std::{path::PathBuf, time::Duration};

use tokio::time::sleep;

use self::service::{Service, Usage};
use crate::rounds::{Repeats, rotation};

/// The builds take turns after each batch of pages, so that the machine's drift affects both alike.
const BATCH: usize = 100;
const BATCHES: usize = 40;
const PAGES: usize = BATCH * BATCHES;

/// The time for the last background store of an operation.
const DRAIN: Duration = Duration::from_millis(20);

/// Each operation is applied to all pages, and prepares them for the next one.
const OPERATIONS: [Operation; 4] = [
    Operation { name: "first miss", method: "GET", executions: PAGES },
    Operation { name: "hit", method: "GET", executions: 0 },
    Operation { name: "write", method: "POST", executions: PAGES },
    Operation { name: "refill after a purge", method: "GET", executions: PAGES },
];

struct Operation {
    name: &'static str,
    method: &'static str,
    /// How often the handlers must run. With another number, the figure would be that of another operation.
    executions: usize,
}

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    repeats: Repeats,
    /// Gives the layer a limit of one execution. No replica keeps such a permit, so each miss takes and returns it.
    #[arg(long)]
    permits: bool,
    /// The checkout's build of `lone-service`.
    current: PathBuf,
    /// The older commit's build.
    baseline: PathBuf,
    /// The name of that commit in the table.
    commit: String,
}

/// The cost of one operation in one round, for the checkout and for the baseline.
type Pair = [Usage; 2];

/// Runs the rounds, and returns their table in Markdown.
pub async fn measure(flags: &Flags) -> String {
    let mut results = OPERATIONS.map(|operation| (operation, Vec::new()));
    let rounds = flags.repeats.rounds;
    let start = |program| Service::start(program, flags.permits);
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        let mut services = [start(&flags.current).await, start(&flags.baseline).await];
        for (operation, pairs) in &mut results {
            pairs.push(apply(operation, &mut services).await);
        }
    }
    table::render(&flags.commit, rounds, &results)
}

async fn apply(operation: &Operation, services: &mut [Service; 2]) -> Pair {
    let before = services.each_ref().map(Service::usage);
    let mut executions = [0; 2];
    for batch in 0..BATCHES {
        for index in rotation(services.len(), batch) {
            executions[index] += services[index].request(operation.method, batch * BATCH..(batch + 1) * BATCH).await;
        }
    }
    sleep(DRAIN).await;
    let after = services.each_ref().map(Service::usage);

    assert_eq!(
        executions, [operation.executions; 2],
        "the handlers of the checkout and the baseline ran an unexpected number of times for the operation `{}`. \
         A busy machine can cause that, because the layer then times out on Redis.",
        operation.name
    );
    [0, 1].map(|index| Usage {
        service: (after[index].service - before[index].service) / PAGES as f64,
        redis: (after[index].redis - before[index].redis) / PAGES as f64,
    })
}
