//! A replica with layers, a group and a lock on Redis, which executes the [`Command`]s that it receives as `POST /`.
//!
//! `compat-replica --listen ADDRESS REDIS_URL [--near-cache] [--lag] [--default-key | --own-variants]`. It must build with the release and with the checkout.

#[path = "../commands.rs"]
mod commands;
mod groups;
mod layers;
mod streams;

use std::{
    any::Any,
    convert::Infallible,
    future::ready,
    sync::{
        self, Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    BoxError, Extension, Json, Router,
    body::Body,
    extract::State,
    http::{self, HeaderMap, HeaderName, HeaderValue, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use http_body_util::BodyExt;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    net::TcpListener,
    sync::{Notify, watch},
};
use tower::ServiceExt;
use tower_singleflight::{
    ExecutionLimit, LockError, Mutex, MutexGuard, Outcome, PurgeTags, RecentWrite,
    admin::LivePage,
    backend::Redis,
    settings::{BackendSettings, GroupSettings, GrpcSettings, IdempotencySettings, LayerSettings},
};

use self::commands::{Command, Ended, Held, LAG, Lines, Page, Request, Served, Settings};

/// The TTL of results, and the length of leases, so that no replica takes over from one that is only slow.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Every time limit, so that a slow machine does not make a replica continue without Redis.
const PATIENCE: Duration = Duration::from_secs(100);

/// Redis stores the absolute time of a write, so a shorter window would close while its fixture is still in use.
const SETTLE: Duration = DAY.saturating_mul(50 * 365);

/// The lifetime of lasting keys. They contain the absolute time of their expiry, which must not pass while their fixture is in use.
const DECADES: Duration = DAY.saturating_mul(30 * 365);

/// The share by which a TTL can be shorter.
const JITTER: f64 = 0.5;

/// The number of permits of each limit.
const PERMITS: usize = 2;

struct Replica {
    redis: Redis,
    /// Otherwise the keys trust `Vary`, like those of the pages in the fixtures.
    has_default_key: bool,
    /// Each request has a header that names this process, so no other replica shares its pages and their flights.
    has_own_variants: bool,
    work: Arc<Work>,
    metrics: PrometheusHandle,
    retained: sync::Mutex<Vec<Box<dyn Any + Send>>>,
    /// Built once, because what a layer remembers of earlier requests can decide which of the nested layers answers.
    stacked: OnceLock<Router>,
}

/// The handler of all layers, and the work of the group.
#[derive(Default)]
struct Work {
    executions: AtomicU64,
    is_held: watch::Sender<bool>,
    allowed_parts: watch::Sender<usize>,
    /// The number of bytes that the client of the last stream has read.
    received: AtomicUsize,
    give_up: Notify,
}

// With one thread, `Command::Metrics` never sees only some of the counts of one event.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [_, address, url, flags @ ..] = &arguments[..] else {
        return Err(
            "usage: compat-replica --listen ADDRESS REDIS_URL [--near-cache] [--lag] [--default-key | --own-variants]"
                .into(),
        );
    };
    let has_flag = |name| flags.iter().any(|flag| flag == name);
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let redis = Redis::builder("shop")
        .connect_timeout(PATIENCE)
        .budget(PATIENCE)
        .command_timeout(PATIENCE)
        .transfer_timeout(PATIENCE)
        .near_cache(if has_flag("--near-cache") { 16 << 20 } else { 0 })
        // A cluster has near hits only without a lag.
        .near_cache_lag(if has_flag("--lag") { LAG } else { Duration::ZERO })
        .connect(url)
        .await?;
    let replica = Arc::new(Replica {
        redis,
        has_default_key: has_flag("--default-key") || has_flag("--own-variants"),
        has_own_variants: has_flag("--own-variants"),
        work: Arc::default(),
        metrics,
        retained: sync::Mutex::default(),
        stacked: OnceLock::new(),
    });

    let execute = async |State(replica): State<Arc<Replica>>, Json(command): Json<Command>| {
        replica.execute(command).await.unwrap_or_else(|error| Json(Err::<(), _>(format!("{error:?}"))).into_response())
    };
    let listener = TcpListener::bind(address).await?;
    let url = format!("http://{}", listener.local_addr()?);
    println!("listening on {url}\ntry: curl --json '\"Executions\"' {url}");
    Ok(axum::serve(listener, Router::new().route("/", post(execute)).with_state(replica)).await?)
}

