//! The writes that shadow mode names before a mismatch.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Request, State},
    http::{Method, StatusCode},
    routing::any,
};
use serde_json::{Value, json};
use tokio::time::sleep;
use tower::Layer;
use tower_singleflight::{Invalidation, Mode, backend::Memory};

use super::{finding, findings, read, shadow};
use crate::http::support::{get, millis, own_uri, request, secs, send};

/// The versions of the articles and of the profiles.
type Data = Arc<[AtomicUsize; 2]>;

const ROUTES: [&str; 7] =
    ["/articles", "/articles/{id}", "/articles/{id}/favorite", "/profiles/{id}", "/users/{id}", "/login", "/refused"];

const PAGES: [&str; 4] = ["/api/articles?limit=10", "/api/articles/1", "/api/profiles/Ada", "/api/profiles/Bob"];

async fn handle(State(data): State<Data>, request: Request) -> Result<String, StatusCode> {
    let path = request.uri().path();
    let version = &data[usize::from(!path.starts_with("/articles"))];
    match path {
        _ if request.method() == Method::GET => {}
        "/login" => {}
        "/refused" => return Err(StatusCode::FORBIDDEN),
        _ => {
            version.fetch_add(1, Ordering::Relaxed);
            // The work that follows a commit.
            sleep(Duration::from_millis(request.uri().query().map_or(0, |delay| delay.parse().unwrap()))).await;
        }
    }
    Ok(version.load(Ordering::Relaxed).to_string())
}

/// Two replicas of a blog. Only the first receives writes, and only the second reads.
struct Blog {
    memory: Memory,
    writer: Router,
    reader: Router,
}

impl Blog {
    /// Unless the layer `sees_routes`, it is outside the router and has to guess them.
    fn new(invalidation: &Invalidation, sees_routes: bool) -> Self {
        let memory = Memory::new();
        let data = Data::default();
        let [writer, reader] = [memory.replica(), memory.replica()].map(|memory| {
            let layer = shadow(&memory).invalidation(invalidation.clone());
            let api = ROUTES.iter().fold(Router::new(), |api, route| api.route(route, any(handle)));
            let api = api.with_state(Arc::clone(&data));
            match sees_routes {
                true => Router::new().nest("/api", api.layer(layer)),
                false => Router::new().fallback_service(layer.layer(Router::new().nest("/api", api))),
            }
        });
        Self { memory, writer, reader }
    }

    async fn read_pages(&self) {
        for page in PAGES {
            read(&self.reader, get(page)).await;
        }
        sleep(millis(500)).await;
    }

    /// Reads all pages after each of some writes. Returns the number of mismatches and of comparisons.
    async fn run(&self) -> [u64; 2] {
        self.read_pages().await;
        for (method, uri) in [
            ("POST", "/api/login"),
            ("POST", "/api/articles/1/favorite"),
            ("POST", "/api/login"),
            ("PUT", "/api/users/7"),
            ("DELETE", "/api/articles/2"),
        ] {
            read(&self.writer, request("POST", "/api/refused", &[], "")).await;
            read(&self.writer, request(method, uri, &[], "")).await;
            self.read_pages().await;
        }

        let rows = findings(&self.memory).await;
        let sum = |name: &str| rows.iter().map(|row| row[name].as_u64().unwrap()).sum::<u64>();
        [sum("over_time") + sum("concurrent"), sum("comparisons")]
    }
}

/// Returns the column "Changed after" of the live page for a route.
async fn writes_before(blog: &Blog, route: &str) -> Value {
    findings(&blog.memory).await.iter().find(|row| row["route"] == route).unwrap()["writes"].clone()
}

/// Fails if a write on another replica is missed, or if one that was refused or has changed nothing is named.
#[tokio::test(start_paused = true)]
async fn mismatch_names_the_writes_of_another_replica() {
    let blog = Blog::new(&own_uri(), true);
    blog.run().await;

    let expected = json!({ "DELETE /api/articles/{id}": 1, "POST /api/articles/{id}/favorite": 1 });
    assert_eq!(writes_before(&blog, "/api/articles").await, expected);
    assert_eq!(writes_before(&blog, "/api/profiles/{id}").await, json!({ "PUT /api/users/{id}": 2 }));
}

/// Fails if outdated responses are not counted, or if rules for the routes and writes that the live page names leave a mismatch.
#[tokio::test(start_paused = true)]
async fn rules_for_the_named_writes_end_the_mismatches() {
    for sees_routes in [true, false] {
        let blog = Blog::new(&own_uri(), sees_routes);
        assert_eq!(blog.run().await, [12, 20]);

        let mut rules = own_uri();
        for row in findings(&blog.memory).await {
            for write in row["writes"].as_object().into_iter().flat_map(|writes| writes.keys()) {
                // A guessed route ends in `*` after three segments, and each write changes the pages of all ids.
                let target = row["route"].as_str().unwrap().replace("{id}", "{any}");
                rules = rules.route(&write.replace("/*", "/{*rest}"), [target.as_str()]);
            }
        }
        assert_eq!(Blog::new(&rules, sees_routes).run().await[0], 0, "{rules:?}");
    }
}

/// Fails if a write is missed because a reader saw its commit before its handler had responded.
#[tokio::test(start_paused = true)]
async fn write_is_named_if_it_responds_after_the_mismatch() {
    let blog = Blog::new(&own_uri(), true);
    blog.read_pages().await;
    let write = send(&blog.writer, request("PUT", "/api/users/7?600", &[], ""));
    tokio::join!(biased; write, blog.read_pages());
    sleep(secs(2)).await;

    assert_eq!(writes_before(&blog, "/api/profiles/{id}").await, json!({ "PUT /api/users/{id}": 2 }));
}

/// Fails if a rollout route by route hides the writes of the routes that are on, or if those are noted long after it has ended.
#[tokio::test(start_paused = true)]
async fn write_of_a_clone_that_is_on_is_named_during_the_trial() {
    for (pause, expected) in [(1, json!({ "PUT /users/{id}": 1 })), (301, Value::Null)] {
        let memory = Memory::new();
        let layer = shadow(&memory).ttl(secs(3600)).invalidation(own_uri());
        let app = Router::new()
            .route("/users/{id}", any(handle).layer(layer.clone().mode(Mode::On)))
            .route("/profiles/{id}", any(handle).layer(layer))
            .with_state(Data::default());

        read(&app, get("/profiles/Ada")).await;
        sleep(secs(pause)).await;
        read(&app, request("PUT", "/users/7", &[], "")).await;
        read(&app, get("/profiles/Ada")).await;
        sleep(secs(2)).await;
        let row = finding(&memory).await;
        assert_eq!((&row["over_time"], &row["writes"]), (&json!(1), &expected));
    }
}
