//! `./test` on the machine of a user who is not root, and has none of the servers. Stubs record what it would run.

use std::{
    env, fs,
    os::unix::{fs::symlink, process::CommandExt},
    path::Path,
    process::{Command, Stdio},
};

/// All that the scripts may use besides the stubs. macOS has each of them.
const UTILITIES: &str = "awk bash dirname env grep ln mkdir mktemp nice rm sed sort tail tee touch tr uname xargs echo";

const STUB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/test_command.stub");

struct Run {
    passed: bool,
    printed: String,
    /// The output from the summary on.
    summary: String,
    /// One line for each call of a stub.
    calls: String,
}

fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Run {
    run_with_installed(&[], arguments, variables)
}

/// `installed` has the paths of programs below the machine's `/usr`.
fn run_with_installed(installed: &[&str], arguments: &[&str], variables: &[(&str, &str)]) -> Run {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let system = home.join("usr");
    for program in installed.iter().map(|program| system.join(program)) {
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        symlink(STUB, program).unwrap();
    }

    let path = env::var_os("PATH").unwrap();
    for utility in UTILITIES.split(' ') {
        let found = env::split_paths(&path).map(|directory| directory.join(utility)).find(|file| file.is_file());
        symlink(found.expect(utility), home.join(utility)).unwrap();
    }
    for stub in ["apt-get", "cargo", "id", "micromamba", "sudo", "systemctl"] {
        symlink(STUB, home.join(stub)).unwrap();
    }

    let mut test = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/test"));
    test.env_clear().env("HOME", home).env("PATH", home).env("TEST_SYSTEM_PREFIX", system);
    test.env("CARGO_TARGET_DIR", home.join("target")).envs(variables.iter().copied());
    // The stub can kill its process group, which must never be that of this test.
    test.process_group(0);
    let output = test.args(arguments).stdin(Stdio::null()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    let summary = printed.split_once("==> summary").unwrap_or_default().1.to_owned();
    let calls = fs::read_to_string(home.join("calls")).unwrap_or_default();
    Run { passed: output.status.success(), printed, summary, calls }
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

/// Returns the names of the parts in a summary, in alphabetical order.
fn parts(summary: &str) -> Vec<&str> {
    let mut parts: Vec<_> = summary.lines().filter_map(|line| line.strip_prefix("part ")?.split(' ').next()).collect();
    parts.sort_unstable();
    parts
}

/// With `CDPATH`, `cd` prints a directory, which must not pass for a missing program.
#[test]
fn short_run_installs_redis_without_root_and_names_what_it_leaves_out() {
    let Run { passed, summary, calls, .. } = run(&[], &[("CDPATH", ".")]);

    assert!(passed && summary.contains("part smoke     passed"), "{summary}");
    assert!(calls.lines().all(|call| call.starts_with("cargo test --all-features") || call.starts_with("micromamba")));
    assert!(summary.contains("\nleft out: the sets servers, models and release."), "{summary}");
}

/// Fails if a test falls between the sets.
#[test]
fn models_run_the_long_loads_that_a_short_run_skips() {
    let [short, models] = ["short", "models"].map(|set| run(&["--no-install", set], &[]).calls);
    let skipping = short.lines().find(|call| call.ends_with(" -- --skip long::")).expect(&short);

    assert!(models.lines().any(|call| call == skipping.replace("--skip ", "")), "{models}");
}

/// Fails if CI or the table of commands lacks a part of `./test full`.
#[test]
fn full_run_consists_of_the_sets_of_ci() {
    const SETS: [&str; 4] = ["short", "servers", "models", "release"];
    let full = run(&["--no-install", "full"], &[]).summary;
    let each = SETS.map(|set| run(&["--no-install", set], &[]).summary).concat();
    assert_eq!(parts(&full), parts(&each));

    assert!(read(".github/workflows/ci.yml").contains(&format!("name: [{}]", SETS.join(", "))));
    assert!(read(".ci/run").contains(&format!("others=({})", SETS[1..].join(" "))));
    for part in parts(&full) {
        assert!(read("tests/README.md").contains(&format!("\n| `{part}` |")), "tests/README.md lacks `{part}`");
    }
}

/// Fails if a target with `test = false`, which `cargo test` leaves out, belongs to no set.
#[test]
fn every_target_outside_cargo_test_is_run_by_a_script() {
    let scripts = (read("test") + &read("tests/compat/run")).replace('\n', " ");
    let manifest = read("Cargo.toml");
    let targets = manifest.split("\n[").filter_map(|table| table.strip_prefix("[test]]\nname = \""));
    let left_out: Vec<_> = targets.filter(|table| table.contains("\ntest = false")).collect();

    assert!(!left_out.is_empty());
    for name in left_out.iter().filter_map(|table| table.split('"').next()) {
        assert!(scripts.contains(&format!("--test {name} ")), "no set runs `{name}`");
    }
}

#[test]
fn live_tests_are_repeated_where_they_declare_it() {
    let installed = ["sbin/redis-server", "sbin/redis-server-6.2", "sbin/valkey-server-9"];
    let Run { passed, summary, calls, .. } = run_with_installed(&installed, &["--no-install", "servers"], &[]);
    assert!(passed, "{summary}");

    // A module, a directory, a single test, and a test that overrides its module.
    let (module, directory) = (" contract:: ", " fleet:: ");
    let test = " other_servers::cache_works_without_info ";
    let exception = " --skip=fleet::streams::download_continues_after_a_planned_failover ";
    for (server, wanted, unwanted) in [
        ("redis-server-6.2", &[module, test][..], &[directory][..]),
        ("valkey-server-9", &[module, test], &[directory]),
        ("cluster", &[module, directory, exception], &[test]),
        ("sentinel", &[module, directory, exception], &[test]),
        ("managed", &[directory, exception], &[module, test]),
    ] {
        let call = calls.lines().find(|call| call.starts_with(&format!("on {server}: "))).expect(server);

        assert!(wanted.iter().all(|filter| call.contains(filter)), "{call}");
        assert!(!unwanted.iter().any(|filter| call.contains(filter)), "{call}");
    }
    assert_eq!(calls.lines().filter(|call| call.starts_with("on ")).count(), 5, "a variable outlasts its part");
}

#[test]
fn sudo_runs_only_with_consent() {
    for variables in [&[][..], &[("CI", "true")]] {
        let Run { summary, calls, .. } = run(&["servers"], variables);
        assert!(summary.contains("skipped: needs promtool chromedriver nginx varnishd\n"), "{summary}");
        assert!(!calls.contains("sudo") && !calls.contains("apt-get"), "{calls}");
    }

    let Run { passed, calls, .. } = run(&["servers", "--install"], &[]);
    assert!(!passed, "the stub installs nothing");
    assert!(calls.lines().any(|call| call.starts_with("sudo") && call.contains("prometheus")), "{calls}");
    assert!(!calls.contains("systemctl"), "{calls}");
}

/// Fails if the scripts miss a server that Debian keeps off `PATH`, or if they see the servers of the machine that runs this test.
#[test]
fn servers_off_the_path_count_only_if_installed() {
    let debian = ["sbin/nginx", "sbin/varnishd", "lib/postgresql/15/bin/initdb"];
    for (installed, of_live, of_stacks) in [
        (&debian[..], "redis-server redis-cli promtool chromedriver", "redis-server"),
        (&[], "redis-server redis-cli promtool chromedriver nginx varnishd", "redis-server initdb"),
    ] {
        let Run { summary, .. } = run_with_installed(installed, &["--no-install", "servers"], &[]);

        assert!(summary.contains(&format!("part live      skipped: needs {of_live}\n")), "{summary}");
        assert!(summary.contains(&format!("part stacks    skipped: needs {of_stacks}\n")), "{summary}");
    }
}

#[test]
fn part_without_its_program_is_skipped_and_fails_only_in_ci() {
    for (ci, passes) in [("", true), ("true", false)] {
        let Run { passed, summary, calls, .. } = run(&["--no-install"], &[("CI", ci)]);

        assert!(summary.contains("part smoke     skipped: needs redis-server"), "{summary}");
        assert!(summary.contains("part doc       passed") && !calls.contains("smoke"), "{summary}");
        assert_eq!(passed, passes);
    }
}

#[test]
fn failing_part_fails_the_run_in_either_lane_and_hides_no_other() {
    for (arguments, failing, others) in
        [("--skip long::", "tests", ["doc", "models"]), ("--package models", "models", ["long", "tests"])]
    {
        let Run { passed, summary, .. } = run(&["--no-install", "short", "models"], &[("FAILING", arguments)]);

        assert!(!passed && summary.contains(&format!("part {failing:9} FAILED")), "{summary}");
        assert!(others.iter().all(|other| summary.contains(&format!("part {other:9} passed"))), "{summary}");
    }
}

#[test]
fn killed_background_set_fails_the_run() {
    let killed = [("KILLED", "test --profile models --package models")];
    let Run { passed, summary, .. } = run(&["--no-install", "short", "models"], &killed);

    assert!(!passed && summary.contains("part models    FAILED without a result"), "{summary}");
}

#[test]
fn unknown_set_and_help_run_nothing() {
    let Run { passed, calls, .. } = run(&["live"], &[]);
    assert!(!passed && calls.is_empty(), "{calls}");

    let Run { passed, printed, calls, .. } = run(&["--help"], &[]);
    assert!(calls.is_empty(), "{calls}");
    assert!(passed && printed.starts_with("usage: ") && printed.ends_with("each part alone.\n"), "{printed}");
}
