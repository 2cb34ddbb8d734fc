//! The table of interfaces. Each version runs all rows in one process, because starting valgrind takes longer than most rows.

use std::fs;

use crate::valgrind::{Counted, Counts, Redis, built, instructions};

/// The programs in `src/bin`, after `interfaces-`.
const VERSIONS: [&str; 3] = ["current", "baseline", "minimal"];

/// The instructions of one operation.
struct Row {
    name: String,
    service: f64,
    redis: f64,
}

impl Row {
    fn total(&self) -> f64 {
        self.service + self.redis
    }
}

/// Prints the rows whose name contains one of `words`, or all.
pub fn print(words: &[String]) {
    let _ = fs::remove_dir_all(built("profiles"));
    fs::create_dir(built("profiles")).expect("the directory of the build is writable");
    let [current, baseline, minimal] = VERSIONS.map(|version| count(version, words));

    let columns = ["checkout", "in Redis", "baseline", "ratio", "minimal", "ratio", "profile"];
    println!("{:<56}{}", "instructions of the service and Redis", columns.map(|it| format!("{it:>11}")).concat());
    for (index, ((current, baseline), minimal)) in current.iter().zip(baseline).zip(minimal).enumerate() {
        print!("{:<56}{:>11.0}{:>11.0}", current.name, current.total(), current.redis);
        for other in [baseline, minimal] {
            print!("{:>11.0}{:>9.2} x", other.total(), current.total() / other.total());
        }
        println!("{:>11}", section(index));
    }
    println!(
        "`callgrind_annotate --threshold=100 --inclusive=yes {}.PROFILE` explains a row",
        built("profiles").join("current").display()
    );
}

/// Returns the number of a row's section. Its preparation is the section before.
fn section(row: usize) -> usize {
    2 * row + 2
}

fn count(version: &str, words: &[String]) -> Vec<Row> {
    let of_service = built("profiles").join(version);
    let of_redis = built("profiles").join(format!("{version}-redis"));
    let redis = Redis::start(Counts::Sections { function: "echoCommand", profiles: &of_redis });
    let url = redis.url();

    let arguments: Vec<&str> = [&url].into_iter().chain(words).map(String::as_str).collect();
    let counts = Counts::Sections { function: "*::end_section", profiles: &of_service };
    let (_, output) =
        Counted::start("interfaces", counts, built(&format!("interfaces-{version}")), &arguments).finish();
    redis.finish();

    let row = |(index, line): (usize, &str)| {
        let (operations, name) = line.split_once(' ').expect("a line has a number and a name");
        let operations: f64 = operations.parse().expect("the number of operations");
        let [service, redis] = [&of_service, &of_redis]
            .map(|profiles| instructions(&profiles.with_extension(section(index).to_string())) / operations);
        Row { name: name.to_owned(), service, redis: if name.starts_with("Redis") { redis } else { 0.0 } }
    };
    output.lines().enumerate().map(row).collect()
}
