//! The README's example outside the checkout, from the package and from a git URL. The URL has the last commit.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use support::{Server, example::without_package, until};
use tokio::process::Child;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");
/// Both applications share the build of their dependencies.
const TARGET: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/package");
const PACKAGE: &str = concat!("tower-singleflight-", env!("CARGO_PKG_VERSION"));

#[tokio::test]
async fn readme_example_runs_from_the_package() {
    let outside = tempfile::tempdir().unwrap();
    run(cargo(CHECKOUT.as_ref()).args(["package", "--package=tower-singleflight", "--no-verify", "--allow-dirty"]));
    run(Command::new("tar").arg("-xzf").arg(format!("{TARGET}/package/{PACKAGE}.crate")).current_dir(&outside));

    let program = build(&outside.path().join("from-package"), &format!("path = \"../{PACKAGE}\""));
    assert_replicas_share(&program, outside.path()).await;
}

#[tokio::test]
async fn readme_example_runs_from_a_git_url() {
    let outside = tempfile::tempdir().unwrap();
    let program = build(&outside.path().join("from-git"), &format!("git = \"file://{CHECKOUT}\""));
    assert_replicas_share(&program, outside.path()).await;
}

fn cargo(directory: &Path) -> Command {
    let mut cargo = without_package(env!("CARGO"));
    cargo.current_dir(directory).env("CARGO_TARGET_DIR", TARGET).env("CARGO_INCREMENTAL", "0");
    cargo
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Builds the example with the dependencies that the README names, and with the version requirement of the releases.
fn build(directory: &Path, source: &str) -> PathBuf {
    let name = directory.file_name().unwrap().to_str().unwrap();
    let (_, rest) = include_str!("../../README.md").split_once("```rust,no_run\n").unwrap();
    let (program, _) = rest.split_once("```").unwrap();
    let manifest = format!(
        r#"
        package = {{ name = "{name}", edition = "2024" }}
        workspace = {{}}
        profile.dev.debug = false

        [dependencies]
        axum = "0.8"
        tokio = {{ version = "1", features = ["full"] }}
        tower-singleflight = {{ version = "0.1.0", {source} }}
        "#
    );

    fs::create_dir_all(directory.join("src")).unwrap();
    fs::write(directory.join("src/main.rs"), program).unwrap();
    fs::write(directory.join("Cargo.toml"), manifest).unwrap();
    // A new release of a dependency must not fail an old commit.
    fs::copy(Path::new(CHECKOUT).join("Cargo.lock"), directory.join("Cargo.lock")).unwrap();

    run(cargo(directory).arg("build"));
    Path::new(TARGET).join("debug").join(name)
}

/// Waits until both replicas have answered a request for a new product with one query. They connect to Redis in the background, and
/// each queries for itself until then.
async fn assert_replicas_share(program: &Path, directory: &Path) {
    let redis = Server::start_with(&[]);
    let first = Replica::start(program, &redis, directory.join("first")).await;
    let second = Replica::start(program, &redis, directory.join("second")).await;

    let mut id = 0;
    until(1, async || {
        id += 1;
        let pages = tokio::join!(first.product(id), second.product(id));
        assert_eq!(pages, (format!("product {id}\n"), format!("product {id}\n")));
        (first.output() + &second.output()).matches(&format!("querying product {id}\n")).count()
    })
    .await;
}

struct Replica {
    _process: Child,
    output: PathBuf,
}

impl Replica {
    async fn start(program: &Path, redis: &Server, output: PathBuf) -> Self {
        let mut command = tokio::process::Command::new(program);
        command.arg("127.0.0.1:0").env("REDIS_URL", redis.url()).stdout(File::create(&output).unwrap());

        let replica = Self { _process: command.kill_on_drop(true).spawn().unwrap(), output };
        until(true, async || replica.output().contains('\n')).await;
        replica
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    async fn product(&self, id: u64) -> String {
        let output = self.output();
        let origin = output.lines().next().unwrap().strip_prefix("listening on ").unwrap();
        reqwest::get(format!("{origin}/products/{id}")).await.unwrap().text().await.unwrap()
    }
}
