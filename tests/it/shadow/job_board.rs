//! A job board whose owner follows all the advice of shadow mode.
//!
//! It has a `POST` that only counts, a frequent write that changes one page, a frequent one that changes a list, a rare one, a background
//! job, a page with a clock, and a user menu whose cookie is wrongly ignored. `JOB_BOARD_SEED=7` draws other traffic.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    extract::{Request, State},
    http::Method,
    routing::any,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use support::log::Log;
use tokio::time::{Instant, sleep};
use tower_singleflight::{Identity, Invalidation, Mode, SingleflightLayer, backend::Memory};

use super::{advice::paste, page_data};
use crate::http::support::{get_with, is_hit, millis, request, secs, send, text};

const READS: [&str; 7] = ["/jobs", "/jobs/{id}", "/companies", "/featured", "/about", "/clock", "/menu"];
const WRITES: [&str; 3] = ["/jobs/{id}/view", "/jobs/{id}/apply", "/reviews"];

/// The version of each page.
#[derive(Clone)]
struct Database(Arc<Mutex<BTreeMap<String, u32>>>, Instant);

impl Database {
    fn change(&self, pages: &[&str]) {
        for page in pages {
            *self.0.lock().unwrap().entry((*page).into()).or_default() += 1;
        }
    }

    fn render(&self, request: &Request) -> String {
        match request.uri().path() {
            "/clock" => self.1.elapsed().as_secs().to_string(),
            "/menu" => format!("{:?}", request.headers()["cookie"]),
            page => format!("{:?}", self.0.lock().unwrap().get(page)),
        }
    }
}

async fn handle(State(database): State<Database>, request: Request) -> String {
    let path = request.uri().path();
    match (request.method().as_str(), path.strip_suffix("/apply")) {
        ("DELETE", _) => database.change(&[path, "/jobs", "/featured"]),
        (_, Some(job)) => database.change(&[job]),
        _ if path == "/reviews" => database.change(&["/companies"]),
        _ => {}
    }
    let page = database.render(&request);
    sleep(millis(5)).await;
    page
}

#[derive(Clone, Default)]
struct Setup {
    invalidation: Invalidation,
    uncached: Vec<&'static str>,
    job_purges: bool,
}

#[derive(Debug, Default)]
struct Tally {
    hits: u32,
    wrong: u32,
    shown_rules: String,
}

/// Serves three minutes of traffic on two replicas.
async fn serve(setup: &Setup, mode: Mode, seed: u64) -> Tally {
    let memory = Memory::new();
    let database = Database(Arc::default(), Instant::now());
    let layers = [memory.replica(), memory.replica()].map(|memory| {
        let layer =
            SingleflightLayer::new(memory, "jobs").ttl(secs(3600)).identity(Identity::new().ignore_header("cookie"));
        layer.invalidation(setup.invalidation.clone()).verify(0.01).mode(mode)
    });
    let replicas = layers.clone().map(|layer| {
        let app = READS.iter().chain(&WRITES).fold(Router::new(), |app, route| match setup.uncached.contains(route) {
            true => app.route(route, any(handle).layer(layer.clone().mode(Mode::Off))),
            false => app.route(route, any(handle)),
        });
        app.layer(layer).with_state(database.clone())
    });

    let mut random = StdRng::seed_from_u64(seed);
    let mut tally = Tally::default();
    for step in 0..6000 {
        if step % 1500 == 700 {
            database.change(&["/featured", "/jobs"]);
            if setup.job_purges {
                layers[0].handle().apply_rules(Method::POST, "/rotate").await.unwrap();
            }
        }

        let job = format!("/jobs/{}", random.random_range(0..30_u32).min(random.random_range(0..30)));
        let cookie = format!("sid={}", random.random_range(0..6));
        let request = match random.random_range(0..100) {
            _ if step % 2000 == 1000 => request("DELETE", &job, &[], ""),
            0..25 => request("POST", &format!("{job}/view"), &[], ""),
            25..28 => request("POST", &format!("{job}/apply"), &[], ""),
            28..30 => request("POST", "/reviews", &[], ""),
            30..55 => get_with(&job, "cookie", &cookie),
            other => get_with(&READS[other % READS.len()].replace("/jobs/{id}", &job), "cookie", &cookie),
        };

        let expected = request.method().is_safe().then(|| database.render(&request));
        let response = send(&replicas[random.random_range(0..2)], request).await;
        tally.hits += u32::from(is_hit(&response));
        let page = text(response).await;
        tally.wrong += u32::from(expected.is_some_and(|expected| expected != page));
        sleep(millis(random.random_range(1..50))).await;
    }

    let rules: Option<Vec<String>> = serde_json::from_value(page_data(&memory).await["rules"]["jobs"].clone()).unwrap();
    Tally { shown_rules: rules.unwrap_or_default().concat(), ..tally }
}

async fn follow_advice(invalidation: Invalidation, seed: u64) {
    let log = Log::install();
    let shown =
        serve(&Setup { invalidation: invalidation.clone(), ..Setup::default() }, Mode::Shadow, seed).await.shown_rules;
    let mut lines = log.take();
    let logged: String = lines.iter().filter(|line| line.contains("suggests adding")).cloned().collect();
    let rules = r#".route("POST /jobs/{id}/apply", ["/jobs/{id}"]).route("POST /jobs/{id}/view", []).route("POST /reviews", ["/companies"])"#;
    assert_eq!(shown.trim_start_matches(".everything()"), rules, "seed {seed}");
    assert!(["/clock", "/menu", "/featured", "DELETE"].iter().all(|name| !logged.contains(name)), "seed {seed}");

    lines.retain(|line| line.contains("before you add any rule"));
    let says =
        |route: &str, remedy| lines.iter().any(|line| line.contains(&format!("{route:?}")) && line.contains(remedy));
    let advised = Setup {
        invalidation: paste(invalidation, &logged),
        uncached: READS
            .into_iter()
            .filter(|route| says(route, "`Mode::Off`") || says(route, "as a personal page does"))
            .collect(),
        job_purges: says("/featured", "let the job"),
    };
    let pasted = serve(&advised, Mode::On, seed + 1000).await;
    assert!(log.take().iter().all(|line| !line.contains("WARN")), "seed {seed}");

    let best = paste(Invalidation::new().everything(), rules)
        .route("DELETE /jobs/{id}", ["/jobs", "/jobs/{id}", "/featured"])
        .route("POST /rotate", ["/jobs", "/featured"]);
    let by_hand = serve(
        &Setup { invalidation: best, uncached: vec!["/clock", "/menu"], job_purges: true },
        Mode::On,
        seed + 1000,
    )
    .await;
    println!("seed {seed}: {} hits with the advice, {} by hand", pasted.hits, by_hand.hits);
    assert_eq!([pasted.wrong, by_hand.wrong], [0, 0], "seed {seed}");
    assert!(pasted.hits * 10 >= by_hand.hits * 9 && by_hand.hits > 2500, "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn advice_under_everything_is_right_and_nearly_as_good_as_rules_by_hand() {
    let seed = std::env::var("JOB_BOARD_SEED").map_or(1, |seed| seed.parse().unwrap());
    follow_advice(Invalidation::new().everything(), seed).await;
}

#[tokio::test(start_paused = true)]
async fn advice_without_everything_is_right_and_nearly_as_good_as_rules_by_hand() {
    follow_advice(Invalidation::new(), 2).await;
}
