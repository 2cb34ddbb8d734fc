//! "When every signed-in page differs" in `docs/production.md`.

use std::time::Duration;

use axum::{
    Extension, Router,
    extract::{Path, Request, State},
    http::{Extensions, StatusCode},
    middleware::{map_request, map_response},
    response::{AppendHeaders, Response},
};
use sqlx::{PgPool, query, query_scalar};
use tower_sessions::{Session, SessionManagerLayer, SessionStore};
use tower_singleflight::{CacheTags, Group, Handle, Identity, Invalidation, SingleflightLayer, backend::Redis};

/// The signed-in user, or `None` for a guest.
#[derive(Clone)]
pub(crate) struct Viewer(pub(crate) Option<i64>);

/// Guests share `pages`. Put a page that needs a guest's session, as for a CSRF token or a cart, into `with_session`.
pub(crate) fn with_sessions(
    layer: SingleflightLayer,
    sessions: SessionManagerLayer<impl SessionStore + Clone>,
    pages: Router,
    with_session: Router,
) -> (Router, Handle) {
    let singleflight = layer
        .ttl(Duration::from_secs(60))
        .identity(Identity::unpartitioned().ignore_cookies(["id"])) // the name of the session cookie
        .key(|key| if is_guest(&key.head().extensions) { key } else { key.bypass() })
        .invalidation(Invalidation::new().route("POST /login", [])) // and each other frequent write that changes no page
        .verify(0.01);

    let find_viewer = map_request(async |session: Session, mut request: Request| {
        let user = session.get("user").await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
        request.extensions_mut().insert(Viewer(user));
        Ok::<_, StatusCode>(request)
    });
    // A shared page that asks for a guest's session then fails, instead of showing it to other guests.
    let hide_session = map_request(async |mut request: Request| {
        if request.method().is_safe() && is_guest(request.extensions()) {
            request.extensions_mut().remove::<Session>();
        }
        request
    });
    let private = map_response(async |response: Response| (AppendHeaders([("cache-control", "private")]), response));

    let routes = pages.layer(hide_session).merge(with_session.layer(private));
    // A tuple lists its layers from the outside in.
    (routes.layer((sessions, find_viewer, singleflight.clone())), singleflight.handle())
}

fn is_guest(extensions: &Extensions) -> bool {
    matches!(extensions.get(), Some(Viewer(None)))
}

#[derive(Clone)]
pub(crate) struct App {
    pool: PgPool,
    articles: Group<Option<String>, i64>,
    /// A write cannot name the keys of the lists that it changes, so they have a tag.
    lists: Group<Vec<String>, i64>,
}

pub(crate) fn app(pool: PgPool, redis: Redis) -> App {
    let ttl = Duration::from_secs(600);
    App {
        pool,
        articles: Group::new(redis.clone(), "articles").keyed().ttl(ttl).hedge(true),
        lists: Group::new(redis, "lists").keyed().ttl(ttl).hedge(true).tags(|_| ["lists"]),
    }
}

/// Guests and users share the query, although each user has their own page.
pub(crate) async fn show(
    app: State<App>,
    viewer: Extension<Viewer>,
    Path(id): Path<i64>,
) -> Result<(CacheTags, String), StatusCode> {
    let select = || query_scalar("SELECT text FROM articles WHERE id = $1").bind(id).fetch_optional(&app.pool);
    let text = app.articles.run_borrowed(id, select).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    let name = viewer.0.0.map_or("guest".to_owned(), |user| format!("user {user}"));
    let page = format!("hello {name}: {}", text.ok_or(StatusCode::NOT_FOUND)?);
    Ok((CacheTags::new([format!("article:{id}")]), page))
}

/// The page has the tag of its value, so `write_tags` purges both, even in a job.
pub(crate) async fn list(app: State<App>, Path(after): Path<i64>) -> Result<(CacheTags, String), StatusCode> {
    let sql = "SELECT text FROM articles WHERE id > $1 ORDER BY id LIMIT 20";
    let select = || query_scalar(sql).bind(after).fetch_all(&app.pool);
    let texts = app.lists.run_borrowed(after, select).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    Ok((CacheTags::new(["lists"]), texts.join("\n")))
}

/// Call this from a handler. The layer then invalidates the pages.
pub(crate) async fn save(app: &App, id: i64, text: &str) -> sqlx::Result<()> {
    let mut tx = app.pool.begin().await?;
    query("UPDATE articles SET text = $2 WHERE id = $1").bind(id).bind(text).execute(&mut *tx).await?;
    app.lists.write_tags(["lists"], app.articles.write(id, tx.commit())).await
}

/// A job passes no layer, so it names the tag of the article's page itself.
pub(crate) async fn import(app: &App, cache: &Handle, id: i64, text: &str) -> sqlx::Result<()> {
    cache.write_tags([format!("article:{id}")], save(app, id, text)).await
}
