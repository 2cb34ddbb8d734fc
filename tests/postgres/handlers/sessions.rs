//! The site with sessions of `docs/production.md`, as two replicas in this process.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode},
    routing::get,
};
use sqlx::{PgPool, query_scalar, raw_sql};
use support::{Server, log::Log, postgres::Postgres, wait::PATIENCE};
use tokio::task::JoinSet;
use tower::ServiceExt;
use tower_sessions::{MemoryStore, Session, SessionManagerLayer};
use tower_singleflight::{Handle, Outcome, SingleflightLayer, backend::Redis};

use crate::site::{self, App};

/// The view counts the queries that read it.
const SCHEMA: &str = "
    CREATE SEQUENCE loads;
    CREATE TABLE stored AS SELECT 1::int8 AS id, 'old' AS text;
    CREATE VIEW articles AS SELECT * FROM stored WHERE (SELECT nextval('loads')) > 0";

const ARTICLE: &str = "/articles/1";

struct Site {
    replicas: Vec<(Router, App, Handle)>,
    pool: PgPool,
    _servers: (Server, Postgres),
}

/// A client that keeps its session cookie.
#[derive(Default)]
struct Browser {
    cookie: Option<HeaderValue>,
    /// Whether the last response was a hit.
    has_hit: bool,
}

impl Browser {
    async fn send(&mut self, app: &Router, method: &str, path: &str, body: &str) -> String {
        let mut request = Request::builder().method(method).uri(path).header("host", "blog.test");
        if let Some(cookie) = &self.cookie {
            request = request.header("cookie", cookie);
        }
        let response = app.clone().oneshot(request.body(Body::from(body.to_owned())).unwrap()).await.unwrap();

        let (head, body) = response.into_parts();
        if let Some(line) = head.headers.get("set-cookie") {
            self.cookie = line.to_str().unwrap().split(';').next().map(|pair| pair.parse().unwrap());
        }
        self.has_hit = matches!(head.extensions.get(), Some(Outcome::Hit { .. }));
        let body = to_bytes(body, usize::MAX).await.unwrap();
        format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body)).trim().to_owned()
    }

    async fn get(&mut self, app: &Router, path: &str) -> String {
        self.send(app, "GET", path, "").await
    }
}

/// Shows the CSRF token of the session. Only the first visit changes the session, and thus sets a cookie.
async fn form(session: Session) -> String {
    static TOKENS: AtomicUsize = AtomicUsize::new(0);
    let token = session.get("csrf").await.unwrap().unwrap_or_else(|| TOKENS.fetch_add(1, Relaxed));
    session.insert("csrf", token).await.unwrap();
    token.to_string()
}

/// Signs the visitor in, with the token as the id of the user.
async fn login(session: Session, token: String) -> StatusCode {
    let Some(token) = session.get::<i64>("csrf").await.unwrap().filter(|own| own.to_string() == token) else {
        return StatusCode::FORBIDDEN;
    };
    session.insert("user", token).await.unwrap();
    StatusCode::OK
}

impl Site {
    async fn start() -> Self {
        let (redis, postgres) = (Server::start(), Postgres::start(30));
        let pool = PgPool::connect(&postgres.url).await.unwrap();
        raw_sql(SCHEMA).execute(&pool).await.unwrap();

        let store = MemoryStore::default();
        let mut replicas = Vec::new();
        for _ in 0..2 {
            let builder = Redis::builder("blog").budget(PATIENCE).command_timeout(PATIENCE);
            let redis = builder.connect(&redis.url()).await.unwrap();
            let app = site::app(pool.clone(), redis.clone());
            let save = async |State(app), Path(id), text: String| site::save(&app, id, &text).await.unwrap();
            let cookies = async |headers: HeaderMap| format!("{:?}", headers.get("cookie"));
            let pages = Router::new()
                .route("/articles/{id}", get(site::show).put(save))
                .route("/after/{id}", get(site::list))
                .route("/misplaced-form", get(form))
                .route("/theme", get(cookies))
                .with_state(app.clone());
            let with_session = Router::new().route("/login", get(form).post(login));

            let layer = SingleflightLayer::new(redis, "blog");
            let (router, cache) =
                site::with_sessions(layer, SessionManagerLayer::new(store.clone()), pages, with_session);
            replicas.push((router, app, cache));
        }
        Self { replicas, pool, _servers: (redis, postgres) }
    }

