//! `SingleflightLayer` in axum, behind real servers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Json, Router,
    extract::{Path, Request, State},
    http::HeaderMap,
    routing::{get, post},
};
use reqwest::Client;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};
use tower::util::MapRequestLayer;
use tower_singleflight::{Identity, Invalidation, SingleflightLayer, backend::Memory};

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Counts how often the handlers run.
#[derive(Clone, Default)]
struct Executions(Arc<AtomicUsize>);

impl Executions {
    async fn work(&self) -> usize {
        let execution = self.0.fetch_add(1, Relaxed) + 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
        execution
    }
}

/// Starts a replica on a free port, and returns the port.
async fn start(app: Router) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, app).await });
    port
}

async fn text(client: &Client, url: impl reqwest::IntoUrl) -> String {
    client.get(url).send().await.unwrap().text().await.unwrap()
}

/// The shop: a product is cached for 5 s, and served stale for another 30 s while one replica refreshes it. Searches ignore
/// tracking parameters and the order of the query, and are cached for a minute.
fn shop(backend: Memory, executions: Executions) -> Router {
    let cached = SingleflightLayer::new(backend, "shop").ttl(secs(5)).stale_while_revalidate(secs(30));
    let search = cached.clone().ttl(secs(60)).key(|key| key.ignore_query(["utm_*"]).sort_query());

    Router::new()
        .route("/products/{id}", get(product).put(change))
        .route_layer(cached)
        // A layer applies to the routes above it. This route has its own one, and the last one has none.
        .route("/search", get(product_search).layer(search))
        .route("/health", get(async || "ok"))
        .with_state(executions)
}

async fn product(State(executions): State<Executions>, Path(id): Path<u64>) -> String {
    format!("product {id}, execution {}", executions.work().await)
}

async fn change() {}

async fn product_search(State(executions): State<Executions>) -> String {
    format!("search, execution {}", executions.work().await)
}

/// Fails if replicas that are addressed by different ports and names do not share.
#[tokio::test]
async fn two_replicas_execute_once_without_configuration() {
    let (memory, executions, client) = (Memory::new(), Executions::default(), Client::new());
    let ports =
        [start(shop(memory.replica(), executions.clone())).await, start(shop(memory, executions.clone())).await];
    let mut requests = JoinSet::new();
    for (number, host) in ["localhost", "127.0.0.1"].into_iter().cycle().take(20).enumerate() {
        let (client, url) = (client.clone(), format!("http://{host}:{}/products/7", ports[number / 2 % 2]));
        requests.spawn(async move { text(&client, url).await });
    }
    assert!(requests.join_all().await.iter().all(|product| product == "product 7, execution 1"));

    // A change is visible on all replicas at once.
    client.put(format!("http://localhost:{}/products/7", ports[0])).send().await.unwrap();
    assert_eq!(text(&client, format!("http://localhost:{}/products/7", ports[1])).await, "product 7, execution 2");
}

#[tokio::test]
async fn search_ignores_tracking_and_order_and_health_is_untouched() {
    let (executions, client) = (Executions::default(), Client::new());
    let url = format!("http://localhost:{}", start(shop(Memory::new(), executions)).await);
    for query in ["q=shoes&color=red", "color=red&q=shoes&utm_source=mail", "utm_medium=x&q=shoes&color=red"] {
        assert_eq!(text(&client, format!("{url}/search?{query}")).await, "search, execution 1", "{query}");
    }
    assert_eq!(text(&client, format!("{url}/search?q=boots")).await, "search, execution 2");
    assert_eq!(text(&client, format!("{url}/health")).await, "ok");
}

/// 20 tabs of one user are one execution, and two users never share a response.
#[tokio::test]
async fn users_share_only_with_themselves() {
    let per_user = Identity::new().partition_by(|request| request.headers.get("authorization").cloned());
    let layer = SingleflightLayer::new(Memory::new(), "profile").identity(per_user);
    // Nothing is cached, so the work must last until all tabs have arrived.
    let (arrivals, arrived) = watch::channel(0);
    let count = MapRequestLayer::new(move |request: Request| {
        arrivals.send_modify(|tabs| *tabs += 1);
        request
    });
    let profile = async move |State(executions): State<Executions>, headers: HeaderMap| {
        arrived.clone().wait_for(|tabs| *tabs == 40).await.unwrap();
        executions.work().await;
        headers["authorization"].to_str().unwrap().to_owned()
    };
    let executions = Executions::default();
    let app = Router::new().route("/me", get(profile)).layer(layer).layer(count).with_state(executions.clone());

    let (client, url) = (Client::new(), format!("http://localhost:{}/me", start(app).await));
    let mut tabs = JoinSet::new();
    for tab in 0..40 {
        let (request, token) = (client.get(&url), if tab % 2 == 0 { "Bearer ada" } else { "Bearer bob" });
        tabs.spawn(async move {
            let profile = request.header("authorization", token).send().await.unwrap().text().await.unwrap();
            assert_eq!(profile, token);
        });
    }
    tabs.join_all().await;
    assert_eq!(executions.0.load(Relaxed), 2);
}

