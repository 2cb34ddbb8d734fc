//! The examples, with every flag and every route that they had in the release.

use std::{collections::BTreeSet, fs, path::Path, process::Stdio};

use axum::Router;
use http::{Method, Request};
use http_body_util::BodyExt;
use support::{
    Server,
    example::{self, Example},
    http2,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpListener,
    process::Command,
};

use crate::release::{self, ROOT};

/// A method, a path, a request body, and the status of the response.
type Route<'a> = (&'a str, &'a str, &'a str, u16);

async fn start(name: &str, flags: &str) -> Example {
    Example::start(name, &flags.split_whitespace().collect::<Vec<_>>()).await
}

async fn assert_routes(address: &str, routes: &[Route<'_>]) {
    for &(method, path, body, status) in routes {
        let request = reqwest::Client::new().request(method.parse().unwrap(), format!("http://{address}{path}"));
        let response = request.body(body.to_owned()).send().await.unwrap();
        assert_eq!(response.status(), status, "{method} {path}");
    }
}

/// Fails unless the response at `path` is a JSON object with these fields.
async fn assert_fields(address: &str, path: &str, fields: &[&str]) {
    let body = reqwest::get(format!("http://{address}{path}")).await.unwrap().bytes().await.unwrap();
    let object: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert!(fields.iter().all(|field| object.get(field).is_some()), "{path} must have {fields:?}: {object}");
}

/// Fails if an example, one of its flags or one of its routes is removed or renamed. The sources of the release name them all. The
/// tests below add values, methods and responses.
#[tokio::test]
async fn released_flags_and_routes_exist() {
    let examples = fs::read_dir(release::root().join("examples")).unwrap().map(|entry| entry.unwrap().path());
    let mut count = 0;
    for released in examples.filter(|directory| directory.join("main.rs").exists()) {
        let name = released.file_name().unwrap().to_str().unwrap();
        let released = source(&released);
        let current = source(&Path::new(ROOT).join("examples").join(name));
        let removed: Vec<_> = routes(&released).difference(&routes(&current)).copied().collect();
        assert!(removed.is_empty(), "{name} of the release has the routes {removed:?}");

        let flags = declared_flags(&released);
        count += flags.len();
        if flags.is_empty() {
            continue;
        }
        // These are not built with the others, because they need sqlx. `./test servers` runs them.
        let needs_sqlx = matches!(name, "blog" | "payments");
        let accepted = if needs_sqlx { declared_flags(&current) } else { flags_in_help(name).await };
        let removed: Vec<_> = flags.difference(&accepted).collect();
        assert!(removed.is_empty(), "{name} of the release has the flags {removed:?}");
    }
    assert!(count > 60, "only {count} flags are found in the release, so this test proves too little");
}

/// Returns the code of the example in a directory.
fn source(directory: &Path) -> String {
    let files = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let files = files.map(|entry| entry.unwrap().path()).filter(|file| file.extension().is_some_and(|end| end == "rs"));
    files.map(|file| fs::read_to_string(file).unwrap()).collect()
}

/// Returns the paths that are passed to axum's `route`. A rule with a method is none.
fn routes(source: &str) -> BTreeSet<&str> {
    let arguments = source.split(".route(").skip(1);
    arguments
        .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
        .filter(|path| path.starts_with('/'))
        .collect()
}

/// Returns the flags that clap derives from the fields of a `Parser`.
fn declared_flags(source: &str) -> BTreeSet<String> {
    let structs = source.split("#[derive(Parser)]").skip(1).map(|rest| rest.split("\n}").next().unwrap());
    let lines: Vec<_> = structs.flat_map(str::lines).map(str::trim).collect();
    let lines = lines.windows(2).filter(|pair| pair[0] != "#[command(subcommand)]").map(|pair| pair[1]);
    let fields = lines.filter_map(|line| line.trim_start_matches("pub ").split_once(": "));
    let is_name = |name: &&str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    fields.map(|(name, _)| name).filter(is_name).map(|name| format!("--{}", name.replace('_', "-"))).collect()
}

async fn flags_in_help(example: &str) -> BTreeSet<String> {
    let help = Command::new(example::build().join(example)).arg("--help").output().await.unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    // Descriptions mention flags too, but in backticks. An alias is listed in brackets.
    let words = help.split([' ', '\n', '[', ']', ',']);
    words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
}

#[tokio::test]
async fn axum_keeps_its_flags_and_routes() {
    let redis = Server::start_with(&[]);
    let flags = "--work-ms 1 --result-ttl-ms 60000 --warm-up 2 --lock-ttl-ms 60000 --redis-budget-ms 10000 --near-cache-mb 1 \
        --replica one --metrics --live-page --mode on --outage-ttl-ms 1000 --max-executions 2";
    let axum = start("axum", &format!("--redis {} {flags}", redis.url())).await;

    let routes = [
        ("GET", "/report/7?work_ms=2", "", 200),
        ("GET", "/report/7?mode=private", "", 200),
        ("GET", "/report/7?mode=fail", "", 500),
        ("DELETE", "/report/7", "", 401),
        ("GET", "/search?q=hats", "", 200),
        ("GET", "/staff/report/7", "", 401),
        ("POST", "/cleanup", "", 204),
        ("GET", "/metrics", "", 200),
        ("GET", "/singleflight", "", 200),
    ];
    assert_routes(&axum.place, &routes).await;
    assert_fields(&axum.place, "/report/7", &["report", "replica", "execution"]).await;
    assert_fields(&axum.place, "/stats", &["executions", "led", "joined", "hits", "stale", "bypassed"]).await;

    let report = format!("http://{}/report/7", axum.place);
    assert!(reqwest::get(&report).await.unwrap().headers().contains_key("x-outcome"));
    assert_eq!(reqwest::Client::new().delete(&report).bearer_auth("editor").send().await.unwrap().status(), 204);
    reqwest::get(format!("{report}?mode=panic")).await.expect_err("the handler panics");
}

#[tokio::test]
async fn gather_stats_keeps_its_flags_and_routes() {
    let redis = Server::start_with(&[]);
    let flags = "--replica one --work-ms 1 --wait-ms 60000 --lock-ttl-ms 60000";
    let other = Server::start_with(&[]);
    let server = start("gather-stats", &format!("--redis {} --redis {} {flags}", redis.url(), other.url())).await;

    assert_fields(&server.place, "/gather_stats", &["by", "waited_ms", "fence", "run", "after"]).await;
    assert_routes(&server.place, &[("GET", "/who", "", 200), ("GET", "/healthz", "", 200)]).await;
}

#[tokio::test]
async fn hyper_keeps_its_flags_and_routes() {
    let redis = Server::start_with(&[]);
    let hyper = start("hyper", &format!("--redis {} --work-ms 1 --result-ttl-ms 1000", redis.url())).await;

    assert_routes(&hyper.place, &[("GET", "/report/7", "", 200)]).await;
}

#[tokio::test]
async fn pages_keeps_its_flags_and_routes() {
    let redis = Server::start_with(&[]);
    let on_redis = start("pages", &format!("--redis {}", redis.url())).await;
    assert_routes(&on_redis.place, &[("GET", "/", "", 200)]).await;

    // Without Redis, `/purge` cannot fail on a slow machine.
    let pages = start("pages", "").await;
    let article = format!("http://{}/articles/7", pages.place);
    let routes = [
        ("GET", "/", "", 200),
        ("GET", "/articles/7", "", 200),
        ("GET", "/account", "", 200),
        ("PUT", "/articles/7", "", 204),
        ("POST", "/purge", &article, 204),
    ];
    assert_routes(&pages.place, &routes).await;
}

#[tokio::test]
async fn production_keeps_its_variables_and_routes() {
    let redis = Server::start_with(&[]);
    // The example keeps its database in the directory for temporary files.
    let files = tempfile::tempdir().unwrap();
    let environment =
        [("LISTEN", "127.0.0.1:0"), ("REDIS_URL", &redis.url()), ("TMPDIR", files.path().to_str().unwrap())];
    let production = Example::start_in("production", &[], &environment).await;

    let routes = [
        ("GET", "/products", "", 200),
        ("PUT", "/products/7", "cocoa", 200),
        ("GET", "/products/7", "", 200),
        ("DELETE", "/products/1", "", 200),
        ("GET", "/products/1", "", 404),
        ("GET", "/products/7/reviews", "", 200),
        ("POST", "/products/7/views", "", 200),
        ("GET", "/popular", "", 200),
        ("POST", "/login", "ada", 200),
        ("GET", "/account", "", 401),
        ("POST", "/account/reviews/7", "tasty", 401),
        ("GET", "/healthz", "", 200),
    ];
    assert_routes(&production.place, &routes).await;
}

#[tokio::test]
async fn quickstart_keeps_its_route() {
    let mut quickstart = Command::new(example::build().join("quickstart"));
    let mut quickstart = quickstart.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(quickstart.stdout.take().unwrap()).lines();
    let address = loop {
        let line = lines.next_line().await.unwrap().expect("it prints its address");
        if let Some(url) = line.strip_prefix("serving on http://") {
            break url.split('/').next().unwrap().to_owned();
        }
    };

    assert_routes(&address, &[("GET", "/report/7", "", 200)]).await;
}

#[tokio::test]
async fn reverse_proxy_keeps_its_flags() {
    let redis = Server::start_with(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, Router::new().fallback(async || "page")).await });

    let switches = "--collections --store-no-cache --cache-ranges --cache-post --request-directives --cache-errors \
        --normalize-headers --share-authorized --ignore-cookies --stream-followers";
    let with_value = |value| switches.split(' ').map(|switch| format!("{switch}={value} ")).collect::<String>();
    for flags in [
        "--policy route --ttl-ms 1000 --stale-while-revalidate-ms 1000 --stale-if-error-ms 1000 --max-body-kb 64",
        "--upstream-http2 --upstream-timeout-ms 60000 --body-timeout-ms 60000 --redis-budget-ms 1000 --near-cache-mb 1",
        "--policy origin --targeted CDN-Cache-Control,Edge-Control --max-ttl-ms 1000 --max-stale-ms 1000 \
            --revalidation-window-ms 1000 --heuristic-ttl-ms 1000",
        &format!("--policy origin {switches}"),
        &format!("--policy origin {}", with_value(true)),
        &format!("--rfc {}", with_value(false)),
        "--mode on --outage-ttl-ms 1000 --max-executions 2 --share-streams --idempotency-scope x-account",
        "--wait-timeout-ms 60000 --overload refuse --idempotency-scope x-account --idempotency-exempt 401,429",
        "--overload bypass --invalidate-everything --invalidate /items/{id}=/items,/items/{id} --invalidate /login= --settle-ms 1000",
        "--verify 0.5 --max-executions 2 --limit-bypassed",
        "--mode off",
        "--mode shadow",
    ] {
        let proxy =
            start("reverse-proxy", &format!("--upstream http://{upstream} --redis {} {flags}", redis.url())).await;
        assert_routes(&proxy.place, &[("GET", "/any/path", "", 200)]).await;
    }
}

