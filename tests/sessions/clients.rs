//! The recipes for HTTP clients: a `Group` around reqwest, and the wrapper of `examples/client` with reqwest-middleware.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    response::{IntoResponse, Redirect},
    routing::get,
};
use http::{HeaderMap, StatusCode, Uri, header::AUTHORIZATION};
use reqwest::{Client, Method, Request, Response};
use tokio::{net::TcpListener, task::JoinSet};
use tower_singleflight::{HttpCaching, Share, SingleflightLayer, backend::Memory};

use self::{shared_client::SharedClient, upstream::Upstream};

mod group;
mod group_recipe;
mod headers;
mod middleware_recipe;
#[path = "../../examples/client/shared_client.rs"]
mod shared_client;
mod upstream;
mod usage_recipe;
mod writes;

const CALLERS: usize = 10;

const HOUR: Duration = Duration::from_secs(3600);

/// Starts an API, and returns its URL and its number of executions.
async fn api() -> (String, Arc<AtomicUsize>) {
    let executions = Arc::new(AtomicUsize::new(0));
    let rates = async |State(executions): State<Arc<AtomicUsize>>| {
        format!("rates {}", executions.fetch_add(1, Ordering::Relaxed))
    };
    let app =
        Router::new().route("/today", get(rates).post(async |body: String| body)).with_state(Arc::clone(&executions));
    (serve(app).await, executions)
}

async fn serve(app: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await });
    url
}

async fn fetch(client: &SharedClient, method: Method, url: &str) -> Response {
    client.execute(Request::new(method, url.parse().unwrap())).await.unwrap()
}

/// Sends concurrent requests, which all join their flight before the runtime polls a socket.
async fn assert_coalesced<F>(get: impl Fn(String) -> F)
where
    F: Future<Output = Response> + Send + 'static,
{
    let (url, executions) = api().await;
    let responses = (0..CALLERS).map(|_| get(format!("{url}/today"))).collect::<JoinSet<_>>().join_all().await;
    for response in responses {
        assert_eq!(response.url().as_str(), format!("{url}/today"));
        assert_eq!(response.text().await.unwrap(), "rates 0");
    }
    assert_eq!(executions.load(Ordering::Relaxed), 1);
}

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "rates-api")
}

#[tokio::test]
async fn reqwest_coalesces_and_keeps_the_url() {
    let client = SharedClient::new(Client::new(), "ada", layer());
    assert_coalesced(|url| {
        let client = client.clone();
        async move { fetch(&client, Method::GET, &url).await }
    })
    .await;
}

#[tokio::test]
async fn reqwest_middleware_coalesces_and_keeps_the_url() {
    let reqwest = Client::new();
    let client = reqwest_middleware::ClientBuilder::new(reqwest.clone())
        .with(SharedClient::new(reqwest, "ada", layer()))
        .build();
    assert_coalesced(|url| {
        let request = client.get(url);
        async { request.send().await.unwrap() }
    })
    .await;

    let (url, _) = api().await;
    assert_eq!(
        client.post(format!("{url}/today")).body("a write").send().await.unwrap().text().await.unwrap(),
        "a write"
    );
}

/// Fails if an account receives the response of another, has no hits of its own, or misses another account's write.
#[tokio::test]
async fn reqwest_separates_accounts_with_default_headers() {
    let show = async |State(executions): State<Arc<AtomicUsize>>, headers: HeaderMap| {
        format!("{} {}", headers[AUTHORIZATION].to_str().unwrap(), executions.fetch_add(1, Ordering::Relaxed))
    };
    let url = serve(Router::new().route("/", get(show).put("saved")).with_state(Arc::default())).await;
    let layer = layer().ttl(HOUR);

    for (account, method, expected) in [
        ("ada", Method::GET, "ada 0"),
        ("bob", Method::GET, "bob 1"),
        ("ada", Method::GET, "ada 0"),
        ("ada", Method::PUT, "saved"),
        ("bob", Method::GET, "bob 2"),
    ] {
        let headers = HeaderMap::from_iter([(AUTHORIZATION, account.parse().unwrap())]);
        let client = Client::builder().default_headers(headers).build().unwrap();
        let client = SharedClient::new(client, account, layer.clone());
        assert_eq!(fetch(&client, method, &url).await.text().await.unwrap(), expected);
    }
}

