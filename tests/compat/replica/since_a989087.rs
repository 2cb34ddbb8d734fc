//! The commands, layers and groups that need the release a989087.

use std::{convert::Infallible, time::Duration};

use axum::{BoxError, Router, extract::Request, middleware::map_request, response::Response};
use http_body_util::BodyExt;
use tower::ServiceExt;
use tower_singleflight::{
    Group, GrpcSingleflightLayer, Invalidation, Mode, Outcome, RecentWrite, SingleflightLayer, admin::LivePage,
    settings::IdempotencySettings,
};

use crate::{
    DAY, Replica,
    commands::{Command, Layer, Page, Served, Settings, Value},
    limits, reply,
    since_0440891::error,
};

/// Redis stores the absolute time of a write, so a shorter window would close while its fixture is still in use.
pub const SETTLE: Duration = DAY.saturating_mul(50 * 365);

impl Replica {
    pub async fn execute_since_a989087(&self, command: Command) -> Result<Response, BoxError> {
        Ok(match command {
            Command::ApplyRules { method, path } => {
                reply(self.layer_with_rules().handle().apply_rules(method.parse()?, &path).await?)
            }
            Command::InvalidatePath(path) => reply(self.layer_with_rules().handle().invalidate_path(&path).await?),
            Command::Expire(key) => reply(self.group_of(&key).expire(&key).await?),
            Command::ExpireTag(tag) => reply(self.group().expire_tags([tag]).await?),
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
                let page = LivePage::new(self.redis.clone()).oneshot(Request::get("/?data").body(())?).await?;
                let data: serde_json::Value = serde_json::from_slice(&page.collect().await?.to_bytes())?;
                let mut routes = data["shadow"].as_array().into_iter().flatten();
                let writes =
                    routes.find_map(|route| route["writes"].as_object().filter(|_| route["layer"] == "journal"));
                reply(writes.map(|writes| writes.keys().collect::<Vec<_>>()))
            }
            Command::Parse(Settings::Idempotency, file) => reply(error::<IdempotencySettings>(&file)),
            #[cfg(not(feature = "before-017574d6"))]
            other => self.execute_since_017574d6(other).await?,
            #[cfg(feature = "before-017574d6")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    pub fn service_since_a989087(&self, layer: Layer, app: Router) -> Result<Router, BoxError> {
        let lists = || Invalidation::new().route("/items/{id}", ["/lists/{id}"]);
        Ok(match layer {
            Layer::Rules => {
                let app = app.layer(self.layer_with_rules());
                Router::new().nest("/nested", app.clone()).fallback_service(app)
            }
            Layer::GrpcRules => app.layer(
                GrpcSingleflightLayer::new(self.redis.clone(), "grpc rules")
                    .methods(["/shop.Prices/Get*", "/shop.Cart/*"])
                    .invalidate("/shop.Prices/Set*", ["/shop.Prices/Get*", "/shop.Cart/Total"])
                    .ttl(DAY)
                    .limits(limits()),
            ),
            Layer::Expiring => {
                app.layer(self.layer("expiring").stale_while_revalidate(DAY).invalidation(lists().expire()))
            }
            Layer::Settling => {
                let mark = async |mut request: Request| {
                    let written = request.extensions().get().copied();
                    let page: &mut Page = request.extensions_mut().get_mut().expect("each request has a page");
                    mark_window(&mut page.body, written);
                    request
                };
                app.layer(map_request(mark)).layer(self.layer("settling").settle(SETTLE).invalidation(lists()))
            }
            Layer::Journal => app.layer(self.retain(self.layer("journal").mode(Mode::Shadow))),
            #[cfg(not(feature = "before-017574d6"))]
            other => self.service_since_017574d6(other, app)?,
            #[cfg(feature = "before-017574d6")]
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }

    fn layer_with_rules(&self) -> SingleflightLayer {
        let invalidation = Invalidation::new()
            .everything()
            .route("/articles/{slug}/favorite", ["/articles", "/articles/{slug}"])
            .route("PUT /user", ["/profiles/{name}", "/feeds/{*rest}"])
            .route("/uploads/{*path}", ["/files/{*path}"]);
        self.layer("plain").invalidation(invalidation)
    }

    pub fn settling_group(&self) -> Group<Value> {
        self.group().settle(SETTLE)
    }
}

fn mark_window(text: &mut String, written: Option<RecentWrite>) {
    if written.is_some() {
        text.push_str(" in a window");
    }
}