    fn router(&self, number: usize) -> &Router {
        &self.replicas[number % 2].0
    }

    /// Returns this many guests, who have loaded the form concurrently, each with their token.
    async fn guests(&self, count: usize) -> Vec<(Browser, String)> {
        let visit = |number| {
            let app = self.router(number).clone();
            async move {
                let mut browser = Browser::default();
                let token = browser.get(&app, "/login").await.strip_prefix("200 ").unwrap().to_owned();
                (browser, token)
            }
        };
        (0..count).map(visit).collect::<JoinSet<_>>().join_all().await
    }

    /// Returns guests and users, each with the name that their pages show.
    async fn visitors(&self) -> Vec<(Browser, String)> {
        let mut visitors = self.guests(20).await;
        for (number, (browser, name)) in visitors.iter_mut().enumerate() {
            if number % 4 < 2 {
                assert_eq!(browser.send(self.router(number), "POST", "/login", name).await, "200");
                *name = format!("user {name}");
            } else {
                *name = "guest".into();
            }
        }
        visitors.push((Browser::default(), "guest".into()));
        visitors
    }

    async fn assert_all_read(&self, visitors: &mut [(Browser, String)], text: &str) {
        for (number, (browser, name)) in visitors.iter_mut().enumerate() {
            assert_eq!(browser.get(self.router(number), "/after/0").await, format!("200 {text}"));
            assert_eq!(browser.get(self.router(number), ARTICLE).await, format!("200 hello {name}: {text}"));
        }
    }
}

/// Fails if a user's page is shared, if guests or the query are not, if a write or a job leaves an old page, or if anything is logged.
#[tokio::test]
async fn guests_share_pages_and_everyone_shares_the_query() {
    let site = Site::start().await;
    let log = Log::install();
    let mut visitors = site.visitors().await;
    for _ in 0..2 {
        site.assert_all_read(&mut visitors, "old").await;
    }
    assert!(visitors.iter().all(|(browser, name)| browser.has_hit == (name == "guest")));
    let loads: i64 = query_scalar("SELECT last_value FROM loads").fetch_one(&site.pool).await.unwrap();
    assert_eq!(loads, 2, "one for the article, and one for the list");

    assert_eq!(visitors[0].0.send(site.router(0), "PUT", ARTICLE, "saved").await, "200");
    site.assert_all_read(&mut visitors, "saved").await;
    let (_, app, cache) = &site.replicas[1];
    site::import(app, cache, 1, "imported").await.unwrap();
    site.assert_all_read(&mut visitors, "imported").await;
    assert_eq!(log.take().into_iter().find(|line| line.contains("tower_singleflight")), None);
}

/// Fails if a guest receives another's token, at the first visit or later, or on a page that was put into the wrong router.
#[tokio::test]
async fn each_guest_keeps_their_csrf_token() {
    let site = Site::start().await;
    for (number, (mut browser, token)) in site.guests(20).await.into_iter().enumerate() {
        let app = site.router(number);
        assert_eq!(browser.get(app, "/login").await, format!("200 {token}"));
        assert!(browser.get(app, "/misplaced-form").await.starts_with("500"));

        assert_eq!(browser.send(app, "POST", "/login", &token).await, "200");
        assert_eq!(browser.get(app, "/misplaced-form").await, format!("200 {token}"));
    }
}

/// Fails if the recipe ignores more than the session cookie.
#[tokio::test]
async fn other_cookies_keep_guests_apart() {
    let site = Site::start().await;
    for theme in ["theme=dark", "theme=light"] {
        let mut browser = Browser { cookie: Some(HeaderValue::from_static(theme)), has_hit: false };
        assert_eq!(browser.get(site.router(0), "/theme").await, format!("200 Some({theme:?})"));
    }
}