impl Replica {
    async fn execute(&self, command: Command) -> Result<Response, BoxError> {
        let work = Arc::clone(&self.work);
        let work = |value| async move || Ok::<_, Infallible>(work.run(value).await);
        Ok(match command {
            Command::Request { request, page } => reply(self.request(request, page).await?),
            Command::InvalidateUri(uri) => reply(self.layer("plain").handle().invalidate(uri).await?),
            Command::Run { key, value } => {
                let shared = self.group_of(&key).run_with_source(&key, work(value)).await?;
                reply(Served { outcome: Outcome::from(shared.source).to_string(), content: shared.value })
            }
            Command::RunStrict { key, value } => reply(self.group_of(&key).run_strict(&key, work(value)).await?),
            Command::Put { key, value } => reply(self.group_of(&key).put(&key, &value).await?),
            Command::Invalidate(key) => reply(self.group_of(&key).invalidate(&key).await?),
            Command::PurgeTag(tag) => reply(self.group().purge_tag(tag).await?),
            Command::PurgeAll => reply(self.group().purge_all().await?),
            Command::Lock { token } => reply(keep(self.mutex_for(token)?.lock().await?).await?),
            Command::TryLock { token } => match self.mutex_for(token)?.try_lock().await {
                Err(LockError::Taken(_)) => reply(None::<Held>),
                guard => reply(Some(keep(guard?).await?)),
            },
            Command::Unlock { token } => reply(self.mutex().from_token(token.parse()?).await?.unlock().await?),
            Command::Holder => {
                reply(self.mutex().info().await?.map(|info| Held { metadata: info.metadata, fence: info.fence.0 }))
            }
            Command::TryPrefixedLock => match self.mutex().prefix("jobs:").try_lock().await {
                Err(LockError::Taken(_)) => reply(false),
                guard => reply(keep(guard?).await.map(|_| true)?),
            },
            Command::Hold(is_held) => {
                self.work.is_held.send_replace(is_held);
                reply(())
            }
            Command::Executions => reply(self.work.executions.load(Ordering::Relaxed)),
            Command::Drain => {
                self.redis.drain(PATIENCE).await;
                reply(())
            }
            Command::Metrics => reply(self.metrics.render()),
            Command::Stream(stream) => reply(self.stream(stream).await?),
            Command::AllowParts(parts) => {
                self.work.allowed_parts.send_replace(parts);
                reply(())
            }
            Command::Received => reply(self.work.received.load(Ordering::Relaxed)),
            Command::Resolve { scope, key, body } => {
                let keys = self.idempotency().handle();
                let previous = match body {
                    Some(body) => keys.resolve(scope, &key, http::Response::new(body)).await?,
                    None => keys.release(scope, &key).await?,
                };
                reply(format!("{previous:?}"))
            }
            Command::Parse(Settings::Backend, file) => reply(error::<BackendSettings>(&file)),
            Command::Parse(Settings::Group, file) => reply(error::<GroupSettings>(&file)),
            Command::Parse(Settings::Grpc, file) => reply(error::<GrpcSettings>(&file)),
            Command::Parse(Settings::Layer, file) => reply(error::<LayerSettings>(&file)),
            Command::Parse(Settings::Idempotency, file) => reply(error::<IdempotencySettings>(&file)),
            Command::ApplyRules { method, path } => {
                reply(self.layer_with_rules().handle().apply_rules(method.parse()?, &path).await?)
            }
            Command::InvalidatePath(path) => reply(self.layer_with_rules().handle().invalidate_path(&path).await?),
            Command::Expire(key) => reply(self.group_of(&key).expiring().invalidate(&key).await?),
            Command::ExpireTag(tag) => reply(self.group().expiring().purge_tags([tag]).await?),
            Command::RunSettling { key, mut value } => {
                let work = async move || {
                    mark_window(&mut value.text, RecentWrite::current());
                    Ok::<_, Infallible>(value)
                };
                let shared = self.settling_group().run_with_source(&key, work).await?;
                reply(Served { outcome: Outcome::from(shared.source).to_string(), content: shared.value })
            }
            Command::InvalidateSettling(key) => reply(self.settling_group().invalidate(&key).await?),
            Command::WritesBeforeMismatch => {
                let page = LivePage::new(self.redis.clone()).oneshot(http::Request::get("/?data").body(())?).await?;
                let data: serde_json::Value = serde_json::from_slice(&page.collect().await?.to_bytes())?;
                let mut routes = data["shadow"].as_array().into_iter().flatten();
                let writes =
                    routes.find_map(|route| route["writes"].as_object().filter(|_| route["layer"] == "journal"));
                reply(writes.map(|writes| writes.keys().collect::<Vec<_>>()))
            }
            Command::ImpatientRequest { request, page } => tokio::select! {
                served = self.request(request, page) => reply(Some(served?)),
                () = self.work.give_up.notified() => reply(None::<()>),
            },
            Command::GiveUp => {
                self.work.give_up.notify_one();
                reply(())
            }
            Command::PurgeTags(tags) => reply(self.group().purge_tags(tags).await?),
            Command::Call(call) => tokio::select! {
                result = Box::pin(self.call(call)) => reply(result.map_or(Ended::Failed, Ended::Returned)),
                () = self.work.give_up.notified() => reply(Ended::Left),
            },
            Command::WriteMany(keys) => reply(self.group().write_many(&keys, async { Ok::<_, Infallible>(()) }).await?),
        })
    }

