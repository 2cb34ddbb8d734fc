//! A small service with three routers and three types of values, whose build `benches/cost/build` measures. `cached!` adds the layer to a
//! router, and `Group` caches values, or neither does anything.

use std::{io, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use crate::Group;

/// Each value makes the compiler see an edit of this line.
const GREETING: Option<&str> = option_env!("GREETING");

#[derive(Clone, Default, Serialize, Deserialize)]
struct Product {
    id: u64,
    name: String,
    price: f64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Order {
    id: u64,
    products: Vec<u64>,
    note: Option<String>,
}

#[derive(Clone)]
struct Caches {
    products: Group<Product>,
    lists: Group<Vec<Product>>,
    orders: Group<Option<Order>>,
}

type Reply<T> = Result<T, StatusCode>;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let backend = connect!("redis://127.0.0.1/");
    let ttl = Duration::from_secs(5);
    let caches = Caches {
        products: Group::new(backend.clone(), "products").ttl(ttl),
        lists: Group::new(backend.clone(), "lists").ttl(ttl),
        orders: Group::new(backend.clone(), "orders").ttl(ttl),
    };
    let products = Router::new().route("/", get(list).post(create_product)).route("/{id}", get(product).delete(remove));
    let orders = Router::new().route("/", post(create_order)).route("/{id}", get(order));
    let pages = Router::new().route("/", get(async || GREETING.unwrap_or("hello")));

    let app = Router::new()
        .nest("/products", cached!(products, backend))
        .nest("/orders", cached!(orders, backend))
        .merge(cached!(pages, backend));
    axum::serve(TcpListener::bind("127.0.0.1:0").await?, app.with_state(caches)).await?;
    Ok(())
}

async fn query<T: Default>() -> io::Result<T> {
    Ok(T::default())
}

fn failed<E>(_: E) -> StatusCode {
    StatusCode::INTERNAL_SERVER_ERROR
}

async fn list(State(caches): State<Caches>) -> Reply<Json<Vec<Product>>> {
    caches.lists.run("all", query).await.map(Json).map_err(failed)
}

async fn product(State(caches): State<Caches>, Path(id): Path<u64>) -> Reply<Json<Product>> {
    caches.products.run(id, query).await.map(Json).map_err(failed)
}

async fn order(State(caches): State<Caches>, Path(id): Path<u64>) -> Reply<Json<Option<Order>>> {
    caches.orders.run_borrowed(id, query).await.map(Json).map_err(failed)
}

async fn create_product(State(caches): State<Caches>, Json(product): Json<Product>) -> Reply<()> {
    caches.products.write(product.id, query()).await.map_err(failed)
}

async fn create_order(State(caches): State<Caches>, Json(order): Json<Order>) -> Reply<()> {
    caches.orders.write(order.id, query()).await.map_err(failed)
}

async fn remove(State(caches): State<Caches>, Path(id): Path<u64>) -> Reply<()> {
    caches.products.invalidate(id).await.map_err(failed)?;
    caches.lists.invalidate("all").await.map_err(failed)
}