#[tokio::test]
async fn stream_keeps_its_routes() {
    let stream = start("stream", "").await;

    assert_routes(&stream.place, &[("GET", "/", "", 200), ("POST", "/answer", "a prompt", 200)]).await;
}

#[tokio::test]
async fn tonic_keeps_its_flags_and_methods() {
    let redis = Server::start_with(&[]);
    let flags = "--redis-budget-ms 1000 --near-cache-mb 1 --work-ms 1 --outage-ttl-ms 1000 --max-executions 2";
    let tonic = start("tonic", &format!("--redis {} {flags}", redis.url())).await;

    let mut client = http2::client(&tonic).await;
    for method in ["SayHello", "Repeat", "Gather", "Chat"] {
        let call = Request::builder()
            .method(Method::POST)
            .uri(format!("http://{}/greeter.Greeter/{method}", tonic.place))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        // One message with the name `Ada`.
        let reply = client.send_request(call.body(http2::full("\0\0\0\0\x05\x0a\x03Ada")).unwrap()).await.unwrap();
        let body = reply.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().map(|trailers| trailers["grpc-status"].as_bytes()), Some(&b"0"[..]), "{method}");
    }
}

/// These examples run for seconds, which the live tests do. With `--help` at the end, they only parse the flags before it.
#[tokio::test]
async fn programs_keep_their_flags() {
    let parses = async |line: &str| {
        let mut words = line.split(' ');
        let mut program = Command::new(example::build().join(words.next().unwrap()));
        program.args(words).arg("--help").output().await.unwrap().status.success()
    };

    for line in [
        "client --upstream http://127.0.0.1:1/ --redis redis://127.0.0.1:1/ --workers 2 --requests 2 --work-ms 1",
        "axum --mode off",
        "axum --mode shadow",
        "group --redis redis://127.0.0.1:1/",
        "mutex --redis redis://127.0.0.1:1/ --redis redis://127.0.0.1:2/",
        "replicas --replicas 2 --requests 2 --rounds 1 --work-ms 1 --redis redis://127.0.0.1:1/",
        "replicas --topology single",
        "replicas --topology sentinel",
        "replicas --topology cluster",
        "reverse-proxy --redis redis://127.0.0.1:1/ state ada 7",
        "reverse-proxy --redis redis://127.0.0.1:1/ release ada 7",
        "reverse-proxy --redis redis://127.0.0.1:1/ resolve ada 7 201 paid text/plain",
        "stream --redis redis://127.0.0.1:1/",
    ] {
        assert!(parses(line).await, "{line}");
    }
    for line in ["group --no-such-flag", "replicas --topology no-such-value", "reverse-proxy no-such-command"] {
        assert!(!parses(line).await, "`--help` hides the error of `{line}`, so this test proves nothing");
    }
}
