//! The crate, set up for each row. It uses only what both the checkout and the last release have.

use std::{sync::Arc, time::Duration};

use http::request::Parts;
use serde::{Serialize, de::DeserializeOwned};
use tower::Layer;

pub use crate::singleflight::Group;
use crate::{
    interfaces::{
        inputs::{Handler, names},
        operations::{Client, client},
        rows::Kind::{self, *},
    },
    singleflight::{
        BodyKey, GrpcSingleflightLayer, Handle, HttpCaching, IdempotencyLayer, Identity, Invalidation, Mutex,
        SingleflightLayer,
        backend::{Memory, Redis},
        codec::Postcard,
    },
};

const TTL: Duration = Duration::from_secs(3600);

/// Every time limit, because valgrind makes both the requests and Redis many times slower.
const PATIENCE: Duration = Duration::from_secs(60);

pub enum Store {
    Memory(Memory),
    Redis(Redis),
}

/// Evaluates an expression with the backend, whatever its type.
macro_rules! with {
    ($store:expr, $backend:ident => $expression:expr) => {
        match $store {
            Store::Memory($backend) => $expression,
            Store::Redis($backend) => $expression,
        }
    };
}

impl Store {
    pub async fn open(url: Option<&String>) -> Self {
        let Some(url) = url else { return Self::Memory(Memory::new()) };
        let builder = Redis::builder("cost").connect_timeout(PATIENCE).budget(PATIENCE).command_timeout(PATIENCE);
        Self::Redis(builder.connect(url).await.expect("redis accepts connections"))
    }

    pub async fn drain(&self) {
        with!(self, backend => backend.drain(PATIENCE).await);
    }

    pub fn client(&self, kind: Kind, size: usize, handler: Handler) -> Client {
        let body_key = match kind {
            DigestKey => BodyKey::digest(),
            ClosureKey => BodyKey::by(|_, content| Some(content.to_vec())),
            JsonKey => BodyKey::json(["/search"]),
            GraphQlQuery | GraphQlResponse => BodyKey::graphql(),
            GrpcMessage | GrpcReply | GrpcRules => {
                let layer = with!(self, backend => GrpcSingleflightLayer::new(backend.clone(), "cost")).ttl(TTL);
                let services = names("/shop.Items", if kind == GrpcRules { size } else { 1 });
                let layer = services.iter().fold(layer, |layer, service| {
                    let read = format!("{service}/Get");
                    layer.methods([read.as_str()]).rule(&format!("{service}/Set"), [read.as_str()])
                });
                return client(layer.layer(handler));
            }
            Idempotent | IdempotentUpload => {
                let layer = with!(self, backend => IdempotencyLayer::new(backend.clone(), "cost", |_| Some("user")));
                return client(layer.lease_ttl(PATIENCE).layer(handler));
            }
            _ => return client(self.layer(kind, size).layer(handler)),
        };
        client(self.layer(kind, size).body_key(body_key).layer(handler))
    }

    pub fn handle(&self, kind: Kind, size: usize) -> Handle {
        self.layer(kind, size).handle()
    }

    fn layer(&self, kind: Kind, size: usize) -> SingleflightLayer {
        let layer = with!(self, backend => SingleflightLayer::new(backend.clone(), "cost")).ttl(TTL);
        match kind {
            Cookies => layer.identity(Identity::new().ignore_cookies(names("seen", size))),
            Partitioned => {
                let credential = |head: &Parts| head.headers.get("authorization").cloned();
                layer.identity(Identity::new().partition_by(credential))
            }
            Query => layer.key(|key| key.sort_query()),
            Tags => {
                let tags: &[String] = names("/items0/", size).leak();
                layer.tags(move |_, _| tags)
            }
            Vary => layer.http_caching(HttpCaching::new()),
            Rules => layer.invalidation(names("/items", size).iter().fold(Invalidation::new(), |rules, list| {
                let item = format!("{list}/{{id}}");
                rules.route(&format!("PUT {item}"), [list.as_str(), &item])
            })),
            _ => layer,
        }
    }

    pub fn group<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static>(&self) -> Group<T> {
        with!(self, backend => Group::new(backend.clone(), "cost")).ttl(TTL).lease_ttl(PATIENCE)
    }

    pub fn binary_group(&self) -> Group<Arc<String>> {
        with!(self, backend => Group::with_codec(backend.clone(), "cost", Postcard)).ttl(TTL)
    }

    pub async fn lock_and_unlock(&self, name: String) {
        let mutex = with!(self, backend => Mutex::new(backend.clone(), name)).ttl(PATIENCE);
        mutex.lock().await.expect("the lock is free").unlock().await.expect("the lock is held");
    }
}
