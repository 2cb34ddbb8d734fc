//! The advice of the guides about sessions and authentication, and what happens without it.

use std::{
    any::type_name,
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Extension, Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderValue, StatusCode},
    middleware::map_request,
    routing::get,
};
use support::log::Log;
use tokio::{task::JoinSet, time::sleep};
use tower::ServiceExt;
use tower_sessions::{MemoryStore, Session, SessionManagerLayer};
use tower_singleflight::{Identity, Invalidation, Mode, Outcome, SingleflightLayer, backend::Memory};

const VISITORS: usize = 20;

/// A client that keeps its session cookie.
#[derive(Default)]
struct Browser {
    cookie: Option<HeaderValue>,
    authorization: Option<String>,
}

impl Browser {
    async fn send(&mut self, app: &Router, method: &str, path: &str, body: String) -> (StatusCode, Outcome, String) {
        let mut request = Request::builder().method(method).uri(path).header("host", "shop.test");
        if let Some(cookie) = &self.cookie {
            request = request.header("cookie", cookie);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let (head, body) = app.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap().into_parts();

        if let Some(line) = head.headers.get("set-cookie") {
            self.cookie = line.to_str().unwrap().split(';').next().map(|pair| pair.parse().unwrap());
        }
        let body = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap();
        (head.status, *head.extensions.get().unwrap(), body)
    }
}

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "shop").ttl(Duration::from_secs(60))
}

fn sessions() -> SessionManagerLayer<MemoryStore> {
    SessionManagerLayer::new(MemoryStore::default())
}

/// Returns a login form with a CSRF token in the session, and a page that does not touch the session.
fn shop() -> Router {
    let tokens = Arc::new(AtomicUsize::new(0));
    let form = async move |session: Session| {
        sleep(Duration::from_millis(100)).await;
        let token = tokens.fetch_add(1, Ordering::Relaxed).to_string();
        session.insert("csrf", &token).await.unwrap();
        token
    };
    let login = async |session: Session, token: String| match session.get::<String>("csrf").await.unwrap() {
        Some(expected) if expected == token => StatusCode::OK,
        _ => StatusCode::FORBIDDEN,
    };
    Router::new().route("/login", get(form).post(login)).route("/products", get(async || "products"))
}

/// Lets all visitors load the form concurrently and submit it. Returns the numbers of different tokens and of logins.
async fn log_in(app: Router) -> (usize, usize) {
    let visit = |_| {
        let app = app.clone();
        async move {
            let mut browser = Browser::default();
            let (_, _, token) = browser.send(&app, "GET", "/login", String::new()).await;
            let (status, ..) = browser.send(&app, "POST", "/login", token.clone()).await;
            (token, status)
        }
    };
    let visits = (0..VISITORS).map(visit).collect::<JoinSet<_>>().join_all().await;

    let tokens: HashSet<_> = visits.iter().map(|(token, _)| token).collect();
    (tokens.len(), visits.iter().filter(|(_, status)| status.is_success()).count())
}

/// Fails if visitors share a token, or if the session layer keeps other pages from being cached.
#[tokio::test(start_paused = true)]
async fn sessions_inside_the_layer_give_each_visitor_a_token() {
    let app = shop().layer(sessions()).layer(layer());
    assert_eq!(log_in(app.clone()).await, (VISITORS, VISITORS));

    Browser::default().send(&app, "GET", "/products", String::new()).await;
    let (_, outcome, _) = Browser::default().send(&app, "GET", "/products", String::new()).await;
    assert!(matches!(outcome, Outcome::Hit { .. }), "{outcome}");
}

/// Declares the extensions of a session, against the advice of the log.
fn blind_to_sessions() -> SingleflightLayer {
    layer().ignore_extensions(["tower_cookies::Cookies", "tower_sessions_core::session::Session"])
}

