//! The commands, layers and groups that need the release 14b3a443.

use std::{rc::Rc, sync::Arc, time::Duration};

use axum::{BoxError, Router, response::Response, routing::any};
use tower::Layer as _;
use tower_singleflight::{Group, GrpcSingleflightLayer, Identity, KeyBuilder, group::GroupKey};

use crate::{
    DAY, Replica,
    commands::{Audience, Call, Command, Credentials, Ended, Key, Layer, Method, Route, Value},
    handle, limits, reply,
};

/// The share by which a TTL can be shorter.
const JITTER: f64 = 0.5;

impl Replica {
    pub async fn execute_since_14b3a443(&self, command: Command) -> Result<Response, BoxError> {
        Ok(match command {
            Command::Call(call) => tokio::select! {
                result = Box::pin(self.call(call)) => reply(result.map_or(Ended::Failed, Ended::Returned)),
                () = self.work.give_up.notified() => reply(Ended::Left),
            },
            #[cfg(not(feature = "before-cd9abcca"))]
            other => self.execute_since_cd9abcca(other).await?,
            #[cfg(feature = "before-cd9abcca")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    async fn call(&self, Call { method, key, mut result }: Call) -> Result<Value, ()> {
        let group = self.group_of(&key);
        // Stands for a connection that the caller lends.
        let lent = &mut result;
        match method {
            Method::Run => {
                let work = Arc::clone(&self.work);
                group.run(&key, async move || work.run(result).await.ok_or(())).await
            }
            Method::RunBorrowed => group.run_borrowed(&key, || self.query(lent)).await,
            Method::Write => group.write(&key, self.query(lent)).await,
        }
    }

    async fn query(&self, result: &mut Option<Value>) -> Result<Value, ()> {
        self.work.run(result).await.take().ok_or(())
    }

    pub fn service_since_14b3a443(&self, layer: Layer, app: Router) -> Result<Router, BoxError> {
        Ok(match layer {
            Layer::Audience(audience) => self.audience(audience, app),
            Layer::Jittered => app.layer(self.layer("jittered").ttl_jitter(JITTER)),
            Layer::GrpcJittered => app.layer(
                GrpcSingleflightLayer::new(self.redis.clone(), "grpc jittered")
                    .methods(["/shop.Catalog/*"])
                    .ttl(DAY)
                    .ttl_jitter(JITTER)
                    .limits(limits()),
            ),
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    fn audience(&self, Audience { route, credentials }: Audience, app: Router) -> Router {
        let staff = || Identity::unpartitioned().ignore_header("authorization");
        let identity = match credentials {
            Credentials::Default => Identity::new(),
            Credentials::IgnoredHeader => staff(),
            Credentials::Partitioned => staff().partition_by(|head| head.headers.get("x-tenant").cloned()),
            Credentials::NamedHeader => Identity::new().header("x-badge"),
            Credentials::Rfc9111 => Identity::new().rfc9111_authorization(),
            Credentials::IgnoredCookies(names) => Identity::new().ignore_cookies(&names),
        };
        let layer = self.layer("audiences").identity(identity).limits(limits().uncacheable_ttl(DAY));
        let layer = layer.key(|key| key.path_pattern("/{_version}/avatars/{id}"));

        match route {
            Route::Path(path) => {
                Router::new().route(&path, any(handle).with_state(Arc::clone(&self.work))).layer(layer)
            }
            Route::Service(prefix) => {
                Router::new().nest_service(&prefix, layer.layer(any(handle).with_state(Arc::clone(&self.work))))
            }
            Route::Fallback => app.layer(layer),
        }
    }

    pub fn group_since_14b3a443(&self, key: &Key) -> Group<Value> {
        match key {
            Key::Hedged(_) => self.group().hedge(true),
            Key::Jittered(_) => self.group().ttl_jitter(JITTER),
            Key::ForErrors(_) => self.group().ttl(Duration::from_millis(1)).stale_if_error(DAY),
            Key::Settling(_) => self.settling_group(),
            _ => self.group(),
        }
    }
}

pub fn add_optional(key: KeyBuilder, optional: Option<(u64, bool)>) -> KeyBuilder {
    optional.add_to(key)
}

/// Stops compiling if one of these methods requires `Send` or `'static`. The check of the API does not compare bounds.
#[allow(dead_code, reason = "the compiler is the test")]
async fn work_may_be_local(group: &Group<u64>, local: &Rc<u64>) {
    let _: Result<u64, &Rc<u64>> = group.run_borrowed(1, || async { Err(local) }).await;
    let _: Result<&Rc<u64>, &Rc<u64>> = group.write(1, async { Ok(local) }).await;
}
