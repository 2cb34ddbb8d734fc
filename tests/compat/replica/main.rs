//! A replica with layers, a group and a lock on Redis, which executes the [`Command`]s that it receives as `POST /`.
//!
//! `compat-replica --listen ADDRESS REDIS_URL [--near-cache]`. This file must build with the first release. What needs a later
//! one is in a module that is named after it.

#![allow(deprecated, reason = "a release has no replacement for what has been deprecated since")]

#[path = "../commands.rs"]
mod commands;
#[cfg(not(feature = "before-017574d6"))]
mod since_017574d6;
#[cfg(not(feature = "before-0440891"))]
mod since_0440891;
#[cfg(not(feature = "before-14b3a443"))]
mod since_14b3a443;
#[cfg(not(feature = "before-a989087"))]
mod since_a989087;
#[cfg(not(feature = "before-cd9abcca"))]
mod since_cd9abcca;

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
    routing::{any, get, post},
};
use http_body_util::BodyExt;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde::Serialize;
use tokio::{
    net::TcpListener,
    sync::{Notify, watch},
};
use tower::ServiceExt;
use tower_singleflight::{
    BodyKey, Group, GrpcSingleflightLayer, HttpCaching, Identity, KeyBuilder, Limits, LockError, Mutex, MutexGuard,
    Outcome, SingleflightLayer, backend::Redis, group::GroupKey,
};

use self::commands::{Command, Held, Key, Layer, Lines, Page, Request, Served, Value};

/// The TTL of results, and the length of leases, so that no replica takes over from one that is only slow.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Every time limit, so that a slow machine does not make a replica continue without Redis.
const PATIENCE: Duration = Duration::from_secs(100);

