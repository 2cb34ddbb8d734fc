//! A program as data: an axum router with its layers, and the requests that it receives.

use tower_singleflight::Mode;

/// The names of the resources. The fallback of the outermost router serves the last one.
pub const RESOURCES: [&str; 4] = ["a", "b", "c", "other"];
pub const FALLBACK: usize = 3;

#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// The settings that all clones inherit.
    pub base: Vec<Setting>,
    pub resources: [Option<Resource>; 4],
    /// The first one is the outermost.
    pub routers: [Router; 3],
    /// Whether `with_state` is called, as `axum::serve` does. Otherwise axum applies a route's layers anew for each request.
    pub with_state: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Router {
    /// The router that contains this one.
    pub parent: Option<usize>,
    pub mount: Mount,
    pub route_layers: Stack,
    pub layers: Stack,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Mount {
    Merge,
    Nest,
    /// The router is wrapped as a whole, so these layers do not see its routes. Inside another router, this is `nest_service`.
    Service(Stack),
}

/// A route such as `/a/{id}`, with the middleware of each of its methods.
#[derive(Clone, Debug, PartialEq)]
pub struct Resource {
    pub router: usize,
    pub get: Stack,
    pub put: Stack,
    /// A `POST` that only reads.
    pub search: Option<Stack>,
    /// Whether the handler sends `Vary: Accept-Language`.
    pub varies: bool,
}

/// From the inside out, as axum adds layers.
pub type Stack = Vec<Middleware>;

#[derive(Clone, Debug, PartialEq)]
pub enum Middleware {
    Layer(Layer),
    /// Lets every request through.
    Audit,
    /// Answers requests that lack this header with this status. A 200 is a login page.
    Require(&'static str, u16),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Layer {
    /// The name of a new layer, or `None` for a clone.
    pub name: Option<&'static str>,
    pub settings: Vec<Setting>,
    pub body_key: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Setting {
    Ttl(u64),
    StaleWhileRevalidate(u64),
    Mode(Mode),
    Identity(Identity),
    OnlyQuery(&'static [&'static str]),
    IgnoreHost,
    /// Ignores the id of this resource.
    PathPattern(usize),
    Language,
    TrustVary,
    Bypass,
    Limit(Limit),
    Invalidation(Invalidation),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Identity {
    #[default]
    Default,
    Ignore(&'static str),
    PartitionBy(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Limit {
    Plain(usize),
    Named(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Invalidation {
    /// `everything()`, `own_uri()`, or neither.
    pub everything: Option<bool>,
    /// A write to the first resource changes the second one.
    pub rule: Option<(usize, usize)>,
}

/// Concurrent requests. They start some seconds after the previous step has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub pause: u64,
    /// The replica that is replaced before the step. The new one has learned nothing, and finds a warm cache.
    pub restart: Option<usize>,
    pub reads: Vec<Call>,
    pub write: Option<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Call {
    pub delay_ms: u64,
    pub replica: usize,
    pub method: Method,
    pub host: &'static str,
    pub resource: usize,
    pub id: u8,
    pub page: u8,
    pub q: &'static str,
    pub language: Option<&'static str>,
    pub authorization: Option<&'static str>,
    pub cookie: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Method {
    Get,
    Head,
    /// A `POST` with this body.
    Search(&'static str),
    Put,
}

impl Program {
    /// Returns the routers that contain a resource, from the inside out.
    fn routers_of(&self, resource: usize) -> impl Iterator<Item = usize> {
        let own = self.resources[resource].as_ref().map(|resource| resource.router);
        std::iter::successors(own, |&router| self.routers[router].parent)
    }

    pub fn has_routes(&self, router: usize) -> bool {
        (0..FALLBACK).any(|resource| self.routers_of(resource).any(|other| other == router))
    }

    pub fn children(&self, router: usize) -> impl Iterator<Item = usize> {
        (0..self.routers.len())
            .filter(move |&child| self.routers[child].parent == Some(router) && self.has_routes(child))
    }

    pub fn resources_in(&self, router: usize) -> impl Iterator<Item = (usize, &Resource)> {
        let all = self.resources.iter().enumerate().filter_map(|(index, resource)| Some((index, resource.as_ref()?)));
        all.filter(move |(_, resource)| resource.router == router)
    }

    /// Returns the whole path of a resource, with `id` as its last segment.
    pub fn path(&self, resource: usize, id: &str) -> String {
        let has_prefix = |&router: &usize| router > 0 && !matches!(self.routers[router].mount, Mount::Merge);
        let path = format!("/{}/{id}", RESOURCES[resource]);
        self.routers_of(resource).filter(has_prefix).fold(path, |path, router| format!("/r{router}{path}"))
    }

    pub fn uri(&self, call: &Call) -> String {
        format!("{}?page={}&q={}", self.path(call.resource, &call.id.to_string()), call.page, call.q)
    }

    /// Returns the middleware in front of a handler, from the outside in, or `None` if there is no such handler.
    pub fn chain(&self, resource: usize, method: Method) -> Option<Vec<&Middleware>> {
        let methods = self.resources[resource].as_ref()?;
        let mut chain = Vec::from_iter(match method {
            Method::Get | Method::Head => &methods.get,
            Method::Search(_) => methods.search.as_ref()?,
            Method::Put => &methods.put,
        });

        for router in self.routers_of(resource).map(|router| &self.routers[router]) {
            if resource != FALLBACK {
                chain.extend(&router.route_layers);
            }
            chain.extend(&router.layers);
            chain.extend(router.wrappers());
        }
        chain.reverse();
        Some(chain)
    }

    pub fn chains(&self) -> impl Iterator<Item = Vec<&Middleware>> {
        let methods = [Method::Get, Method::Put, Method::Search("")];
        (0..RESOURCES.len()).flat_map(move |resource| methods.map(|method| self.chain(resource, method))).flatten()
    }

    pub fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.chains().flatten().filter_map(Middleware::as_layer)
    }

    /// Returns whether any layer ignores the id of a resource. A rule that changed only one of its ids could not be true.
    pub fn ignores_id(&self, resource: usize) -> bool {
        self.layers()
            .flat_map(|layer| &layer.settings)
            .chain(&self.base)
            .any(|setting| *setting == Setting::PathPattern(resource))
    }

    /// Returns the pattern of a resource as the target of a rule.
    pub fn target(&self, resource: usize) -> String {
        self.path(resource, if self.ignores_id(resource) { "{any}" } else { "{id}" })
    }
}

impl Router {
    pub fn wrappers(&self) -> &[Middleware] {
        if let Mount::Service(stack) = &self.mount { stack } else { &[] }
    }
}

impl Middleware {
    pub fn as_layer(&self) -> Option<&Layer> {
        if let Self::Layer(layer) = self { Some(layer) } else { None }
    }
}

impl Step {
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.reads.iter().chain(&self.write)
    }
}

impl Call {
    pub fn credentials(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let headers = [("authorization", self.authorization), ("cookie", self.cookie)];
        headers.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    pub fn headers(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.credentials().chain(self.language.map(|language| ("accept-language", language)))
    }

    pub fn has(&self, header: &str) -> bool {
        self.headers().any(|(name, _)| name == header)
    }
}

impl Method {
    pub fn name_and_body(self) -> (&'static str, &'static str) {
        match self {
            Self::Get => ("GET", ""),
            Self::Head => ("HEAD", ""),
            Self::Search(body) => ("POST", body),
            Self::Put => ("PUT", ""),
        }
    }
}
