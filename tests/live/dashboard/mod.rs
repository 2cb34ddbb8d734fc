//! The dashboard and the alerts in `examples/dashboard`, with a real Prometheus.

mod clients;
mod prometheus;

use std::{fs, process::Command};

use serde_json::Value;
use tokio::{task::JoinSet, time::timeout};

use self::{
    clients::Clients,
    prometheus::{Prometheus, now},
};
use crate::support::{PATIENCE, Server, example, replica::Replica, until};

const DASHBOARD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/dashboard/grafana.json");
const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/dashboard/alerts.yml");

/// Returns the queries of each panel.
fn panels() -> Vec<Vec<String>> {
    let dashboard: Value = serde_json::from_slice(&fs::read(DASHBOARD).unwrap()).unwrap();
    let queries = |panel: &Value| {
        let queries = panel["targets"].as_array().expect("a panel has queries").iter();
        queries.map(|query| query["expr"].as_str().expect("a query is a text").to_owned()).collect()
    };
    dashboard["panels"].as_array().expect("a dashboard has panels").iter().map(queries).collect()
}

/// Returns the offload ratio as the guide defines it.
fn documented_ratio() -> String {
    let (_, section) = include_str!("../../../docs/observability.md").split_once("## Dashboard and alerts").unwrap();
    section.split_once("```text").unwrap().1.split_once("```").unwrap().0.to_owned()
}

/// Replaces the variables of a query, as Grafana does.
fn filled(query: &str) -> String {
    let query = query.replace("$__rate_interval", "1m").replace("$layer", ".*");
    assert!(!query.contains('$'), "an unknown variable in {query}");
    query
}

/// Returns the metrics of an expression, with their labels.
fn selectors(expression: &str) -> Vec<String> {
    let parts = expression.match_indices("singleflight_").map(|(start, _)| &expression[start..]);
    let selector = |part: &str| {
        let name = part.find(|char: char| !char.is_ascii_lowercase() && char != '_').unwrap_or(part.len());
        let labels = part[name..].starts_with('{').then(|| part.find('}').expect("the labels end"));
        part[..labels.map_or(name, |end| end + 1)].to_owned()
    };
    parts.map(selector).collect()
}

#[test]
fn alerts_fire_only_after_their_fault() {
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/live/dashboard/alerts.yml");
    for args in [["check", "rules", ALERTS], ["test", "rules", tests]] {
        let output =
            Command::new("promtool").args(args).output().expect("prometheus is installed: run `./test servers`");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    }
}

