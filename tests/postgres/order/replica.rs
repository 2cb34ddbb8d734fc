//! One replica of a shop with sqlx handlers and a pool of five, behind the layers that `--order` selects.

mod recipe;

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    BoxError, Extension, Router,
    extract::{Path, Request},
    http::StatusCode,
    middleware::{Next, from_fn, map_request_with_state},
    response::IntoResponse,
    routing::{get, post},
};
use clap::{Parser, ValueEnum};
use sqlx::{PgPool, postgres::PgPoolOptions, query, query_scalar};
use tokio::{
    net::TcpListener,
    signal::{
        ctrl_c,
        unix::{SignalKind, signal},
    },
};
use tower_http::timeout::TimeoutLayer;
use tower_singleflight::{CacheTags, PurgeTags, backend::Redis};

use self::recipe::{Tx, TxState, User, login};

const CONNECTIONS: u32 = 5;

/// So that the speed of the machine does not decide whether Redis counts as unavailable, or whether a drain ends in time.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Parser)]
struct Flags {
    #[arg(long)]
    order: Order,
    #[arg(long)]
    redis: String,
    #[arg(long)]
    postgres: String,
}

#[derive(Clone, ValueEnum)]
enum Order {
    Guide,
    /// The wrong order: the transaction and the only timeout are outside both layers.
    Released,
    /// The same without the layers.
    NoLayer,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let flags = Flags::parse();
    let redis = Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).connect(&flags.redis).await?;
    let (cache, idempotency) = recipe::layers(redis.clone(), redis.clone());
    // No outdated page may expire while a test waits.
    let cache = cache.ttl(Duration::from_secs(3600)).cache_status(true);

    let pool = match flags.order {
        Order::Guide => recipe::connect(flags.postgres.parse()?, CONNECTIONS),
        Order::Released | Order::NoLayer => {
            PgPoolOptions::new().max_connections(CONNECTIONS).connect_lazy(&flags.postgres)?
        }
    };
    let app = match flags.order {
        Order::Guide => recipe::stack(routes(), pool.clone(), cache, idempotency),
        Order::Released => in_transaction(routes().route_layer((cache, idempotency)), pool.clone()),
        Order::NoLayer => in_transaction(routes(), pool.clone()),
    };
    let app = with_gauges(app, pool);

    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = ctrl_c() => {}
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    redis.drain(PATIENCE).await;
    Ok(())
}

fn in_transaction(routes: Router<TxState>, pool: PgPool) -> Router {
    let (state, transaction) = Tx::setup(pool.clone());
    let timeout = TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, PATIENCE);
    routes.route_layer((timeout, transaction, map_request_with_state(pool, login))).with_state(state)
}

/// Adds routes that report the requests which have a client, and the connections that are in use.
fn with_gauges(app: Router, pool: PgPool) -> Router {
    struct Counted(Arc<AtomicUsize>);

    impl Drop for Counted {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
    }

    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let count = move |request: Request, next: Next| {
        counter.fetch_add(1, Ordering::Relaxed);
        let counted = Counted(Arc::clone(&counter));
        async move {
            let _counted = counted;
            next.run(request).await
        }
    };
    app.layer(from_fn(count))
        .route("/requests", get(async move || requests.load(Ordering::Relaxed).to_string()))
        .route("/connections", get(async move || (pool.size() as usize).saturating_sub(pool.num_idle()).to_string()))
}

fn routes() -> Router<TxState> {
    Router::new()
        .route("/payments", get(list_payments).post(pay))
        .route("/products/{id}", get(show_price).put(raise_price))
        .route("/upstream/{id}", post(call_hung_upstream).get(call_hung_upstream))
}

fn failed(_: sqlx::Error) -> StatusCode {
    StatusCode::INTERNAL_SERVER_ERROR
}

async fn list_payments(Extension(User(name)): Extension<User>, mut tx: Tx) -> Result<String, StatusCode> {
    let ids = query_scalar("SELECT id FROM payments WHERE payer = $1 ORDER BY id").bind(name);
    let ids: Vec<i64> = ids.fetch_all(&mut tx).await.map_err(failed)?;
    Ok(format!("{ids:?}"))
}

async fn pay(Extension(User(name)): Extension<User>, mut tx: Tx) -> Result<String, StatusCode> {
    let id = query_scalar("INSERT INTO payments (payer) VALUES ($1) RETURNING id").bind(name);
    let id: i64 = id.fetch_one(&mut tx).await.map_err(failed)?;
    Ok(id.to_string())
}

async fn show_price(Path(id): Path<i64>, mut tx: Tx) -> Result<impl IntoResponse, StatusCode> {
    let price = query_scalar("SELECT price FROM products WHERE id = $1").bind(id);
    let price: i64 = price.fetch_one(&mut tx).await.map_err(failed)?;
    Ok((CacheTags::new([format!("product:{id}")]), price.to_string()))
}

async fn raise_price(Path(id): Path<i64>, mut tx: Tx) -> Result<PurgeTags, StatusCode> {
    query("UPDATE products SET price = price + 1 WHERE id = $1").bind(id).execute(&mut tx).await.map_err(failed)?;
    Ok(PurgeTags::new([format!("product:{id}")]))
}

/// Holds a connection while it waits for a service that never answers.
async fn call_hung_upstream(_tx: Tx) {
    pending::<()>().await;
}
