//! Builds each [`Layer`] around the handler.

use std::{any::type_name, sync::Arc, time::Duration};

use axum::{
    BoxError, Router,
    extract::Request,
    http::StatusCode,
    middleware::map_request,
    routing::{any, get},
};
use tower::Layer as _;
use tower_singleflight::{
    BodyKey, GrpcSingleflightLayer, HttpCaching, IdempotencyLayer, Identity, Invalidation, Limits, Mode,
    SingleflightLayer,
};

use crate::{
    DAY, DECADES, JITTER, Replica, SETTLE,
    commands::{Audience, Credentials, Layer, Page, Route},
    handle, limit, mark_window,
};

impl Replica {
    pub fn service(&self, layer: Layer) -> Result<Router, BoxError> {
        let app = Router::new().fallback(handle).with_state(Arc::clone(&self.work));
        // The fixtures contain the tags of these rules. A rule from `/items/{id}` to `/lists/{id}` would not bind its parameter.
        let list = |rules: Invalidation, id| rules.route(&format!("/items/{id}"), [&*format!("/lists/{id}")]);
        let lists = || ["7", "removed", "accepted"].into_iter().fold(own_uri(), list);
        Ok(match layer {
            Layer::Plain => app.layer(self.layer("plain")),
            Layer::DefaultReach => app.layer(self.new_layer("default reach").ttl(DAY).limits(limits())),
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
                #[expect(clippy::redundant_closure_for_method_calls, reason = "the method has only one lifetime")]
                let layer = self.layer("nested").key(|key| key.host());
                Router::new().nest("/nested", page.layer(layer))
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
                let layer = self.new_layer("file").limits(limits()).invalidation(own_uri());
                app.layer(layer.settings(&serde_json::from_str(&file)?))
            }
            Layer::GrpcWith(file) => app.layer(self.grpc_layer().settings(&serde_json::from_str(&file)?)),
            Layer::GrpcFromFile(file) => {
                let layer = self.new_grpc_layer("grpc file").limits(limits());
                app.layer(layer.settings(&serde_json::from_str(&file)?))
            }
            Layer::Rules => {
                let app = app.layer(self.layer_with_rules());
                Router::new().nest("/nested", app.clone()).fallback_service(app)
            }
            Layer::GrpcRules => app.layer(
                self.new_grpc_layer("grpc rules")
                    .methods(["/shop.Prices/Get*", "/shop.Cart/*"])
                    .rule("/shop.Prices/Set*", ["/shop.Prices/Get*", "/shop.Cart/Total"])
                    .ttl(DAY)
                    .limits(limits()),
            ),
            Layer::Expiring => {
                app.layer(self.layer("expiring").stale_while_revalidate(DAY).invalidation(lists().expiring()))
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
            Layer::Guarded => self.guarded(self.layer("guarded")),
            Layer::GuardedAndLimited => {
                self.guarded(self.layer("scouted").max_executions(limit(Some("postgres".into()))).limit_bypassed(true))
            }
            Layer::Provisional => {
                let layer = self.layer("provisional").stale_while_revalidate(DAY).settle(SETTLE);
                app.layer(layer.invalidation(own_uri().expiring()))
            }
            Layer::Outgoing => app.layer(self.layer("outgoing").outgoing()),
            Layer::GrpcOutgoing => app.layer(
                self.new_grpc_layer("grpc outgoing")
                    .methods(["/shop.Catalog/Find"])
                    .message_key("/shop.Catalog/Find", |_, message| Some(message.to_ascii_uppercase()))
                    .outgoing()
                    .ttl(DAY)
                    .limits(limits()),
            ),
            Layer::Audience(audience) => self.audience(audience, app),
            Layer::Jittered => app.layer(self.layer("jittered").ttl_jitter(JITTER)),
            Layer::DefaultKey => {
                let layer = self.layer_with_default_key("default key");
                app.layer(layer.ttl(DAY).limits(limits()).invalidation(own_uri()))
            }
        })
    }

    pub fn layer(&self, name: &str) -> SingleflightLayer {
        self.new_layer(name).ttl(DAY).limits(limits()).invalidation(own_uri())
    }

    fn layer_with_default_key(&self, name: &str) -> SingleflightLayer {
        SingleflightLayer::new(self.redis.clone(), name).ignore_extensions([type_name::<Page>()])
    }

    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method has only one lifetime")]
    fn new_layer(&self, name: &str) -> SingleflightLayer {
        let layer = self.layer_with_default_key(name);
        if self.has_default_key { layer } else { layer.key(|key| key.trust_vary()) }
    }

    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method has only one lifetime")]
    fn new_grpc_layer(&self, name: &str) -> GrpcSingleflightLayer {
        let layer = GrpcSingleflightLayer::new(self.redis.clone(), name).ignore_extensions([type_name::<Page>()]);
        if self.has_default_key { layer } else { layer.key(|key| key.trust_vary()) }
    }

    fn grpc_layer(&self) -> GrpcSingleflightLayer {
        let layer = self.new_grpc_layer("grpc");
        layer.methods(["/shop.Catalog/Find"]).metadata(["x-theme"]).ttl(DAY).limits(limits())
    }

    pub fn layer_with_rules(&self) -> SingleflightLayer {
        let invalidation = Invalidation::new()
            .everything()
            .route("/articles/{slug}/favorite", ["/articles", "/articles/{slug}"])
            .route("PUT /user", ["/profiles/{name}", "/feeds/{*rest}"])
            .route("/files/{*path}", ["/files/{*path}"])
            .route("/uploads/{*path}", ["/files/a/b", "/files/failed"]);
        self.layer("plain").invalidation(invalidation)
    }

    pub fn idempotency(&self) -> IdempotencyLayer {
        IdempotencyLayer::new(self.redis.clone(), "payments", |head| head.headers.get("x-account").cloned())
            .ignore_extensions([type_name::<Page>()])
            .lease_ttl(DAY)
            .retention(DECADES)
            .wait_timeout(DAY)
            .max_response_body(20_000)
            .exempt(|head| head.status == StatusCode::BAD_REQUEST)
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

    /// Each request has a new router, so the outer layer knows of the inner one only from what Redis contains.
    fn guarded(&self, outer: SingleflightLayer) -> Router {
        let inner = outer.clone().identity(Identity::new().ignore_header("authorization"));
        let guard = async |request: Request| {
            if request.headers().contains_key("authorization") { Ok(request) } else { Err("please sign in") }
        };
        let page = get(handle).layer((map_request(guard), inner));
        Router::new().route("/staff/{page}", page).layer(outer).with_state(Arc::clone(&self.work))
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
}

/// Keeps a write from invalidating the other samples of its layer.
fn own_uri() -> Invalidation {
    Invalidation::new().own_uri()
}

fn limits() -> Limits {
    Limits::new().lease_ttl(DAY).max_work(DAY).body_timeout(DAY)
}
