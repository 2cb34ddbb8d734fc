//! The handlers in `docs/group.md`.

use std::time::Duration;

use axum::{
    Extension, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions, query, query_scalar};
use tower_singleflight::{Group, backend::Redis};
use uuid::Uuid;

#[derive(Clone)]
struct App {
    pool: PgPool,
    notes: Group<Option<String>>, // any type with `Clone`, `Serialize` and `Deserialize`
}

/// Your login middleware adds this to each request.
#[derive(Clone)]
pub(super) struct UserId(pub(super) i64);

pub(super) async fn router(database_url: &str, redis: Redis) -> sqlx::Result<Router> {
    let pool = PgPoolOptions::new().max_connections(5).connect(database_url).await?;
    let notes = Group::new(redis, "notes").ttl(Duration::from_secs(600)).negative_ttl(Duration::from_secs(60));
    Ok(Router::new().route("/notes/{id}", get(show).put(save)).with_state(App { pool, notes }))
}

async fn show(app: State<App>, user: Extension<UserId>, Path(id): Path<Uuid>) -> Result<String, StatusCode> {
    let mut conn = app.pool.acquire().await.map_err(internal)?;
    authorize(&mut conn, &user, id).await?; // runs for every request

    let select = query_scalar("SELECT text FROM notes WHERE id = $1").bind(id);
    let note = app.notes.run_borrowed(id.as_bytes(), || select.fetch_optional(&mut *conn)).await.map_err(internal)?;
    note.ok_or(StatusCode::NOT_FOUND)
}

async fn save(app: State<App>, user: Extension<UserId>, Path(id): Path<Uuid>, text: String) -> Result<(), StatusCode> {
    let mut conn = app.pool.acquire().await.map_err(internal)?;
    authorize(&mut conn, &user, id).await?;

    let upsert = query("INSERT INTO notes VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET text = $2");
    app.notes.write(id.as_bytes(), upsert.bind(id).bind(&text).execute(&mut *conn)).await.map_err(internal)?;
    Ok(())
}

async fn authorize(conn: &mut PgConnection, user: &UserId, note: Uuid) -> Result<(), StatusCode> {
    let grant = query("SELECT FROM grants WHERE user_id = $1 AND note_id = $2").bind(user.0).bind(note);
    grant.fetch_optional(conn).await.map_err(internal)?.map(drop).ok_or(StatusCode::FORBIDDEN)
}

fn internal(error: sqlx::Error) -> StatusCode {
    eprintln!("database error: {error}");
    StatusCode::INTERNAL_SERVER_ERROR
}
