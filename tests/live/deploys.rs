//! A rolling deploy of two real executables, which `tests/helpers/builds` has.

use std::{env::consts::EXE_SUFFIX, fs, path::Path, process::Stdio};

use reqwest::{Client, StatusCode};
use support::{
    Server,
    example::{Example, build, within},
};

type Answer = (StatusCode, String);

/// Returns the answers of each replica to a stranger and to staff, for each page.
async fn visit(replicas: &[&Example]) -> Vec<Answer> {
    let client = Client::new();
    let mut answers = Vec::new();
    for replica in replicas {
        let get = |path| client.get(format!("http://{}{path}", replica.place));
        for request in [get("/news"), get("/report"), get("/report").bearer_auth("staff")] {
            let response = request.header("host", "site.test").send().await.unwrap();
            answers.push((response.status(), response.text().await.unwrap()));
        }
    }
    answers
}

async fn write(replica: &Example, text: &'static str) {
    let put = Client::new().put(format!("http://{}/news", replica.place)).header("host", "site.test");
    assert_eq!(put.body(text).send().await.unwrap().status(), StatusCode::OK);
}

/// Replaces the build without a login by the one with it, and back. Returns all answers, and the executions of `/news` before any write.
async fn roll(redis: Option<&str>) -> (Vec<Answer>, u64) {
    // On the file system of the builds. A link needs no open file, which a concurrent `fork` would keep busy.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let file = |name: &str| directory.path().join(name);
    let install = |name: &str, path: &Path| fs::hard_link(build().join(format!("{name}{EXE_SUFFIX}")), path).unwrap();
    let arguments: Vec<_> = directory.path().to_str().into_iter().chain(redis).collect();
    let start = async |name| Example::start_program(&file(name), &arguments, Stdio::inherit()).await;
    fs::write(file("text"), "first").unwrap();

    install("site-without-login", &file("site"));
    let old = start("site").await;
    let mut answers = visit(&[&old, &old]).await;

    // This replica runs the old build, although its path names the new one by the time that it builds its layer.
    install("site-with-login", &file(if cfg!(target_os = "linux") { "next" } else { "later" }));
    let overtaken = start("site").await;
    answers.extend(visit(&[&overtaken]).await);

    install("site-with-login", &file("new"));
    let new = [start("new").await, start("new").await];
    let all = [&new[0], &old, &new[1], &overtaken];
    answers.extend(visit(&all).await);
    let executions = fs::metadata(file("executions")).unwrap().len();

    for (writer, text) in [(&old, "second"), (&new[0], "third")] {
        write(writer, text).await;
        answers.extend(visit(&all).await);
    }

    drop((old, overtaken));
    answers.extend(visit(&[&new[0], &new[1]]).await);
    install("site-without-login", &file("restored"));
    answers.extend(visit(&[&start("restored").await, &new[1]]).await);
    (answers, executions)
}

/// Fails if a stranger receives the old build's page from the new one, if a write misses a build, or if replicas of one build share no page.
#[tokio::test]
async fn roll_has_the_answers_that_it_has_without_the_layer() {
    within(async {
        let server = Server::start_with(&[]);
        let (expected, uncached) = roll(None).await;
        let (answers, executions) = roll(Some(&server.url())).await;

        assert!(expected.iter().any(|(status, _)| *status == StatusCode::UNAUTHORIZED));
        assert_eq!(answers, expected);
        assert_eq!((executions, uncached), (2, 7));
    })
    .await;
}
