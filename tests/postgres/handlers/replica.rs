//! One replica with a pool of five, which runs the recipe that `--recipe` selects until SIGTERM.

mod recipes;

use std::time::Duration;

use axum::{
    BoxError, Router,
    extract::Request,
    http::StatusCode,
    middleware::{Next, from_fn, map_request},
    routing::{get, post},
};
use clap::{Parser, ValueEnum};
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions, query, query_scalar};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tokio_util::task::TaskTracker;
use tower_singleflight::{Group, backend::Redis};
use uuid::Uuid;

use self::recipes::{leader, lists, notes, sale, shop};

/// So that the speed of the machine does not decide whether Redis counts as unavailable, or whether a drain ends in time.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Parser)]
struct Flags {
    #[arg(long)]
    recipe: Recipe,
    #[arg(long)]
    redis: String,
    #[arg(long)]
    postgres: String,
}

#[derive(Clone, ValueEnum)]
enum Recipe {
    Notes,
    Lists,
    Sale,
    Leader,
    Grpc,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let flags = Flags::parse();
    let redis = Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).connect(&flags.redis).await?;
    let pool = PgPoolOptions::new().max_connections(5).acquire_timeout(2 * PATIENCE).connect_lazy(&flags.postgres)?;

    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        terminate.recv().await;
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);

    if let Recipe::Grpc = flags.recipe {
        return Ok(shop::serve(listener.into(), flags.postgres.parse()?, redis, stop).await?);
    }

    let serve = async |routes, stop| {
        let served = axum::serve(listener, with_gauges(routes, pool.clone())).with_graceful_shutdown(stop).await;
        println!("the server has stopped");
        served
    };
    match flags.recipe {
        Recipe::Notes => {
            serve(notes::router(pool.clone(), redis.clone()).layer(map_request(login)), stop).await?;
            redis.drain(PATIENCE).await;
        }
        Recipe::Lists => {
            serve(list_routes(pool.clone(), redis.clone()), stop).await?;
            redis.drain(PATIENCE).await;
        }
        Recipe::Sale => {
            let shop = sale::Shop { pool: pool.clone(), redis, tasks: TaskTracker::new() };
            serve(Router::new().route("/items/{id}", post(sale::buy)).with_state(shop.clone()), stop).await?;
            sale::finish(&shop).await;
        }
        Recipe::Leader => leader::run_consumer(redis, pool.clone(), stop).await,
        Recipe::Grpc => unreachable!("it has its own server"),
    }
    Ok(())
}

async fn login(mut request: Request) -> Request {
    let user = request.headers()["x-user"].to_str().unwrap().parse().unwrap();
    request.extensions_mut().insert(notes::UserId(user));
    request
}

/// `/list` shows the texts of all notes, and a `PUT` changes all of them.
fn list_routes(pool: PgPool, redis: Redis) -> Router {
    let notes = Group::new(redis.clone(), "notes").keyed().ttl(10 * PATIENCE);
    let pages = Group::<String>::new(redis, "lists").ttl(10 * PATIENCE).tags(|_| ["lists"]);
    let reader = pool.clone();
    let written = pages.clone();

    let show = async move || {
        let select = || query_scalar("SELECT string_agg(text, ',') FROM notes").fetch_one(&reader);
        pages.run_borrowed("all", select).await.unwrap()
    };
    let save = async move |text: String| {
        let mut tx = pool.begin().await.unwrap();
        query("UPDATE stored SET text = $1").bind(text).execute(&mut *tx).await.unwrap();
        lists::commit_note(&notes, &written, Uuid::nil(), tx).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
    };
    Router::new().route("/list", get(show).put(save))
}

/// Marks the oldest open message with this process and its fence.
async fn handle_next_message(connection: &mut PgConnection) -> sqlx::Result<bool> {
    let sql = "UPDATE messages SET process = $1, fence = (SELECT fence FROM leader)
        WHERE id = (SELECT min(id) FROM messages WHERE process IS NULL)";
    Ok(query(sql).bind(i64::from(std::process::id())).execute(connection).await?.rows_affected() > 0)
}

/// Adds routes that report the requests which have a client, and the connections that are in use.
fn with_gauges(app: Router, pool: PgPool) -> Router {
    let requests = TaskTracker::new();
    let counter = requests.clone();
    app.layer(from_fn(move |request: Request, next: Next| counter.track_future(next.run(request))))
        .route("/requests", get(async move || requests.len().to_string()))
        .route("/connections", get(async move || (pool.size() as usize).saturating_sub(pool.num_idle()).to_string()))
}