/// From a request, from a background job, and from another process; and with the URI all its languages.
#[tokio::test]
async fn purge_by_uri_reaches_every_variant() {
    let (memory, executions) = (Memory::new(), Executions::default());
    let layer = |memory: &Memory| {
        SingleflightLayer::new(memory.clone(), "pages")
            .ttl(secs(60))
            .key(|key| key.header("accept-language"))
            .invalidation(Invalidation::new().also(|_| ["/pages/7"]))
    };
    let page = async |State(executions): State<Executions>| executions.work().await.to_string();
    let app = Router::new()
        .route("/pages/{id}", get(page))
        .route("/publish", post(async || "published"))
        .layer(layer(&memory))
        .with_state(executions);

    let (client, url) = (Client::new(), format!("http://localhost:{}", start(app).await));
    let pages = async || {
        let mut pages = Vec::new();
        for language in ["de", "da", "de"] {
            let request = client.get(format!("{url}/pages/7")).header("accept-language", language);
            pages.push(request.send().await.unwrap().text().await.unwrap());
        }
        pages
    };
    assert_eq!(pages().await, ["1", "2", "1"]);
    client.post(format!("{url}/publish")).send().await.unwrap();
    assert_eq!(pages().await, ["3", "4", "3"]);
    layer(&memory).handle().invalidate(format!("{url}/pages/7")).await.unwrap();
    assert_eq!(pages().await, ["5", "6", "5"]);
    let elsewhere = layer(&memory.replica());
    elsewhere.handle().invalidate("http://localhost/pages/7").await.unwrap();
    assert_eq!(pages().await, ["7", "8", "7"]);
}

/// The layer around a client: 10 callers, one request.
#[tokio::test]
async fn client_sends_identical_requests_once() {
    use tower::{Layer, ServiceExt, service_fn};

    let executions = Executions::default();
    let api = Router::new().route("/rates", get(async |State(rates): State<Executions>| Json(rates.work().await)));
    let url = format!("http://localhost:{}/rates", start(api.with_state(executions.clone())).await);

    let client = Client::new();
    let send = service_fn(move |request: http::Request<reqwest::Body>| {
        let client = client.clone();
        async move { client.execute(request.try_into()?).await.map(http::Response::<reqwest::Body>::from) }
    });
    let client = SingleflightLayer::new(Memory::new(), "rates").layer(send);
    let mut callers = JoinSet::new();
    for _ in 0..10 {
        let request = http::Request::get(&url).body(reqwest::Body::default()).unwrap();
        callers.spawn(client.clone().oneshot(request));
    }
    assert!(callers.join_all().await.into_iter().all(|response| response.unwrap().status() == 200));
    assert_eq!(executions.0.load(Relaxed), 1);
}

/// A unit test without Redis, without a server and without `Host`, on a paused clock.
#[tokio::test(start_paused = true)]
async fn handler_is_tested_on_a_paused_clock() {
    use axum::{body::Body, http::Request};
    use tower::ServiceExt;

    let executions = Executions::default();
    let app = shop(Memory::new(), executions.clone());
    let request = || app.clone().oneshot(Request::get("/products/7").body(Body::empty()).unwrap());
    let (one, two) = tokio::join!(request(), request());
    assert!(one.unwrap().status().is_success() && two.unwrap().status().is_success());
    assert_eq!(executions.0.load(Relaxed), 1);
    tokio::time::sleep(secs(36)).await;
    request().await.unwrap();
    assert_eq!(executions.0.load(Relaxed), 2);
}

/// Fails if the key of a request lacks the prefix that `Router::nest` removes from its path.
#[tokio::test]
async fn tenants_below_nest_never_share_a_response() {
    let layer = SingleflightLayer::new(Memory::new(), "invoices").ttl(secs(60));
    let invoices =
        |tenant: &'static str| Router::new().route("/invoices", get(async move || tenant)).layer(layer.clone());
    let app = Router::new().nest("/tenants/apple", invoices("Apple's")).nest("/tenants/google", invoices("Google's"));
    let (client, url) = (Client::new(), format!("http://localhost:{}/tenants", start(app).await));
    assert_eq!(text(&client, format!("{url}/apple/invoices")).await, "Apple's");
    assert_eq!(text(&client, format!("{url}/google/invoices")).await, "Google's");
}