/// Fails if a panel stays empty, if an alert does not notice its fault, or if a request or an execution is not counted once.
#[tokio::test]
async fn dashboard_shows_faults_and_the_exact_share_of_executions_spared() {
    example::build();
    let mut server = Server::start_with(&[]);
    let args =
        ["--metrics", "--work-ms", "20", "--result-ttl-ms", "100", "--lock-ttl-ms", "900", "--max-executions", "64"];
    let replicas = [Replica::start("r1", &server.url(), &args).await, Replica::start("r2", &server.url(), &args).await];
    let places = replicas.each_ref().map(Replica::place);
    let start = now();
    let prometheus = Prometheus::start(&places).await;
    let alert = async |name: &str| {
        prometheus.until(&format!("count(count by (alertname) (ALERTS{{alertname=\"{name}\"}}))"), 1.0).await;
    };
    prometheus.until("sum(singleflight_backend_connected{connection=\"commands\"})", 2.0).await;
    prometheus.until("sum(singleflight_backend_breaker_open)", 0.0).await;

    // A request loses its lease if Redis loses its data during the work. On a busy machine, the work can end before that.
    let mut flushed = 0;
    until(true, async || {
        flushed += 1;
        let mut client = replicas[0].client().await;
        let slow = client.send(&format!("/report/0?work_ms=1000&round={flushed}")).await;
        until(flushed, async || replicas[0].executions().await).await;
        let () = server.run(&["FLUSHALL"]).await;
        let reply = timeout(PATIENCE, slow).await.expect("the request without a lease hangs").unwrap().unwrap();
        reply.outcome == "bypassed: lease lost"
    })
    .await;
    alert("SingleflightLeasesLost").await;

    // A full Redis leaves the connections up and the breakers closed, so its alert needs the refusals.
    let () = server.run(&["CONFIG", "SET", "maxmemory", "1"]).await;
    replicas[0].client().await.get("/report/200").await.unwrap();
    prometheus.until("sum(increase(singleflight_backend_failures_total{kind=\"refused\"}[2m])) > bool 0", 1.0).await;
    let () = server.run(&["CONFIG", "SET", "maxmemory", "0"]).await;

    // This client leaves before its response. Its execution stays in flight for a minute.
    let started = replicas[0].executions().await + 1;
    let hung = tokio::spawn(reqwest::get(format!("http://{}/report/201?work_ms=3600000", places[0])));
    until(started, async || replicas[0].executions().await).await;
    hung.abort();
    prometheus.until("sum(singleflight_requests_total{outcome=\"cancelled\"})", 1.0).await;

    let clients = Clients::start(&places);
    server.kill();
    alert("SingleflightWithoutRedis").await;
    server.restart().await;
    prometheus.until("sum(singleflight_backend_connected{connection=\"commands\"})", 2.0).await;
    // The panels need some traffic with Redis.
    let before = replicas[0].stats().await.led;
    until(true, async || replicas[0].stats().await.led > before + 20).await;

    server.pause();
    // A breaker opens after three timeouts. The clients alone may send fewer commands before their replica skips the slow Redis.
    let cold = places.iter().flat_map(|place| (100..104).map(move |report| format!("http://{place}/report/{report}")));
    let cold: JoinSet<_> = cold.map(async |url| reqwest::get(url).await.unwrap().bytes().await.unwrap()).collect();
    let cold = timeout(PATIENCE, cold.join_all()).await.expect("a request hangs while redis does").len() as u64;
    prometheus.until("sum(singleflight_backend_breaker_open)", 2.0).await;
    server.resume();
    prometheus.until("sum(singleflight_backend_breaker_open)", 0.0).await;

    // Redis asks for a password that the replicas do not have.
    let mut connection = server.connection().await;
    for command in ["CONFIG SET requirepass secret", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"] {
        let words: Vec<_> = command.split(' ').collect();
        let _: redis::Value = redis::cmd(words[0]).arg(&words[1..]).query_async(&mut connection).await.unwrap();
    }
    alert("SingleflightCredentialsFailing").await;

    let requests = (clients.stop().await + cold + flushed + 2) as f64;
    let executions = (replicas[0].executions().await + replicas[1].executions().await) as f64;
    prometheus.until("sum(singleflight_requests_total)", requests).await;
    prometheus.until("sum(singleflight_executions_total) + sum(singleflight_in_flight)", executions).await;
    let panels = panels();
    let expected = format!("1 - (sum(singleflight_executions_total) + 1) / {requests}");
    for ratio in [filled(&panels[0][0]), documented_ratio()] {
        let ratio = ratio.replace("rate(", "(").replace("[1m]", "").replace("[5m]", "");
        let error = prometheus.value(&format!("abs(({ratio}) - ({expected}))")).await;
        assert!(error.is_some_and(|error| error < 1e-9), "{ratio} is off by {error:?}");
    }

    assert!(panels.len() <= 12, "{} panels", panels.len());
    let rules = prometheus.api("rules", &[]).await;
    let rules = rules["groups"][0]["rules"].as_array().expect("the group has rules");
    let alerts = rules.iter().flat_map(|rule| selectors(rule["query"].as_str().expect("a rule has a query")));
    // This example has no idempotency keys. `it unknown_outcomes_start_at_zero` checks that selector.
    let alerts = alerts.filter(|selector| !selector.contains("outcome_unknown"));
    let queries: Vec<_> = panels.concat().iter().map(|query| filled(query)).chain(alerts).collect();
    assert!(queries.len() > 20, "{queries:?}");
    let mut empty = Vec::new();
    for query in queries {
        if prometheus.values_since(start, &query).await.is_empty() {
            empty.push(query);
        }
    }
    assert!(empty.is_empty(), "no data:\n{}", empty.join("\n"));
}
