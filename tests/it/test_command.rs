//! `./test` on the machine of a user who is not root, and has none of the servers. Stubs record what it would run.

use std::{
    collections::BTreeSet,
    env, fs,
    os::unix::fs::symlink,
    process::{Command, Stdio},
};

/// All that the scripts may use besides the stubs. macOS has each of them.
const UTILITIES: &str =
    "awk basename bash dirname env grep ln mkdir mktemp nice rm sed sort tail touch tr uname xargs echo";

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
    test.envs(variables.iter().copied());
    let output = test.args(arguments).stdin(Stdio::null()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    let summary = printed.split_once("==> summary").unwrap_or_default().1.to_owned();
    let calls = fs::read_to_string(home.join("calls")).unwrap_or_default();
    Run { passed: output.status.success(), printed, summary, calls }
}

/// With `CDPATH`, `cd` prints a directory, which must not pass for a missing program.
#[test]
fn short_run_installs_redis_without_root_and_names_what_it_leaves_out() {
    let Run { passed, summary, calls, .. } = run(&[], &[("CDPATH", ".")]);

    assert!(passed && summary.contains("tier smoke     passed"), "{summary}");
    assert!(calls.lines().all(|call| call.starts_with("cargo test --all-features") || call.starts_with("micromamba")));
    let last = summary.lines().last().unwrap();
    assert!(last.starts_with("left out: ") && last.contains(" live ") && !last.contains("smoke"), "{last}");
}

/// Fails if a test falls between `./test` and `./test rest`, which together are the tests of CI.
#[test]
fn rest_runs_the_long_loads_that_a_short_run_skips() {
    let [short, rest, full] = [&["--no-install"][..], &["--no-install", "rest"], &["--no-install", "full"]]
        .map(|arguments| run(arguments, &[]));
    assert!(short.summary.contains("and long loads"), "{}", short.summary);

    for target in ["--lib", "--test it", "--test paused"] {
        let command = format!("cargo test --all-features {target}");
        let [skipped, selected, none] = [&short, &rest, &full]
            .map(|run| run.calls.lines().find_map(|call| call.strip_prefix(&command)).expect(target));

        assert!(skipped.contains(" --skip=overload:: "), "{skipped}");
        assert_eq!((selected, none), (&*skipped.replace("--skip=", ""), ""));
    }
}

/// The GitHub workflow starts a job for each line.
#[test]
fn list_names_the_tiers_of_a_full_run() {
    let Run { printed, .. } = run(&["--list"], &[]);
    let listed = BTreeSet::from_iter(printed.lines());
    let Run { summary, .. } = run(&["--no-install", "full"], &[]);

    assert_eq!(listed, summary.lines().filter_map(|line| line.strip_prefix("tier ")?.split(' ').next()).collect());
    for tier in listed {
        assert!(include_str!("../README.md").contains(&format!("\n| `{tier}` |")), "tests/README.md lacks `{tier}`");
    }
}

#[test]
fn sudo_runs_only_with_consent() {
    for variables in [&[][..], &[("CI", "true")]] {
        let Run { summary, calls, .. } = run(&["live"], variables);
        assert!(summary.contains("skipped: needs chromedriver nginx promtool varnishd\n"), "{summary}");
        assert!(!calls.contains("sudo") && !calls.contains("apt-get"), "{calls}");
    }

    let Run { passed, calls, .. } = run(&["live", "--install"], &[]);
    assert!(!passed, "the stub installs nothing");
    assert!(calls.lines().any(|call| call.starts_with("sudo") && call.contains("prometheus")), "{calls}");
    assert!(!calls.contains("systemctl"), "{calls}");
}

/// Fails if the scripts miss a server that Debian keeps off `PATH`, or if they see the servers of the machine that runs this test.
#[test]
fn servers_off_the_path_count_only_if_installed() {
    let debian = ["sbin/nginx", "sbin/varnishd", "lib/postgresql/15/bin/initdb"];
    for (installed, of_live, of_postgres) in [
        (&debian[..], "chromedriver promtool redis-cli redis-server", "redis-server"),
        (&[], "chromedriver nginx promtool redis-cli redis-server varnishd", "initdb redis-server"),
    ] {
        let Run { summary, .. } = run_with_installed(installed, &["--no-install", "live", "postgres"], &[]);

        assert!(summary.contains(&format!("tier live      skipped: needs {of_live}\n")), "{summary}");
        assert!(summary.contains(&format!("tier postgres  skipped: needs {of_postgres}\n")), "{summary}");
    }
}

#[test]
fn tier_without_its_program_is_skipped_and_fails_only_in_ci() {
    for (ci, passes) in [("", true), ("true", false)] {
        let Run { passed, summary, calls, .. } = run(&["--no-install", "smoke", "lib"], &[("CI", ci)]);

        assert!(summary.contains("tier smoke     skipped: needs redis-server"), "{summary}");
        assert_eq!((passed, &*calls), (passes, "cargo test --all-features --lib\n"));
    }
}

#[test]
fn failing_tier_fails_the_run_in_either_lane() {
    for (failing, other) in [("lib", "models"), ("models", "lib")] {
        let Run { passed, summary, .. } = run(&["lib", "models"], &[("FAILING_TIER", failing)]);

        assert!(!passed && summary.contains(&format!("tier {failing:9} FAILED")), "{summary}");
        assert!(summary.contains(&format!("tier {other:9} passed")), "{summary}");
    }
}
