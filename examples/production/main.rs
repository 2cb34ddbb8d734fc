//! A shop with logins, a view counter and a background job. README.md in this directory explains its settings.

use std::{collections::BTreeMap, env, error::Error, time::Duration};

use axum::{
    Router,
    extract::{Path, Request},
    http::{HeaderMap, StatusCode},
    middleware::{Next, from_fn},
    response::IntoResponse,
    routing::{get, post},
};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};
use tower_singleflight::{CacheTags, Handle, Identity, Invalidation, PurgeTags, SingleflightLayer, backend::Redis};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let budget = env::var("REDIS_BUDGET_MS").map_or(Ok(REDIS_BUDGET), |ms| ms.parse().map(Duration::from_millis))?;
    let redis = connect(&redis_url(), budget)?;
    let (app, cache) = app(SingleflightLayer::new(redis.clone(), "catalog"));

    let job = tokio::spawn(run_job(cache, signal(SignalKind::terminate())?));
    let mut terminate = signal(SignalKind::terminate())?;
    let stopping = redis.clone();
    let stop = async move {
        terminate.recv().await;
        stopping.begin_shutdown();
        sleep(Duration::from_secs(5)).await; // until the load balancer has noticed
    };

    let listener = TcpListener::bind(env::var("LISTEN").unwrap_or("127.0.0.1:3000".into())).await?;
    println!("listening on http://{0}\ntry: curl -i http://{0}/products", listener.local_addr()?);
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;

    let job = job.await;
    redis.drain(Duration::from_secs(10)).await; // with a second backend, `tokio::join!` both drains
    Ok(job?)
}

const REDIS_BUDGET: Duration = Duration::from_millis(250);
/// Give your database a shorter statement timeout, such as 2 s.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(3);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

fn connect(url: &str, budget: Duration) -> Result<Redis, Box<dyn Error>> {
    Ok(Redis::builder("shop").budget(budget).connect_lazy(url)?)
}

