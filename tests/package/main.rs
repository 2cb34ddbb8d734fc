//! The README's example outside the checkout, built from the package. A git URL, which has the last commit, must find the crate too.

mod hung_reads;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use futures_util::future::join_all;
use support::{Server, example::without_package, matrix::is_whole_matrix, platforms, until};
use tokio::process::Child;

#[tokio::test]
async fn readme_example_runs_from_the_package() {
    assert_replicas_share(outside("package").as_ref()).await;
}

/// The commit has the same sources as the package, so only the whole matrix compiles them again.
#[tokio::test]
async fn readme_example_finds_the_crate_at_a_git_url() {
    let dependency = outside("git-tree");
    assert!(dependency.starts_with("tower-singleflight v0.3.") && dependency.contains("(file://"), "{dependency}");

    if is_whole_matrix() {
        assert_replicas_share(outside("git").as_ref()).await;
    }
}

/// Returns the line that `tests/scripts/outside` prints.
fn outside(subcommand: &str) -> String {
    let mut script = without_package(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts/outside"));
    let output = script.arg(subcommand).output().unwrap();
    assert!(output.status.success(), "{script:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

/// Waits until both replicas have answered a burst of different visitors with one query, for a public page behind each of three
/// platforms, and for a personal one. They connect to Redis in the background, and each queries for itself until then.
async fn assert_replicas_share(program: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let redis = Server::start_with(&[]);
    let first = Replica::start(program, &redis, directory.path().join("first")).await;
    let second = Replica::start(program, &redis, directory.path().join("second")).await;
    let replicas = [&first, &second];
    let queries = |id| (first.output() + &second.output()).matches(&format!("querying product {id}\n")).count();
    let client = reqwest::Client::new();

    let mut id = 0;
    let chosen: Vec<_> =
        platforms::all().into_iter().filter(|it| ["Heroku", "Render", "Vercel"].contains(&it.name)).collect();
    assert_eq!(chosen.len(), 3);
    for platform in chosen {
        until(1, async || {
            id += 1;
            let path = format!("/products/{id}");
            let visit = |number: usize| replicas[number % 2].get(&client, &path, platform.any_visitor(&path, number));
            assert_eq!(join_all((0..100).map(visit)).await, vec![format!("product {id}\n"); 100]);
            queries(id)
        })
        .await;
    }

    until(1, async || {
        id += 1;
        let path = format!("/offers/{id}");
        let visit =
            |number: usize| replicas[number % 2].get(&client, &path, vec![("cookie".into(), format!("id={number}"))]);
        let expected: Vec<_> = (0..10).map(|number| format!("for Some(\"id={number}\"): product {id}\n")).collect();
        assert_eq!(join_all((0..10).map(visit)).await, expected);
        queries(id)
    })
    .await;
}

struct Replica {
    /// Dropping it kills the program.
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

    fn url(&self, path: &str) -> String {
        let output = self.output();
        format!("{}{path}", output.lines().next().unwrap().strip_prefix("listening on ").unwrap())
    }

    async fn get(&self, client: &reqwest::Client, path: &str, headers: platforms::Headers) -> String {
        let request =
            headers.into_iter().fold(client.get(self.url(path)), |request, (name, value)| request.header(name, value));
        request.send().await.unwrap().text().await.unwrap()
    }
}