struct Replica {
    redis: Redis,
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
        return Err("usage: compat-replica --listen ADDRESS REDIS_URL [--near-cache]".into());
    };
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let redis = Redis::builder("shop")
        .connect_timeout(PATIENCE)
        .budget(PATIENCE)
        .command_timeout(PATIENCE)
        .body_timeout(PATIENCE)
        .near_cache(if flags == ["--near-cache"] { 16 << 20 } else { 0 })
        .connect(url)
        .await?;
    let replica = Arc::new(Replica {
        redis,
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
            #[cfg(not(feature = "before-0440891"))]
            other => self.execute_since_0440891(other).await?,
            #[cfg(feature = "before-0440891")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    async fn request(&self, request: Request, page: Page) -> Result<Served<Page>, BoxError> {
        let Request { layer, method, uri, headers, body } = request;
        let mut request = http::Request::builder().method(&*method).uri(uri).extension(page).body(Body::from(body))?;
        *request.headers_mut() = header_map(headers);

        let (head, body) = self.service(layer)?.oneshot(request).await?.into_parts();
        let body = body.collect().await?;
        let trailers = body.trailers().map(lines).unwrap_or_default();
        let body = String::from_utf8(body.to_bytes().into())?;
        Ok(Served {
            outcome: outcome(&head),
            content: Page { status: head.status.as_u16(), headers: lines(&head.headers), body, trailers },
        })
    }

    fn service(&self, layer: Layer) -> Result<Router, BoxError> {
        let app = Router::new().fallback(handle).with_state(Arc::clone(&self.work));
        Ok(match layer {
            Layer::Plain => app.layer(self.layer("plain")),
            Layer::Uncached => app.layer(self.layer("uncached").ttl(Duration::ZERO)),
            Layer::Keyed => app.layer(
                self.layer("keyed")
                    .key(|key| key.header("x-theme").ignore_query(["utm_*"]).sort_query().part("v7"))
                    .identity(Identity::new().partition_by(|request| request.headers.get("authorization").cloned())),
            ),
            Layer::Ignoring => app.layer(self.layer("ignoring").key(|key| {
                let key = key.ignore_host().ignore_forwarded(["x-forwarded-proto"]);
                key.path_pattern("/users/{id}/avatar/{_version}").only_query(["size"])
            })),
            Layer::Nested => {
                let page = Router::new().route("/page", get(handle)).with_state(Arc::clone(&self.work));
                Router::new().nest("/nested", page.layer(self.layer("nested").key(|key| key.host())))
            }
            Layer::Stacked => self.stacked.get_or_init(|| self.stacked_layers()).clone(),
            Layer::FirstWord => {
                let first_word = BodyKey::by(|_, body| body.split(|byte| *byte == b' ').next().map(<[u8]>::to_vec));
                app.layer(self.layer("first word").body_key(first_word))
            }
            Layer::HttpCaching => {
                let caching = HttpCaching::new().targeted_headers(["cdn-cache-control"]);
                app.layer(self.layer("rfc").http_caching(caching.cache_ranges(true).normalize_headers(true)))
            }
            Layer::Digest => app.layer(self.layer("digest").body_key(BodyKey::digest())),
            Layer::Json => app.layer(self.layer("json").body_key(BodyKey::json(["/q"]))),
            Layer::Graphql => app.layer(self.layer("graphql").body_key(BodyKey::graphql())),
            Layer::Grpc => app.layer(self.grpc_layer()),
            #[cfg(not(feature = "before-0440891"))]
            other => self.service_since_0440891(other, app)?,
            #[cfg(feature = "before-0440891")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    fn stacked_layers(&self) -> Router {
        let layer = self.layer("stacked");
        Router::new()
            .route("/outer", any(handle))
            .route("/ttl", any(handle).layer(layer.clone().ttl(DAY / 2)))
            .route("/keyed", any(handle).layer(layer.clone().key(|key| key.header("x-theme"))))
            .layer(layer)
            .with_state(Arc::clone(&self.work))
    }

    fn layer(&self, name: &str) -> SingleflightLayer {
        SingleflightLayer::new(self.redis.clone(), name).ttl(DAY).limits(limits())
    }

    fn grpc_layer(&self) -> GrpcSingleflightLayer {
        let layer = GrpcSingleflightLayer::new(self.redis.clone(), "grpc");
        layer.methods(["/shop.Catalog/Find"]).metadata(["x-theme"]).ttl(DAY).limits(limits())
    }

    fn group(&self) -> Group<Value> {
        let group = Group::new(self.redis.clone(), "values").ttl(DAY).lease_ttl(DAY).max_work(DAY);
        group.tags(|value: &Value| value.tags.clone())
    }

    fn group_of(&self, key: &Key) -> Group<Value> {
        match key {
            Key::Version2(_) => self.group().version(2),
            Key::Stale(_) => self.group().stale_while_revalidate(DAY),
            #[cfg(not(feature = "before-0440891"))]
            _ => self.group_since_0440891(key),
            #[cfg(feature = "before-0440891")]
            _ => self.group(),
        }
    }

    fn mutex(&self) -> Mutex {
        Mutex::new(self.redis.clone(), "stock").ttl(DAY).wait_timeout(PATIENCE)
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

impl GroupKey for Key {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        match self {
            Self::Number(number) | Self::Version2(number) | Self::Stale(number) => number.add_to(key),
            Self::Shadow(number) | Self::Sampled(number) | Self::Limited(_, number) => number.add_to(key),
            Self::Hedged(number) | Self::Jittered(number) => number.add_to(key),
            Self::ForErrors(number) | Self::Settling(number) => number.add_to(key),
            Self::Negative(number) => number.add_to(key),
            Self::Text(text) => text.add_to(key),
            Self::Pair(text, number) => (text, number).add_to(key),
            #[cfg(not(feature = "before-14b3a443"))]
            Self::Optional(optional) => since_14b3a443::add_optional(key, *optional),
            #[cfg(feature = "before-14b3a443")]
            Self::Optional(_) => panic!("this release has no {self:?}"),
        }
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
    #[cfg(not(feature = "before-a989087"))]
    let body = (
        headers.get("x-purge-tag").and_then(|tag| Some(tower_singleflight::PurgeTags::new([tag.to_str().ok()?]))),
        body,
    );
    (status, headers, body).into_response()
}

fn limits() -> Limits {
    Limits::new().lease_ttl(DAY).max_work(DAY).body_timeout(DAY)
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
        (name, HeaderValue::try_from(value).expect("the test sends a valid value"))
    };
    lines.into_iter().map(parse).collect()
}

fn lines(headers: &HeaderMap) -> Lines {
    headers.iter().map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into())).collect()
}
