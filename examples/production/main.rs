//! A service with the settings that production needs. `docs/production.md` shows this program, and explains each of them.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    sync::{LazyLock, Mutex},
    time::Duration,
};

use axum::{Router, extract::Path, http::StatusCode, routing::get};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tower_singleflight::{Invalidation, SingleflightLayer, backend::Redis};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let redis = Redis::builder("shop")
        .outage_cache(Duration::from_secs(30), 64 << 20)
        .connect_lazy(&env::var("REDIS_URL").unwrap_or("redis://127.0.0.1/".into()))?;

    let invalidation = Invalidation::new().everything().route("PUT /products/{id}", ["/products", "/products/{id}"]);
    let singleflight = SingleflightLayer::new(redis.clone(), "catalog")
        .ttl(Duration::from_secs(60))
        .stale_while_revalidate(Duration::from_secs(60))
        .stale_if_error(Duration::from_secs(600))
        .invalidation(invalidation)
        .settle(Duration::from_secs(5))
        .max_executions(20)
        .verify(0.01)
        .cache_status(true);

    let app = Router::new()
        .route("/products", get(list))
        .route("/products/{id}", get(show).put(save).delete(remove))
        .layer(singleflight) // applies to the routes above
        .route("/healthz", get(async || "ok"));

    let mut terminate = signal(SignalKind::terminate())?;
    let stopping = redis.clone();
    let stop = async move {
        terminate.recv().await;
        stopping.begin_shutdown();
        tokio::time::sleep(Duration::from_secs(5)).await; // until the load balancer has noticed
    };

    let listener = TcpListener::bind(env::var("LISTEN").unwrap_or("127.0.0.1:3000".into())).await?;
    println!("listening on http://{0}\ntry: curl -i http://{0}/products", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;

    redis.drain(Duration::from_secs(10)).await;
    Ok(())
}

/// Stands in for the database that your replicas share.
static PRODUCTS: LazyLock<Mutex<BTreeMap<u64, String>>> =
    LazyLock::new(|| Mutex::new([(1, "tea".into()), (2, "coffee".into())].into()));

async fn list() -> String {
    PRODUCTS.lock().unwrap().iter().map(|(id, name)| format!("{id}: {name}\n")).collect()
}

async fn show(Path(id): Path<u64>) -> Result<String, StatusCode> {
    PRODUCTS.lock().unwrap().get(&id).cloned().ok_or(StatusCode::NOT_FOUND)
}

async fn save(Path(id): Path<u64>, name: String) {
    PRODUCTS.lock().unwrap().insert(id, name);
}

async fn remove(Path(id): Path<u64>) {
    PRODUCTS.lock().unwrap().remove(&id);
}