/// The layer cannot see a cookie that is set outside it, but it sees the session.
#[tokio::test(start_paused = true)]
async fn sessions_outside_the_layer_give_each_visitor_a_token() {
    let log = Log::install();
    let layer = layer().invalidation(Invalidation::new().route("/login", []));
    assert_eq!(log_in(shop().layer(layer).layer(sessions())).await, (VISITORS, VISITORS));
    let advice = "move its middleware inside the layer";
    log.assert(&[&["`tower_cookies::Cookies`", "`tower_sessions_core::session::Session`", advice]]);

    assert_eq!(log_in(shop().layer(blind_to_sessions()).layer(sessions())).await, (1, 1));
}

/// The advice for a session layer that has to be outside, because authentication needs it.
#[tokio::test(start_paused = true)]
async fn private_response_is_safe_with_sessions_outside_the_layer() {
    let private = axum::middleware::map_response(async |response: axum::response::Response| {
        ([("cache-control", "private")], response)
    });
    assert_eq!(log_in(shop().layer(private).layer(blind_to_sessions()).layer(sessions())).await, (VISITORS, VISITORS));
}

#[derive(Clone)]
struct User(String);

/// Returns how many users receive their own page, behind authentication that moves the user into an extension.
async fn own_pages(layer: SingleflightLayer) -> usize {
    let authenticate = map_request(async |mut request: Request| {
        let token = request.headers_mut().remove("authorization").unwrap();
        request.extensions_mut().insert(User(token.to_str().unwrap().to_owned()));
        request
    });
    let profile = get(async |Extension(User(name)): Extension<User>| name);
    let app = Router::new().route("/profile", profile).layer(layer).layer(authenticate);

    let mut own = 0;
    for user in (0..VISITORS).map(|number| format!("user {number}")) {
        let mut browser = Browser { authorization: Some(user.clone()), ..Browser::default() };
        own += usize::from(browser.send(&app, "GET", "/profile", String::new()).await.2 == user);
    }
    own
}

fn blind_to_users() -> SingleflightLayer {
    layer().ignore_extensions([type_name::<User>()])
}

fn per_user() -> Identity {
    Identity::new().partition_by_extension(|_, User(name)| Some(name.clone()))
}

#[tokio::test(start_paused = true)]
async fn user_in_an_extension_receives_their_own_page() {
    assert_eq!(own_pages(layer()).await, VISITORS);
    assert_eq!(own_pages(layer().identity(per_user())).await, VISITORS);

    assert_eq!(own_pages(blind_to_users()).await, 1);
}

/// Fails if shadow mode harms a visitor, misses the token that the layer cannot see, or reports a page that is safe.
#[tokio::test(start_paused = true)]
async fn shadow_mode_reports_a_login_page_and_no_public_page() {
    let log = Log::install();
    let layer = || blind_to_sessions().invalidation(Invalidation::new().route("/login", []));
    let app = shop().layer(layer().mode(Mode::Shadow)).layer(sessions());
    for _ in 0..VISITORS {
        Browser::default().send(&app, "GET", "/products", String::new()).await;
    }
    assert_eq!(log_in(app).await, (VISITORS, VISITORS));
    sleep(Duration::from_secs(1)).await;
    let differs = "route \"/login\": concurrent requests would share a response although theirs differ in: body";
    log.assert(&[&[differs, "CSRF"]]);

    assert_eq!(log_in(shop().layer(sessions()).layer(layer().mode(Mode::Shadow))).await, (VISITORS, VISITORS));
    sleep(Duration::from_secs(1)).await;
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn shadow_mode_reports_a_user_in_a_declared_extension() {
    let log = Log::install();
    assert_eq!(own_pages(blind_to_users().mode(Mode::Shadow)).await, VISITORS);
    sleep(Duration::from_secs(1)).await;
    log.assert(&[&[
        "route \"/profile\"",
        "in: body",
        "no request header or cookie differed",
        "`Identity::partition_by_extension`",
    ]]);

    assert_eq!(own_pages(layer().mode(Mode::Shadow).identity(per_user())).await, VISITORS);
    sleep(Duration::from_secs(1)).await;
    log.assert(&[]);
}
