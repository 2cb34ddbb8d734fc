//! The handlers of the blog and its layer. `main.rs` serves them, and `benches/contest` also puts other caches in front of them.

mod articles;
mod comments;
pub mod database;
pub mod ladder;
mod page;
mod tags_and_rules;
mod users;

use axum::{
    Router,
    routing::{delete, get, post, put},
};

use crate::database::Database;

/// Returns the routes, without a cache.
pub fn routes() -> Router<Database> {
    Router::new()
        .route("/articles", get(articles::list).post(articles::create))
        .route("/articles/{slug}", get(articles::read).put(articles::update).delete(articles::delete))
        .route("/articles/{slug}/comments", get(comments::list).post(comments::create))
        .route("/articles/{slug}/comments/{id}", delete(comments::delete))
        .route("/articles/{slug}/favorite", put(articles::favorite).delete(articles::unfavorite))
        .route("/articles/{slug}/reports", post(articles::report))
        .route("/profiles/{name}", get(users::profile))
        .route("/search", get(articles::search))
        .route("/topics", get(articles::topics))
        .route("/user", get(users::own_profile).put(users::save))
}
