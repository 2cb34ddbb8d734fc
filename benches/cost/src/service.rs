//! A small service with three routers, whose build `benches/cost/build` measures. `cached!` adds the layer to a router, or does not.

use axum::{
    Json, Router,
    extract::Path,
    http::StatusCode,
    routing::{get, post},
};
use tokio::net::TcpListener;

/// Each value makes the compiler see an edit of this line.
const GREETING: Option<&str> = option_env!("GREETING");

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let backend = connect!("redis://127.0.0.1/");
    let products = Router::new().route("/", get(list)).route("/{id}", get(show).delete(remove));
    let orders = Router::new().route("/", post(create)).route("/{id}", get(show));
    let pages = Router::new().route("/", get(async || GREETING.unwrap_or("hello")));

    let app = Router::new()
        .nest("/products", cached!(products, backend))
        .nest("/orders", cached!(orders, backend))
        .merge(cached!(pages, backend));
    axum::serve(TcpListener::bind("127.0.0.1:0").await?, app).await?;
    Ok(())
}

async fn list() -> Json<Vec<u64>> {
    Json(vec![1, 2, 3])
}

async fn show(Path(id): Path<u64>) -> Json<u64> {
    Json(id)
}

async fn create(Json(id): Json<u64>) -> (StatusCode, Json<u64>) {
    (StatusCode::CREATED, Json(id))
}

async fn remove(Path(_): Path<u64>) -> StatusCode {
    StatusCode::NO_CONTENT
}