/// Returns the cached routes, and the handle through which jobs purge.
pub fn cached(
    layer: SingleflightLayer,
    public: Router,
    personal: Router,
    staff: Router,
    is_staff: fn(&HeaderMap) -> bool,
) -> (Router, Handle) {
    let invalidation = Invalidation::new()
        .route("PUT /products/{id}", ["/products", "/products/{id}"])
        .route("POST /products/{id}/views", [])
        .route("POST /login", []);
    let singleflight = layer
        .ttl(Duration::from_secs(60))
        .stale_while_revalidate(Duration::from_secs(60))
        .stale_if_error(Duration::from_secs(600))
        .invalidation(invalidation)
        .max_executions(20)
        .limit_bypassed(true)
        .verify(0.01)
        .cache_status(true);

    // `stale_while_revalidate` refreshes pages in the background, where only a timeout inside the layer ends a hung read.
    let handler_timeout = from_fn(async |request: Request, next: Next| {
        if request.method().is_safe() {
            within(HANDLER_TIMEOUT, next.run(request)).await
        } else {
            Ok(next.run(request).await)
        }
    });
    let client_timeout = from_fn(|request: Request, next: Next| within(CLIENT_TIMEOUT, next.run(request)));
    let require_staff = from_fn(move |request: Request, next: Next| async move {
        if !is_staff(request.headers()) {
            return Err(StatusCode::FORBIDDEN);
        }
        Ok(next.run(request).await)
    });

    // A tuple lists its layers from the outside in. These pages are the same for everyone, so signed-in users share them too.
    let public = public.layer((singleflight.clone().public(true), handler_timeout.clone()));
    // Here, reads with a cookie bypass the cache. Writes still invalidate the public pages.
    let personal = personal.layer((singleflight.clone(), handler_timeout.clone()));
    // All staff share these pages, after their login.
    let for_staff = singleflight.clone().identity(Identity::new().ignore_header("cookie")).key(|key| key.part("staff"));
    let staff = staff.route_layer((require_staff, for_staff, handler_timeout));
    (public.merge(personal).merge(staff).layer(client_timeout), singleflight.handle())
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, StatusCode> {
    timeout(limit, work).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
}

/// Takes the layer as an argument, so that a test can choose its backend and its mode.
pub fn app(layer: SingleflightLayer) -> (Router, Handle) {
    let public = Router::new()
        .route("/products", get(list))
        .route("/products/{id}", get(show).put(save).delete(remove))
        .route("/products/{id}/reviews", get(reviews))
        .route("/products/{id}/views", post(count_view))
        .route("/popular", get(popular));
    let personal = Router::new()
        .route("/login", post(login))
        .route("/account", get(account))
        .route("/account/reviews/{id}", post(add_review));
    let staff = Router::new().route("/staff/reviews", get(all_reviews));
    let (app, cache) =
        cached(layer, public, personal, staff, |headers| user(headers).is_ok_and(|name| name == "admin"));
    (app.route("/healthz", get(async || "ok")), cache)
}

fn redis_url() -> String {
    env::var("REDIS_URL").unwrap_or("redis://127.0.0.1/".into())
}

async fn run_job(cache: Handle, mut terminate: Signal) {
    while timeout(Duration::from_secs(5), terminate.recv()).await.is_err() {
        tally_views(&cache).await;
    }
}

/// No layer sees the write of a job, so the job purges after its commit.
pub async fn tally_views(cache: &Handle) {
    let views = db::select::<u64>("views");
    if views.len() <= db::latest_tally().0 {
        return;
    }

    let mut counts = BTreeMap::<u64, u64>::new();
    views.iter().for_each(|id| *counts.entry(*id).or_default() += 1);
    let page: String = counts.iter().map(|(id, count)| format!("{id}: {count} views\n")).collect();
    db::insert("tallies", (views.len(), page));

    match cache.purge_tag("popular").await {
        Ok(()) => tracing::info!("tallied {} views", views.len()),
        Err(error) => tracing::warn!("the purge is retried in the background: {error}"),
    }
}

async fn popular() -> impl IntoResponse {
    (CacheTags::new(["popular"]), db::latest_tally().1)
}

async fn count_view(Path(id): Path<u64>) {
    db::insert("views", id);
}

async fn list() -> String {
    db::products().iter().map(|(id, name)| format!("{id}: {name}\n")).collect()
}

async fn show(Path(id): Path<u64>) -> Result<String, StatusCode> {
    db::products().remove(&id).ok_or(StatusCode::NOT_FOUND)
}

async fn save(Path(id): Path<u64>, name: String) {
    db::insert("products", (id, Some(name)));
}

async fn remove(Path(id): Path<u64>) {
    db::insert("products", (id, None::<String>));
}

async fn reviews(Path(id): Path<u64>) -> (CacheTags, String) {
    let reviews = db::select::<(u64, String)>("reviews").into_iter();
    let page = reviews.filter_map(|(product, review)| (product == id).then_some(review)).collect();
    (CacheTags::new([format!("reviews:{id}")]), page)
}

async fn all_reviews() -> (CacheTags, String) {
    let reviews = db::select::<(u64, String)>("reviews").into_iter();
    (CacheTags::new(["reviews"]), reviews.map(|(product, review)| format!("{product}: {review}")).collect())
}

/// A rule could not tell that this `{id}` is a product's, and would invalidate the reviews of all products.
async fn add_review(Path(id): Path<u64>, headers: HeaderMap, text: String) -> Result<PurgeTags, StatusCode> {
    let name = user(&headers)?;
    db::insert("reviews", (id, format!("{name}: {}\n", text.trim())));
    Ok(PurgeTags::new([format!("reviews:{id}"), "reviews".to_owned()]))
}

async fn login(name: String) -> impl IntoResponse {
    let session = format!("session={:032x}", rand::random::<u128>());
    db::insert("sessions", (&session, name));
    [("set-cookie", format!("{session}; HttpOnly; SameSite=Lax"))]
}

async fn account(headers: HeaderMap) -> Result<String, StatusCode> {
    Ok(format!("signed in as {}\n", user(&headers)?))
}

fn user(headers: &HeaderMap) -> Result<String, StatusCode> {
    let cookies = headers.get("cookie").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut sessions = BTreeMap::<String, String>::from_iter(db::select("sessions"));
    cookies.split(';').find_map(|cookie| sessions.remove(cookie.trim())).ok_or(StatusCode::UNAUTHORIZED)
}

/// Stands in for your database. Each table is an append-only file, shared by the replicas with the same `REDIS_URL`.
mod db {
    use std::{
        collections::BTreeMap,
        fs::File,
        hash::{DefaultHasher, Hasher},
        io::{BufReader, Write},
    };

    fn open(table: &str) -> File {
        let mut site = DefaultHasher::new();
        site.write(super::redis_url().as_bytes());
        let path = std::env::temp_dir().join(format!("shop-{:x}.{table}", site.finish()));
        File::options().read(true).append(true).create(true).open(path).expect("TMPDIR must be writable")
    }

    pub fn insert(table: &str, row: impl serde::Serialize) {
        let line = format!("{}\n", serde_json::json!(row));
        open(table).write_all(line.as_bytes()).expect("TMPDIR must have room");
    }

    pub fn select<Row: serde::de::DeserializeOwned>(table: &str) -> Vec<Row> {
        serde_json::Deserializer::from_reader(BufReader::new(open(table))).into_iter().map_while(Result::ok).collect()
    }

    pub fn products() -> BTreeMap<u64, String> {
        let mut latest = BTreeMap::from([(1, Some("tea".into())), (2, Some("coffee".into()))]);
        latest.extend(select::<(u64, Option<String>)>("products"));
        latest.into_iter().filter_map(|(id, name)| Some((id, name?))).collect()
    }

    /// Returns the number of tallied views, and their page.
    pub fn latest_tally() -> (usize, String) {
        select("tallies").into_iter().max().unwrap_or_default()
    }
}
