//! The commands, layers and groups that need the release 0440891.

use std::sync::{Arc, atomic::Ordering};

use axum::{
    BoxError, Router,
    body::{Body, Bytes},
    http::{self, StatusCode},
    response::{IntoResponse, Response},
};
use http_body_util::{BodyExt, channel::Channel};
use serde::de::DeserializeOwned;
use tower::ServiceExt;
use tower_singleflight::{
    ExecutionLimit, Group, GrpcSingleflightLayer, IdempotencyLayer, Identity, Mode, SingleflightLayer,
    settings::{BackendSettings, GroupSettings, GrpcSettings, LayerSettings},
};

use crate::{
    DAY, Replica, Work,
    commands::{Command, Download, Key, Layer, Served, Settings, Stream, Value},
    header_map, limits, lines, outcome, reply,
};

/// The number of permits of each limit.
const PERMITS: usize = 2;

impl Replica {
    pub async fn execute_since_0440891(&self, command: Command) -> Result<Response, BoxError> {
        Ok(match command {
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
            #[cfg(not(feature = "before-a989087"))]
            other => self.execute_since_a989087(other).await?,
            #[cfg(feature = "before-a989087")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    pub fn service_since_0440891(&self, layer: Layer, app: Router) -> Result<Router, BoxError> {
        Ok(match layer {
            Layer::Idempotent => {
                let app = app.layer(self.idempotency());
                Router::new().nest("/nested", app.clone()).fallback_service(app)
            }
            Layer::Shadow => {
                app.layer(self.layer("plain").mode(Mode::Shadow).identity(Identity::new().ignore_cookies(["_ga"])))
            }
            Layer::SharingStreams => app.layer(self.layer("streams").share_streams(true)),
            Layer::Limited(name) => app.layer(self.retain(self.layer("limited layer").max_executions(limit(name)))),
            Layer::FromFile(file) => {
                let layer = SingleflightLayer::new(self.redis.clone(), "file").limits(limits());
                app.layer(layer.settings(&serde_json::from_str(&file)?))
            }
            Layer::GrpcWith(file) => app.layer(self.grpc_layer().settings(&serde_json::from_str(&file)?)),
            Layer::GrpcFromFile(file) => {
                let layer = GrpcSingleflightLayer::new(self.redis.clone(), "grpc file").limits(limits());
                app.layer(layer.settings(&serde_json::from_str(&file)?))
            }
            #[cfg(not(feature = "before-a989087"))]
            other => self.service_since_a989087(other, app)?,
            #[cfg(feature = "before-a989087")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    pub fn group_since_0440891(&self, key: &Key) -> Group<Value> {
        match key {
            Key::Shadow(_) => self.group().mode(Mode::Shadow),
            Key::Sampled(_) => self.group().mode(Mode::Shadow).shadow_sample(0.5),
            Key::Limited(name, _) => self.retain(self.group().max_executions(limit(name.clone()))),
            #[cfg(not(feature = "before-14b3a443"))]
            _ => self.group_since_14b3a443(key),
            #[cfg(feature = "before-14b3a443")]
            _ => self.group(),
        }
    }

    /// Keeps a clone, because dropping the last layer or group leaves the pool of its limit, and discards the findings of shadow mode.
    pub fn retain<T: Clone + Send + 'static>(&self, value: T) -> T {
        self.retained.lock().expect("nothing panics with this lock").push(Box::new(value.clone()));
        value
    }

    fn idempotency(&self) -> IdempotencyLayer {
        IdempotencyLayer::new(self.redis.clone(), "payments", |head| head.headers.get("x-account").cloned())
            .lease_ttl(DAY)
            .wait_timeout(DAY)
            .max_response_body(20_000)
            .exempt(|head| head.status == StatusCode::BAD_REQUEST)
    }

    async fn stream(&self, stream: Stream) -> Result<Served<Download>, BoxError> {
        let expected = parts(&stream).concat();
        let request = http::Request::get(&stream.uri).body(Body::empty())?;
        let work = Arc::clone(&self.work);
        let app = Router::new().fallback(async move || produce(work, stream).await).layer(self.layer("plain"));

        self.work.received.store(0, Ordering::Relaxed);
        let (head, mut body) = app.oneshot(request).await?.into_parts();
        let mut data = Vec::new();
        let mut trailers = Vec::new();
        while let Some(Ok(frame)) = body.frame().await {
            data.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            trailers.extend(frame.trailers_ref().map(lines).unwrap_or_default());
            self.work.received.store(data.len(), Ordering::Relaxed);
        }

        let content = Download { headers: lines(&head.headers), is_whole: data == expected, trailers };
        Ok(Served { outcome: outcome(&head), content })
    }
}

/// Returns a response whose body continues as far as the test allows.
async fn produce(work: Arc<Work>, stream: Stream) -> Response {
    work.run(()).await;

    let headers = header_map(stream.headers.clone());
    let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
    let mut allowed = work.allowed_parts.subscribe();
    tokio::spawn(async move {
        for (number, part) in parts(&stream).into_iter().enumerate() {
            allowed.wait_for(|allowed| *allowed > number).await.ok()?;
            if stream.breaks_before == Some(number) {
                sender.abort("the test breaks this body".into());
                return None;
            }
            sender.send_data(part.into()).await.ok()?;
        }
        sender.send_trailers(header_map(stream.trailers)).await.ok()
    });
    (headers, Body::new(body)).into_response()
}

/// Returns the parts of a body. Their pattern has a prime length, so that bytes at a wrong position show.
fn parts(stream: &Stream) -> Vec<Vec<u8>> {
    let pattern = Vec::from_iter(0..251);
    stream.parts.iter().map(|&length| pattern.repeat(length / pattern.len() + 1)[..length].to_vec()).collect()
}

pub fn limit(name: Option<String>) -> ExecutionLimit {
    name.map_or(PERMITS.into(), |name| ExecutionLimit::named(name, PERMITS))
}

pub fn error<T: DeserializeOwned>(file: &str) -> Option<String> {
    serde_json::from_str::<T>(file).err().map(|error| error.to_string())
}
