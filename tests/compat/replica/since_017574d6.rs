//! The commands and layers that need the release 017574d6.

use std::{sync::Arc, time::Duration};

use axum::{BoxError, Router, extract::Request, middleware::map_request, response::Response, routing::get};
use tower_singleflight::{GrpcSingleflightLayer, Identity, Invalidation, Mode, SingleflightLayer};

use crate::{
    DAY, Replica,
    commands::{Command, Layer},
    handle, limits, reply,
    since_0440891::limit,
    since_a989087::SETTLE,
};

impl Replica {
    pub async fn execute_since_017574d6(&self, command: Command) -> Result<Response, BoxError> {
        Ok(match command {
            Command::ImpatientRequest { request, page } => tokio::select! {
                served = self.request(request, page) => reply(Some(served?)),
                () = self.work.give_up.notified() => reply(None::<()>),
            },
            Command::GiveUp => {
                self.work.give_up.notify_one();
                reply(())
            }
            Command::PurgeTags(tags) => reply(self.group().purge_tags(tags).await?),
            #[cfg(not(feature = "before-14b3a443"))]
            other => self.execute_since_14b3a443(other).await?,
            #[cfg(feature = "before-14b3a443")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    pub fn service_since_017574d6(&self, layer: Layer, app: Router) -> Result<Router, BoxError> {
        Ok(match layer {
            Layer::Guarded => self.guarded(self.layer("guarded")),
            Layer::GuardedAndLimited => {
                self.guarded(self.layer("scouted").max_executions(limit(Some("postgres".into()))).limit_bypassed(true))
            }
            Layer::Provisional => {
                let layer = self.layer("provisional").stale_while_revalidate(DAY).settle(SETTLE);
                app.layer(layer.invalidation(Invalidation::new().expiring()))
            }
            Layer::Audited => {
                let layer = self.layer("audited").mode(Mode::Shadow).settle(Duration::from_secs(3));
                let layer = layer.invalidation(Invalidation::new().route("/items/{id}", ["/items"]));
                let routes = Router::new().route("/items/{id}", get(handle).put(handle));
                routes.layer(self.retain(layer)).with_state(Arc::clone(&self.work))
            }
            Layer::Outgoing => app.layer(self.layer("outgoing").outgoing()),
            Layer::GrpcOutgoing => app.layer(
                GrpcSingleflightLayer::new(self.redis.clone(), "grpc outgoing")
                    .methods(["/shop.Catalog/Find"])
                    .message_key("/shop.Catalog/Find", |_, message| Some(message.to_ascii_uppercase()))
                    .outgoing()
                    .ttl(DAY)
                    .limits(limits()),
            ),
            #[cfg(not(feature = "before-14b3a443"))]
            other => self.service_since_14b3a443(other, app)?,
            #[cfg(feature = "before-14b3a443")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    /// Each request has a new router, so the outer layer knows of the inner one only from what Redis contains.
    fn guarded(&self, outer: SingleflightLayer) -> Router {
        let inner = outer.clone().identity(Identity::new().ignore_header("authorization"));
        let guard = async |request: Request| {
            if request.headers().contains_key("authorization") { Ok(request) } else { Err("please sign in") }
        };
        let page = get(handle).layer((map_request(guard), inner));
        Router::new().route("/staff/{page}", page).layer(outer).with_state(Arc::clone(&self.work))
    }
}
