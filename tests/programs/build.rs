//! Builds the axum router of a program, with its layers or without them.

use std::{convert::Infallible, sync::Arc, time::Duration, vec::IntoIter};

use axum::{
    Extension, Router,
    extract::Request,
    middleware::from_fn_with_state,
    response::{IntoResponse, Response},
    routing::{MethodRouter, Route, get, post, put},
};
use tower::{Layer, Service, ServiceExt, layer::layer_fn, util::BoxCloneSyncService};
use tower_singleflight::{BodyKey, ExecutionLimit, Identity, Invalidation, SingleflightLayer, backend::Memory};

use crate::{
    meaning::{Meaning, NAME, TTL},
    program::{self, FALLBACK, Limit, Middleware, Mount, Program, RESOURCES, Resource, Setting},
    site::{Site, enter, guard},
};

pub type App = BoxCloneSyncService<Request, Response, Infallible>;
type Wrapper = Arc<dyn Fn(App) -> App + Send + Sync>;

/// Returns a replica, or without a backend the reference, which has no layers.
pub fn app(site: &Arc<Site>, backend: Option<Memory>) -> App {
    let program = &site.program;
    let base = backend.map(|backend| (configure(program, new_layer(&backend, NAME), &program.base), backend));
    Builder { site, program, base, places: 0 }.service(0)
}

struct Builder<'a> {
    site: &'a Arc<Site>,
    program: &'a Program,
    base: Option<(SingleflightLayer, Memory)>,
    places: usize,
}

impl Builder<'_> {
    fn service(&mut self, index: usize) -> App {
        let router = self.router(index);
        let router = if self.program.with_state { router.with_state(()) } else { router };
        let wrappers = self.program.routers[index].wrappers().iter().filter_map(|wrapper| self.middleware(wrapper));
        wrappers.fold(App::new(router), |app, wrap| wrap(app))
    }

    fn router(&mut self, index: usize) -> Router {
        let program = self.program;
        let mut router = Router::new();
        for (number, resource) in program.resources_in(index) {
            router = match number {
                FALLBACK => router.fallback_service(self.methods(resource)),
                _ => router.route(&format!("/{}/{{id}}", RESOURCES[number]), self.methods(resource)),
            };
        }
        for child in program.children(index) {
            router = match program.routers[child].mount {
                Mount::Merge => router.merge(self.router(child)),
                Mount::Nest => router.nest(&format!("/r{child}"), self.router(child)),
                Mount::Service(_) => router.nest_service(&format!("/r{child}"), self.service(child)),
            };
        }

        if program.has_routes(index) {
            router = self.layers(&program.routers[index].route_layers).fold(router, Router::route_layer);
        }
        self.layers(&program.routers[index].layers).fold(router, Router::layer)
    }

    fn methods(&mut self, resource: &Resource) -> MethodRouter {
        let site = Arc::clone(self.site);
        let read = move |Extension(sent), body| site.read(sent, body);
        let site = Arc::clone(self.site);
        let write = move |Extension(sent)| site.write(sent);

        let mut behind = |stack, method| self.layers(stack).fold(method, MethodRouter::layer);
        let methods = behind(&resource.get, get(read.clone())).merge(behind(&resource.put, put(write)));
        match &resource.search {
            Some(stack) => methods.merge(behind(stack, post(read))),
            None => methods,
        }
    }

    fn layers(&mut self, stack: &[Middleware]) -> IntoIter<impl Layer<Route, Service = App> + Clone + use<>> {
        let wrappers = stack.iter().filter_map(|middleware| self.middleware(middleware));
        Vec::from_iter(wrappers.map(|wrap| layer_fn(move |route: Route| wrap(App::new(route))))).into_iter()
    }

    fn middleware(&mut self, middleware: &Middleware) -> Option<Wrapper> {
        let Middleware::Layer(drawn) = middleware else {
            self.places += 1;
            return Some(erase(from_fn_with_state((self.places, middleware.clone()), guard)));
        };

        let (base, backend) = self.base.as_ref()?;
        let layer = drawn.name.map_or_else(|| base.clone(), |name| new_layer(backend, name));
        let layer = configure(self.program, layer, &drawn.settings);
        let wrap = if drawn.body_key {
            erase((layer.body_key(BodyKey::digest()), layer_fn(with_any_body)))
        } else {
            erase(layer)
        };

        let meaning = Arc::new(Meaning::of(self.program, drawn));
        Some(Arc::new(move |app| {
            let meaning = Arc::clone(&meaning);
            App::new(wrap(app).map_request(move |request| enter(&meaning, request)))
        }))
    }
}

/// Lets a service accept the request body of a layer with `body_key`, as axum's routes do.
fn with_any_body(app: App) -> MethodRouter {
    axum::routing::any_service(app)
}

fn erase<L, S>(layer: L) -> Wrapper
where
    L: Layer<App, Service = S> + Send + Sync + 'static,
    S: Service<Request, Response: IntoResponse, Error = Infallible, Future: Send> + Clone + Send + Sync + 'static,
{
    Arc::new(move |app| App::new(layer.layer(app).map_response(IntoResponse::into_response)))
}

fn new_layer(backend: &Memory, name: &str) -> SingleflightLayer {
    SingleflightLayer::new(backend.clone(), name)
        .ttl(TTL)
        .ignore_extensions([std::any::type_name::<crate::site::Sent>()])
}

#[expect(clippy::redundant_closure_for_method_calls, reason = "a path to the method is not generic over its lifetime")]
fn configure(program: &Program, layer: SingleflightLayer, settings: &[Setting]) -> SingleflightLayer {
    settings.iter().fold(layer, |layer, &setting| match setting {
        Setting::Ttl(seconds) => layer.ttl(Duration::from_secs(seconds)),
        Setting::StaleWhileRevalidate(seconds) => layer.stale_while_revalidate(Duration::from_secs(seconds)),
        Setting::Mode(mode) => layer.mode(mode),
        Setting::Identity(program::Identity::Default) => layer.identity(Identity::new()),
        Setting::Identity(program::Identity::Ignore(header)) => layer.identity(Identity::new().ignore_header(header)),
        Setting::Identity(program::Identity::PartitionBy(header)) => {
            layer.identity(Identity::new().partition_by(move |head| head.headers.get(header).cloned()))
        }
        Setting::OnlyQuery(names) => layer.key(move |key| key.only_query(names.iter().copied())),
        Setting::IgnoreHost => layer.key(|key| key.ignore_host()),
        Setting::PathPattern(resource) => {
            let pattern = program.path(resource, "{_id}");
            layer.key(move |key| key.path_pattern(&pattern))
        }
        Setting::Language => layer.key(|key| key.header("accept-language")),
        Setting::TrustVary => layer.key(|key| key.trust_vary()),
        Setting::Bypass => layer.key(|key| key.bypass()),
        Setting::Limit(Limit::Plain(limit)) => layer.max_executions(limit),
        Setting::Limit(Limit::Named(limit)) => layer.max_executions(ExecutionLimit::named(format!("db{limit}"), limit)),
        Setting::Invalidation(program::Invalidation { everything, rule }) => {
            let mut invalidation = match everything {
                Some(true) => Invalidation::new().everything(),
                Some(false) => Invalidation::new().own_uri(),
                None => Invalidation::new(),
            };
            if let Some((write, read)) = rule {
                invalidation = invalidation.route(&program.path(write, "{id}"), [&*program.target(read)]);
            }
            layer.invalidation(invalidation)
        }
    })
}
