//! The rules that shadow mode suggests without a router, and those that it must not suggest.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use axum::{
    Router,
    extract::{Request, State},
    routing::any,
};
use support::log::Log;
use tokio::time::sleep;
use tower::Layer;
use tower_singleflight::{Invalidation, Mode, backend::Memory};

use super::{read, shadow};
use crate::http::support::{get, millis, request, secs, spawn, text};

/// Applies the calls in a text, as the compiler would.
pub(super) fn paste(invalidation: Invalidation, text: &str) -> Invalidation {
    let invalidation = if text.contains(".everything()") { invalidation.everything() } else { invalidation };
    text.split(".route(").skip(1).fold(invalidation, |invalidation, call| {
        let arguments = format!("[{}]]", call.split_once("])").unwrap().0);
        let (write, reads): (String, Vec<String>) = serde_json::from_str(&arguments).unwrap();
        invalidation.route(&write, &reads)
    })
}

/// A write changes `/list` as its query says.
async fn handle(State(version): State<Arc<AtomicU32>>, request: Request) -> String {
    match request.uri().query() {
        Some("now") => _ = version.fetch_add(1, Relaxed),
        Some("early") => {
            version.fetch_add(1, Relaxed);
            sleep(millis(600)).await;
        }
        Some("late") => {
            tokio::spawn(async move {
                sleep(millis(600)).await;
                version.fetch_add(1, Relaxed);
            });
            return String::new();
        }
        _ => {}
    }

    let version = version.load(Relaxed);
    match request.uri().to_string().as_str() {
        "/list" | "/about?sorted" => version.to_string(),
        // Each write changes one of 50 companies.
        uri => uri.strip_prefix("/companies/").map_or(0, |id| (version + id.parse::<u32>().unwrap()) / 50).to_string(),
    }
}

/// Reads two pages ten times a second for 100 s, and sends the requests of each step to another replica, unless their method
/// is `READ`. Returns the logged code.
async fn advice(invalidation: Invalidation, requests: impl Fn(usize) -> Vec<String>) -> Vec<String> {
    let log = Log::install();
    let memory = Memory::new();
    let version = Arc::default();
    let [reader, writer] = [memory.replica(), memory.replica()].map(|memory| {
        let layer = shadow(&memory).ttl(secs(600)).invalidation(invalidation.clone());
        let app = Router::new().route_service("/live", layer.clone().mode(Mode::On).layer(any(async || "on")));
        Router::new().fallback_service(layer.layer(app.fallback(handle).with_state(Arc::clone(&version))))
    });

    for step in 0..1000 {
        for page in ["/list", "/about"] {
            read(&reader, get(page)).await;
        }
        for (method, uri) in requests(step).iter().filter_map(|line| line.split_once(' ')) {
            let (replica, method) = if method == "READ" { (&reader, "GET") } else { (&writer, method) };
            let response = spawn(replica, request(method, uri, &[], ""));
            tokio::spawn(async { text(response.await.unwrap()).await });
        }
        sleep(millis(80)).await;
    }

    let lines = log.take();
    assert!(
        lines
            .iter()
            .filter(|line| line.contains(".route("))
            .all(|line| line.contains("`.verify(0.01)`") && line.contains(" comparisons"))
    );
    lines
        .iter()
        .filter_map(|line| Some(line.split_once("`Invalidation`: `")?.1.split_once('`')?.0.to_owned()))
        .collect()
}

fn everything() -> Invalidation {
    Invalidation::new().everything()
}

fn every(steps: usize, requests: &[&str]) -> impl Fn(usize) -> Vec<String> {
    move |step| requests.iter().filter(|_| step % steps == 0).map(|request| (*request).to_owned()).collect()
}

/// Fails if a write is cleared because its effect shows before or after its response.
#[tokio::test(start_paused = true)]
async fn frequent_write_gets_the_routes_that_it_changes() {
    for write in ["PATCH /items/7?now", "PATCH /items/7?early", "PATCH /items/7?late"] {
        let traffic = |step| [every(30, &[write])(step), every(1, &["POST /views"])(step)].concat();
        let last = advice(everything(), traffic).await.pop().unwrap();
        assert_eq!(last, r#".route("PATCH /items/{id}", ["/list"]).route("POST /views", [])"#, "{write}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_seldom_changes_a_page_gets_no_empty_rule() {
    let traffic = |step| every(10, &[if step % 100 == 50 { "POST /votes?now" } else { "POST /votes" }])(step);
    assert_eq!(advice(everything(), traffic).await, [r#".route("POST /votes", ["/list"])"#]);
}

#[tokio::test(start_paused = true)]
async fn writes_that_come_together_are_both_blamed() {
    let expected = r#".route("POST /audit", ["/list"]).route("POST /orders", ["/list"])"#;
    assert_eq!(advice(everything(), every(10, &["POST /audit", "POST /orders?now"])).await, [expected]);
    // Without a comparison that lacks it, a write cannot be told from a clock.
    assert_eq!(advice(everything(), every(1, &["POST /orders?now"])).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rare_write_is_left_to_everything() {
    assert_eq!(advice(everything(), every(100, &["PUT /items/7?now"])).await, [""; 0]);
    assert_eq!(advice(Invalidation::new(), every(100, &["PUT /items/7?now"])).await, [".everything()"]);
}

#[tokio::test(start_paused = true)]
async fn existing_rule_gets_only_its_missing_target() {
    let with = |target| advice(everything().route("PUT /items/{id}", [target]), every(30, &["PUT /items/7?early"]));
    assert_eq!(with("/list").await, [""; 0]);
    assert_eq!(with("/about").await, [r#".route("PUT /items/{id}", ["/list"])"#]);
}

/// Fails if an empty rule overlooks a route that was read once on another replica, or that is already on.
#[tokio::test(start_paused = true)]
async fn route_that_was_never_compared_is_a_target() {
    let traffic =
        |step| [every(1, &["POST /views"])(step), every(1000, &["GET /report", "GET /live"])(step + 990)].concat();
    assert_eq!(advice(everything(), traffic).await, [r#".route("POST /views", ["/live", "/report"])"#]);
}

/// Fails if a rule would not parse, or would take other writes out of `everything()`, or if invented routes hide a frequent one.
#[tokio::test(start_paused = true)]
async fn guessed_route_is_no_catch_all() {
    let frequent = ["POST /7", "POST /a/b/c/d", "post /lower", "POST /dots/...", "POST /items/7", "POST /views"];
    let traffic = |step: usize| {
        let invented: String = step.to_string().bytes().map(|digit| char::from(digit + 49)).collect();
        [vec![format!("POST /items/{invented}")], every(5, if step > 300 { &frequent } else { &[] })(step)].concat()
    };
    assert_eq!(advice(everything(), traffic).await, [r#".route("POST /views", [])"#]);
}

/// Fails if the changes of pages that are seldom read pass for a job, because each of their comparisons contains the write.
#[tokio::test(start_paused = true)]
async fn write_that_changes_cold_pages_is_not_cleared() {
    let cold_variant =
        |step| [every(3, &["POST /apply?now"])(step), every(400, &["READ /about?sorted"])(step)].concat();
    let rules = advice(everything(), cold_variant).await;
    assert!(rules.iter().all(|rule| rule.contains("/about")), "{rules:?}");

    let many =
        |step: usize| [every(10, &["POST /apply?now"])(step), vec![format!("READ /companies/{}", step % 50)]].concat();
    assert_eq!(advice(everything(), many).await, [r#".route("POST /apply", ["/companies/{id}", "/list"])"#]);
}
