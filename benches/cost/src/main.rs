//! The cost of a request through the layer, compared with an older version of the crate. It is counted, not timed, so the load of
//! the machine does not matter.
//!
//! Each scenario runs twice, with few and with many requests. The difference leaves out the start and the end of the processes.

mod table;
mod valgrind;

use std::{
    env,
    process::{Command, ExitCode},
};

use self::valgrind::{Counted, Counts, Redis, built};

/// The greatest ratio that passes.
const LIMIT: f64 = 1.05;

/// The programs in `src/bin`.
const VERSIONS: [&str; 2] = ["current", "baseline"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backend {
    Memory,
    Redis,
}

/// The scenarios of `requests.rs`, each with its number of requests. The start of Redis varies by some 100 000 instructions, so a
/// scenario that costs it little needs many.
const SCENARIOS: [(Backend, &str, usize); 25] = [
    (Backend::Memory, "hit", 2048),
    (Backend::Memory, "hit, http_caching", 2048),
    (Backend::Memory, "hit, tags", 2048),
    (Backend::Memory, "hit, verify", 2048),
    (Backend::Memory, "bypass", 2048),
    (Backend::Memory, "bypass, http_caching", 2048),
    (Backend::Memory, "miss", 2048),
    (Backend::Memory, "hit, browser", 2048),
    (Backend::Memory, "miss, browser", 2048),
    (Backend::Memory, "hit, browser and proxy", 2048),
    (Backend::Memory, "miss, browser and proxy", 2048),
    (Backend::Memory, "hit, browser, public", 2048),
    (Backend::Memory, "miss, browser, public", 2048),
    (Backend::Memory, "hit, run", 2048),
    (Backend::Memory, "hit, run_borrowed", 2048),
    (Backend::Redis, "hit", 16_384),
    (Backend::Redis, "hit, tags", 16_384),
    (Backend::Redis, "hit, run", 16_384),
    (Backend::Redis, "hit, run_borrowed", 16_384),
    (Backend::Redis, CONCURRENT, 131_072),
    (Backend::Redis, "miss", 2048),
    (Backend::Redis, "hit, browser", 16_384),
    (Backend::Redis, "miss, browser", 2048),
    (Backend::Redis, "hit, browser and proxy", 16_384),
    (Backend::Redis, "miss, browser and proxy", 2048),
];

/// The limits apply to lone requests, and so not to this scenario.
const CONCURRENT: &str = "64 hits on one key";

/// The requests of the first run, which the second one sends in addition to those that count.
const WARM_UP: usize = 256;

const WAITING: usize = 4096;

const COLUMNS: [&str; 3] = ["instructions", "allocations", "instructions in Redis"];

/// One number for each of [`COLUMNS`].
type Cost = [f64; 3];

fn main() -> ExitCode {
    if let [mode, words @ ..] = &env::args().skip(1).collect::<Vec<_>>()[..]
        && mode == "interfaces"
    {
        table::print(words);
        return ExitCode::SUCCESS;
    }

    println!("{:<34}{}", "", COLUMNS.map(|column| format!("{column:>28}")).concat());

    let mut too_costly = Vec::new();
    for (backend, scenario, requests) in SCENARIOS {
        let name = format!("{backend:?}: {scenario}");
        let [current, baseline] = VERSIONS.map(|version| per_request(version, backend, scenario, requests));

        print!("{name:<34}");
        for (column, (current, baseline)) in COLUMNS.iter().zip(current.into_iter().zip(baseline)) {
            // `Memory` costs Redis nothing.
            if current > 0.0 || baseline > 0.0 {
                print!("{}", compared(current, baseline));
            }
            if scenario != CONCURRENT && current > LIMIT * baseline {
                too_costly.push(format!("{name}: {column}, above {LIMIT} times the baseline"));
            }
        }
        println!();
    }

    let [current, baseline] = VERSIONS.map(bytes_of_a_waiting_request);
    println!("{:<34}{}", "bytes of a waiting request", compared(current, baseline));

    if too_costly.is_empty() {
        println!("passed: no lone request exceeds its limits");
        ExitCode::SUCCESS
    } else {
        println!("FAILED:\n  {}", too_costly.join("\n  "));
        ExitCode::FAILURE
    }
}

fn compared(current: f64, baseline: f64) -> String {
    let digits = usize::from(baseline < 1000.0);
    format!("{current:>11.digits$} {baseline:>8.digits$} {:>5.2} x", current / baseline)
}

fn per_request(version: &str, backend: Backend, scenario: &str, requests: usize) -> Cost {
    let [few, many] = [WARM_UP, WARM_UP + requests].map(|requests| count(version, backend, scenario, requests));
    std::array::from_fn(|column| (many[column] - few[column]) / requests as f64)
}

fn count(version: &str, backend: Backend, scenario: &str, requests: usize) -> Cost {
    let redis = (backend == Backend::Redis).then(|| Redis::start(Counts::Total));
    let url = redis.as_ref().map(Redis::url);
    let requests = requests.to_string();
    let arguments: Vec<&str> = [scenario, &requests].into_iter().chain(url.as_deref()).collect();

    let (instructions, allocations) = Counted::start("requests", Counts::Total, built(version), &arguments).finish();
    [instructions, number(&allocations), redis.map_or(0.0, Redis::finish)]
}

fn bytes_of_a_waiting_request(version: &str) -> f64 {
    let output = Command::new(built(version)).args(["waiting", &WAITING.to_string()]).output().expect("it was built");
    number(&String::from_utf8_lossy(&output.stdout)) / WAITING as f64
}

fn number(output: &str) -> f64 {
    output.trim().parse().expect("the program prints one number")
}
