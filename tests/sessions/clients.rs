//! The recipes for reqwest and reqwest-middleware, against an API that sends no `Cache-Control`.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{Router, extract::State, response::Redirect, routing::get};
use tokio::{net::TcpListener, task::JoinSet};
use tower_singleflight::{SingleflightLayer, backend::Memory};

use self::recipe::{Coalesce, execute};

mod recipe;

const CALLERS: usize = 10;

/// Starts an API, and returns its URL and its number of executions.
async fn api() -> (String, Arc<AtomicUsize>) {
    let executions = Arc::new(AtomicUsize::new(0));
    let rates = async |State(executions): State<Arc<AtomicUsize>>| {
        format!("rates {}", executions.fetch_add(1, Ordering::Relaxed))
    };
    let app = Router::new()
        .route("/latest", get(async || Redirect::temporary("/today")))
        .route("/today", get(rates).post(async |body: String| body))
        .with_state(Arc::clone(&executions));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await });
    (url, executions)
}

/// Sends concurrent requests, which all join their flight before the runtime polls a socket.
async fn assert_coalesced<F>(get: impl Fn(String) -> F)
where
    F: Future<Output = reqwest::Response> + Send + 'static,
{
    let (url, executions) = api().await;
    let responses = (0..CALLERS).map(|_| get(format!("{url}/latest"))).collect::<JoinSet<_>>().join_all().await;
    for response in responses {
        assert_eq!(response.url().as_str(), format!("{url}/today"));
        assert!(!response.headers().contains_key("x-final-url"));
        assert_eq!(response.text().await.unwrap(), "rates 0");
    }
    assert_eq!(executions.load(Ordering::Relaxed), 1);
}

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "rates-api")
}

#[tokio::test]
async fn reqwest_coalesces_and_keeps_the_url() {
    let (layer, client) = (layer(), reqwest::Client::new());
    assert_coalesced(|url| {
        let (layer, client) = (layer.clone(), client.clone());
        async move { execute(&layer, client.clone(), client.get(url).build().unwrap()).await.unwrap() }
    })
    .await;
}

#[tokio::test]
async fn reqwest_middleware_coalesces_and_keeps_the_url() {
    let reqwest = reqwest::Client::new();
    let client = reqwest_middleware::ClientBuilder::new(reqwest.clone()).with(Coalesce(layer(), reqwest)).build();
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

/// Fails if the guide shows other code than is tested here.
#[test]
fn guide_has_the_recipe() {
    let code = |text: &str| {
        text.lines()
            .filter(|line| !line.starts_with("//!"))
            .collect::<String>()
            .replace("pub(super) ", "")
            .replace(' ', "")
    };
    let guide = code(include_str!("../../docs/grpc-and-clients.md"));
    let recipe = code(include_str!("clients/recipe.rs"));
    let (reqwest, middleware) = recipe.split_at(recipe.find("///Addit").unwrap());
    assert!(guide.contains(reqwest) && guide.contains(middleware));
}
