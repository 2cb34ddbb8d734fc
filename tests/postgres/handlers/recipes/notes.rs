//! The handlers that open `docs/group.md`.

use std::{fmt::Display, time::Duration};

use axum::{
    Extension, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use sqlx::{PgPool, query, query_scalar};
use tokio::time::timeout;
use tower_singleflight::{Group, backend::Redis};
use uuid::Uuid;

#[derive(Clone)]
struct App {
    pool: PgPool,
    /// The value is any type with `Clone`, `Serialize` and `Deserialize`, and the key has the bytes of a UUID.
    notes: Group<Option<String>, [u8; 16]>,
}

/// Your login middleware adds this to each request.
#[derive(Clone)]
pub(crate) struct UserId(pub(crate) i64);

pub(crate) fn router(pool: PgPool, redis: Redis) -> Router {
    let notes = Group::new(redis, "notes")
        .keyed()
        .ttl(Duration::from_secs(600))
        .negative_ttl(Duration::from_secs(60))
        .hedge(true); // a client that retries does not wait for a hung query
    Router::new().route("/notes/{id}", get(show).put(save)).with_state(App { pool, notes })
}

async fn show(app: State<App>, user: Extension<UserId>, Path(id): Path<Uuid>) -> Result<String, StatusCode> {
    authorize(&app.pool, &user, id).await?; // runs for every request, and returns its connection

    let pool = app.pool.clone();
    let note = app.notes.run(id.as_bytes(), move || load_note(pool, id)).await?;
    note.ok_or(StatusCode::NOT_FOUND)
}

async fn load_note(pool: PgPool, id: Uuid) -> Result<Option<String>, StatusCode> {
    let select = query_scalar("SELECT text FROM notes WHERE id = $1").bind(id).fetch_optional(&pool);
    timeout(Duration::from_secs(5), select).await.map_err(internal)?.map_err(internal)
}

async fn save(app: State<App>, user: Extension<UserId>, Path(id): Path<Uuid>, text: String) -> Result<(), StatusCode> {
    authorize(&app.pool, &user, id).await?;

    let mut tx = app.pool.begin().await.map_err(internal)?;
    let upsert = query("INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET text = $2");
    upsert.bind(id).bind(&text).execute(&mut *tx).await.map_err(internal)?;
    app.notes.write(id.as_bytes(), tx.commit()).await.map_err(internal)
}

async fn authorize(pool: &PgPool, user: &UserId, note: Uuid) -> Result<(), StatusCode> {
    let grant = query("SELECT FROM grants WHERE user_id = $1 AND note_id = $2").bind(user.0).bind(note);
    grant.fetch_optional(pool).await.map_err(internal)?.map(drop).ok_or(StatusCode::FORBIDDEN)
}

fn internal(error: impl Display) -> StatusCode {
    eprintln!("database error: {error}");
    StatusCode::INTERNAL_SERVER_ERROR
}
