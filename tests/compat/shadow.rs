//! The fingerprints of shadow mode. If the versions computed those of a group differently, each deploy would report its values as wrongly
//! shared. Those of a page are compared only within one build.

use tower_singleflight::group::GroupKey;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    commands::{Command, Key, Layer, Page},
    observe::until,
    process::Replica,
    samples::{get, lines, page, request, value},
};

/// What shadow mode has found for a call.
#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    NoFingerprint,
    Equal,
    Different,
}

/// Returns calls whose results contain `text`.
fn calls(text: &str) -> Vec<Command> {
    let get =
        |path, headers, page| Command::Request { request: request(Layer::Shadow, "GET", path, headers, ""), page };
    let headers = [
        ("content-type", "text/html"),
        ("link", "</a.css>; rel=preload"),
        ("link", "</b.css>; rel=preload"),
        // Fingerprints leave these out.
        ("date", "Sat, 21 Nov 2026 12:00:00 GMT"),
        ("x-response-time", "3"),
    ];
    let vary = [("vary", "accept-language")];

    let mut calls = vec![
        get("/shadow/body", &[("x-plan", "gold"), ("cookie", "_ga=1"), ("x-request-id", "7")], page(&headers, text)),
        get("/shadow/header", &[], Page { status: 301, ..page(&[("location", text)], "") }),
        get("/shadow/trailers", &[], Page { trailers: lines(&[("x-checksum", text)]), ..page(&[], "body") }),
        get("/shadow/languages", &[("accept-language", "da")], page(&vary, &format!("dansk {text}"))),
        get("/shadow/languages", &[("accept-language", "de")], page(&vary, &format!("Deutsch {text}"))),
        Command::Run { key: Key::Shadow(500), value: value(text, &["kept"]) },
    ];
    let sampled = (600..).filter(|number| is_sampled(*number)).take(8);
    calls.extend(sampled.map(|number| Command::Run { key: Key::Sampled(number), value: value(text, &[]) }));
    calls
}

/// Returns whether shadow mode observes a key with `shadow_sample(0.5)`. All replicas must choose the same keys.
fn is_sampled(number: u64) -> bool {
    let key = number.add_to(tower_singleflight::Key::builder("group").part("values").part(1_u32.to_be_bytes()));
    xxh3_64(key.finish().canonical()) < u64::MAX / 2
}

/// Executes a call, and waits until shadow mode has finished with it.
pub async fn observe(replica: &Replica, call: &Command) -> Finding {
    let counters = [
        "singleflight_shadow_requests_total",
        "singleflight_shadow_comparisons_total",
        "singleflight_shadow_mismatches_total",
    ];
    let before = replica.counts(counters).await;

    replica.ask::<serde_json::Value>(call.clone()).await;
    until(before[0] + 1, async || replica.counts(counters).await[0]).await;
    replica.execute(Command::Drain).await;

    let after = replica.counts(counters).await;
    match (after[1] - before[1], after[2] - before[2]) {
        (0, _) => Finding::NoFingerprint,
        (_, 0) => Finding::Equal,
        _ => Finding::Different,
    }
}

/// Executes a call, and waits for its mismatch, which is reported once no invalidation has followed it.
pub async fn assert_differs(replica: &Replica, call: &Command) {
    let mismatches = async || replica.counts(["singleflight_shadow_mismatches_total"]).await[0];
    let before = mismatches().await;
    observe(replica, call).await;
    until(before + 1, mismatches).await;
}

pub async fn write(replica: &Replica) {
    for call in calls("first") {
        assert_eq!(observe(replica, &call).await, Finding::NoFingerprint, "{call:?}");
    }
}

/// Fails if the fingerprint of a value is not found, cannot be read or has another digest, if that of a page is compared, or if one is served.
pub async fn assert_open(replica: &Replica) {
    for call in calls("first") {
        let expected = if matches!(call, Command::Run { .. }) { Finding::Equal } else { Finding::NoFingerprint };
        assert_eq!(observe(replica, &call).await, expected, "{call:?}");
    }
    for call in &calls("second")[..6] {
        assert_differs(replica, call).await;
    }

    assert_eq!(replica.request(&get("/shadow/body", &[]), &page(&[], "on")).await.outcome, "led");
    assert_eq!(replica.run(&Key::Number(500), &value("on", &[])).await.outcome, "led");
}

fn json_call(body: &str) -> Command {
    let request = request(Layer::Shadow, "GET", "/shadow/json", &[], "");
    Command::Request { request, page: page(&[("content-type", "application/json")], body) }
}

pub async fn write_json(replica: &Replica) {
    assert_eq!(observe(replica, &json_call(r#"{"a":1,"b":[2,{"c":3,"d":"4"}]}"#)).await, Finding::NoFingerprint);
}

pub async fn assert_json_is_not_compared(replica: &Replica) {
    assert_eq!(observe(replica, &json_call(r#"{"a":2}"#)).await, Finding::NoFingerprint);
}