    async fn request(&self, request: Request, page: Page) -> Result<Served<Page>, BoxError> {
        let Request { layer, method, uri, headers, body } = request;
        let mut request = http::Request::builder().method(&*method).uri(uri).extension(page).body(Body::from(body))?;
        *request.headers_mut() = header_map(headers);
        self.add_own_header(request.headers_mut());

        let (head, body) = self.service(layer)?.oneshot(request).await?.into_parts();
        let body = body.collect().await?;
        let trailers = body.trailers().map(lines).unwrap_or_default();
        let body = String::from_utf8(body.to_bytes().into())?;
        Ok(Served {
            outcome: outcome(&head),
            content: Page { status: head.status.as_u16(), headers: lines(&head.headers), body, trailers },
        })
    }

    fn add_own_header(&self, headers: &mut HeaderMap) {
        if self.has_own_variants {
            headers.insert("x-process", std::process::id().into());
        }
    }

    /// Keeps a clone, because dropping the last layer or group leaves the pool of its limit, and discards the findings of shadow mode.
    fn retain<T: Clone + Send + 'static>(&self, value: T) -> T {
        self.retained.lock().expect("nothing panics with this lock").push(Box::new(value.clone()));
        value
    }

    fn mutex(&self) -> Mutex {
        Mutex::new(self.redis.clone(), "stock").ttl(DECADES).wait_timeout(PATIENCE)
    }

    fn mutex_for(&self, token: String) -> Result<Mutex, BoxError> {
        Ok(self.mutex().token(token.parse()?).metadata(token))
    }
}

impl Work {
    async fn run<T>(&self, result: T) -> T {
        self.executions.fetch_add(1, Ordering::Relaxed);
        self.is_held.subscribe().wait_for(|is_held| !is_held).await.expect("the sender lives in `self`");
        result
    }
}

async fn handle(State(work): State<Arc<Work>>, Extension(page): Extension<Page>) -> Response {
    let page = work.run(page).await;

    let breaks_off = page.body == "breaks off";
    let mut body = Body::from(page.body);
    if breaks_off {
        body = Body::new(body.with_trailers(ready(Some(Err(axum::Error::new("the body breaks off"))))));
    }
    if !page.trailers.is_empty() {
        body = Body::new(body.with_trailers(ready(Some(Ok(header_map(page.trailers))))));
    }
    let status = StatusCode::from_u16(page.status).expect("the test sends a valid status");
    let headers = header_map(page.headers);
    let body = (headers.get("x-purge-tag").and_then(|tag| Some(PurgeTags::new([tag.to_str().ok()?]))), body);
    (status, headers, body).into_response()
}

fn limit(name: Option<String>) -> ExecutionLimit {
    name.map_or(PERMITS.into(), |name| ExecutionLimit::named(name, PERMITS))
}

fn error<T: DeserializeOwned>(file: &str) -> Option<String> {
    serde_json::from_str::<T>(file).err().map(|error| error.to_string())
}

fn mark_window(text: &mut String, written: Option<RecentWrite>) {
    if written.is_some() {
        text.push_str(" in a window");
    }
}

fn outcome(head: &http::response::Parts) -> String {
    head.extensions.get::<Outcome>().map(Outcome::to_string).unwrap_or_default()
}

/// Keeps the lock after its guard is gone.
async fn keep(guard: MutexGuard) -> Result<Held, LockError> {
    let fence = guard.fence().await?.0;
    Ok(Held { metadata: Some(guard.into_token().to_string()), fence })
}

fn reply(value: impl Serialize) -> Response {
    Json(Ok::<_, String>(value)).into_response()
}

fn header_map(lines: Lines) -> HeaderMap {
    let parse = |(name, value): (String, String)| {
        let name = HeaderName::try_from(name).expect("the test sends a valid name");
        (name, HeaderValue::try_from(value.into_bytes()).expect("the test sends a valid value"))
    };
    lines.into_iter().map(parse).collect()
}

fn lines(headers: &HeaderMap) -> Lines {
    headers.iter().map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into())).collect()
}