/// Fails if any setting lets a later or a waiting request receive the former target, or if `url()` loses the target.
#[tokio::test]
async fn reqwest_follows_a_redirect_that_moves() {
    let latest = async |State(version): State<Arc<AtomicUsize>>| {
        let target = format!("/v{}", version.fetch_add(1, Ordering::Relaxed));
        ([("cache-control", "no-store")], Redirect::temporary(&target))
    };
    let release =
        async |uri: Uri| ([("cache-control", "max-age=3600"), ("cdn-cache-control", "max-age=3600")], uri.to_string());

    for layer in [
        layer().ttl(HOUR),
        layer().share(|_| Share::For(HOUR)),
        layer().http_caching(HttpCaching::new()),
        layer().http_caching(HttpCaching::new().targeted_headers(["cdn-cache-control"])),
    ] {
        let app = Router::new().route("/latest", get(latest)).fallback(release).with_state(Arc::default());
        let url = serve(app).await + "/latest";
        let client = SharedClient::new(Client::new(), "ada", layer);
        let read = async || {
            let response = fetch(&client, Method::GET, &url).await;
            let path = response.url().path().to_owned();
            assert_eq!(response.text().await.unwrap(), path);
            path
        };

        let (first, second) = tokio::join!(read(), read());
        assert_ne!(first, second);
        assert_eq!(read().await, "/v2");
    }
}

/// Fails if a 304 from the target of a new redirect confirms the response that was cached before it.
#[tokio::test]
async fn reqwest_does_not_revalidate_across_a_redirect() {
    const HEADERS: [(&str, &str); 2] = [("cache-control", "no-cache"), ("etag", "\"1\"")];
    let old = async |State(calls): State<Arc<AtomicUsize>>| match calls.fetch_add(1, Ordering::Relaxed) {
        0 => (HEADERS, "old").into_response(),
        _ => Redirect::temporary("/new").into_response(),
    };
    let new = async |headers: HeaderMap| match headers.contains_key("if-none-match") {
        true => (StatusCode::NOT_MODIFIED, HEADERS, ""),
        false => (StatusCode::OK, HEADERS, "new"),
    };
    let url = serve(Router::new().route("/", get(old)).route("/new", get(new)).with_state(Arc::default())).await;
    let client = SharedClient::new(Client::new(), "ada", layer().http_caching(HttpCaching::new().store_no_cache(true)));

    for expected in ["old", "new", "new"] {
        assert_eq!(fetch(&client, Method::GET, &url).await.text().await.unwrap(), expected);
    }
}

/// Fails if the guide's client ignores the lifetime that the upstream declares, or the language.
#[tokio::test]
async fn usage_caches_as_the_upstream_declares() {
    let news = async |State(calls): State<Arc<AtomicUsize>>| {
        ([("cache-control", "max-age=3600")], format!("news {}", calls.fetch_add(1, Ordering::Relaxed)))
    };
    let url = serve(Router::new().route("/", get(news)).with_state(Arc::default())).await;
    let client = Client::new();
    let shared = usage_recipe::share(&client, "ada", Memory::new());

    for (language, expected) in [("en", "news 0"), ("fr", "news 1"), ("en", "news 0")] {
        assert_eq!(usage_recipe::get(&client, &shared, &url, language).await.unwrap(), expected);
    }
}

/// Fails if the request loses reqwest's timeout in the layer, so that only the outer timeout ends the wait.
#[tokio::test]
async fn usage_times_out_when_the_upstream_hangs() {
    let upstream = Upstream::start(|_, _| "news").await;
    let client = Client::new();
    let shared = usage_recipe::share(&client, "ada", Memory::new());

    upstream.hold();
    let (result, ()) = tokio::join!(usage_recipe::get(&client, &shared, &upstream.url, "en"), async {
        upstream.wait_for_calls(1).await;
        tokio::time::pause();
    });
    assert!(result.unwrap_err().downcast_ref().is_some_and(reqwest::Error::is_timeout));
}

/// Fails if the guide shows other code than is tested here.
#[test]
fn guide_has_the_recipes() {
    let code = |text: &str| {
        text.lines()
            .filter(|line| !line.starts_with("//!"))
            .collect::<String>()
            .replace("pub(super) ", "")
            .replace(' ', "")
    };
    let guide = code(include_str!("../../docs/grpc-and-clients.md"));
    for recipe in [
        include_str!("clients/group_recipe.rs"),
        include_str!("clients/usage_recipe.rs"),
        include_str!("clients/middleware_recipe.rs"),
    ] {
        assert!(guide.contains(&code(recipe)), "{recipe}");
    }
}
