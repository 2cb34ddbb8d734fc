//! What settings say about a handler, according to the guides.
//!
//! The handlers are derived from this: each reads all that the key of its innermost layer contains, and a write changes all that its
//! layers claim to invalidate. So the settings are true, and a layer that shares any more than they allow sends a wrong response.

use std::time::Duration;

use tower_singleflight::Mode;

use crate::program::{Call, Identity, Invalidation, Layer, Limit, Method, Middleware, Program, RESOURCES, Setting};

/// The name of the layer that is cloned.
pub const NAME: &str = "shop";

/// The TTL with which every new layer starts.
pub const TTL: Duration = Duration::from_secs(60);

/// The sum of a layer's settings. The default stands for no layer.
#[derive(Default)]
pub struct Meaning {
    pub name: &'static str,
    pub ttl: Duration,
    pub stale: Duration,
    pub limit: Option<Limit>,
    is_on: bool,
    bypasses: bool,
    identity: Identity,
    only_query: Option<&'static [&'static str]>,
    ignores_host: bool,
    ignores_id_of: Vec<usize>,
    has_language: bool,
    trusts_vary: bool,
    invalidation: Invalidation,
}

impl Meaning {
    pub fn of(program: &Program, layer: &Layer) -> Self {
        let mut sum = Self { name: layer.name.unwrap_or(NAME), ttl: TTL, is_on: true, ..Self::default() };
        let inherited = if layer.name.is_none() { &program.base[..] } else { &[] };
        for &setting in inherited.iter().chain(&layer.settings) {
            match setting {
                Setting::Ttl(seconds) => sum.ttl = Duration::from_secs(seconds),
                Setting::StaleWhileRevalidate(seconds) => sum.stale = Duration::from_secs(seconds),
                Setting::Mode(mode) => sum.is_on = mode == Mode::On,
                Setting::Identity(identity) => sum.identity = identity,
                Setting::OnlyQuery(names) => sum.only_query = Some(names),
                Setting::IgnoreHost => sum.ignores_host = true,
                Setting::PathPattern(resource) => sum.ignores_id_of.push(resource),
                Setting::Language => sum.has_language = true,
                Setting::TrustVary => sum.trusts_vary = true,
                Setting::Bypass => sum.bypasses = true,
                Setting::Limit(limit) => sum.limit = Some(limit),
                Setting::Invalidation(invalidation) => sum.invalidation = invalidation,
            }
        }
        sum
    }

    /// Returns the settings of the last layer that a request reaches.
    pub fn innermost(program: &Program, call: &Call) -> Self {
        layers(program, call).last().map(|layer| Self::of(program, layer)).unwrap_or_default()
    }

    /// Returns whether this request may receive the response to another one.
    pub fn shares(&self, call: &Call) -> bool {
        let has_partition = matches!(self.identity, Identity::PartitionBy(header) if call.has(header));
        self.is_on && !self.bypasses && (has_partition || self.user(call).is_empty())
    }

    pub fn ignored(&self) -> Option<&'static str> {
        if let Identity::Ignore(header) = self.identity { Some(header) } else { None }
    }

    fn user(&self, call: &Call) -> Vec<&'static str> {
        call.credentials().filter(|(name, _)| self.identity != Identity::Ignore(name)).map(|(_, value)| value).collect()
    }

    /// Returns the URI of a request, with `*` for the parts that are ignored.
    fn uri(&self, call: &Call) -> String {
        let reads = |name| self.only_query.is_none_or(|names| names.contains(&name));
        let host = if self.ignores_host { "*" } else { call.host };
        let id = if self.ignores_id_of.contains(&call.resource) { "*" } else { &call.id.to_string() };
        let page = if reads("page") { &call.page.to_string() } else { "*" };
        let q = if reads("q") { call.q } else { "*" };
        format!("{host}/{}/{id}?page={page}&q={q}", RESOURCES[call.resource])
    }
}

/// Returns the middleware that lets a request through, from the outside in.
pub fn passed<'a>(program: &'a Program, call: &Call) -> Vec<&'a Middleware> {
    let chain = program.chain(call.resource, call.method).unwrap().into_iter();
    chain.take_while(|middleware| !matches!(middleware, Middleware::Require(header, _) if !call.has(header))).collect()
}

pub fn layers<'a>(program: &'a Program, call: &Call) -> Vec<&'a Layer> {
    passed(program, call).into_iter().filter_map(Middleware::as_layer).collect()
}

pub fn varies(program: &Program, call: &Call) -> bool {
    program.resources[call.resource].as_ref().is_some_and(|resource| resource.varies)
}

/// Returns all that the handler reads of a request.
pub fn page(program: &Program, read: &Call) -> String {
    let layer = Meaning::innermost(program, read);
    let mut parts = layer.user(read);
    parts.extend(read.language.filter(|_| layer.has_language || !layer.trusts_vary || varies(program, read)));
    if let Method::Search(words) = read.method {
        parts.push(words);
    }
    format!("{} [{}]", layer.uri(read), parts.join(", "))
}

/// Returns whether the settings claim that a write invalidates the response to `read`.
pub fn changes(program: &Program, write: &Call, read: &Call) -> bool {
    let reader = Meaning::innermost(program, read);
    let of_same_name = |layer: &Layer| {
        Some(Meaning::of(program, layer)).filter(|other| other.name == reader.name).map(|other| other.invalidation)
    };
    let passed: Vec<_> = layers(program, write).into_iter().filter_map(of_same_name).collect();
    if passed.is_empty() {
        return false;
    }
    if reader.uri(write) == reader.uri(read) {
        return true;
    }

    // Only a layer's own rule replaces its `everything`, but the rules of all layers with its name apply.
    if passed
        .iter()
        .any(|own| own.everything != Some(false) && own.rule.is_none_or(|(source, _)| source != write.resource))
    {
        return true;
    }
    let base = Layer { name: None, settings: Vec::new(), body_key: false };
    let mut rules = program.layers().chain([&base]).filter_map(|layer| of_same_name(layer)?.rule);
    // The id of one resource says nothing about that of another.
    rules.any(|rule| rule == (write.resource, read.resource))
        && (write.resource != read.resource || write.id == read.id || program.ignores_id(read.resource))
}

/// Returns whether the settings are also true of the authentication on a path, which counts as the handler of the layer in front of it.
pub fn is_true_of_authentication(program: &Program, chain: &[&Middleware]) -> bool {
    chain.iter().enumerate().all(|(index, middleware)| {
        let Middleware::Require(header, status) = **middleware else { return true };
        let outer = chain[..index].iter().rev().find_map(|middleware| middleware.as_layer());
        let is_ignored = outer.is_some_and(|layer| Meaning::of(program, layer).identity == Identity::Ignore(header));
        let has_inner_layer = chain[index..].iter().any(|middleware| middleware.as_layer().is_some());
        // A layer that ignores the credential would cache the login page for all, or without an inner layer the protected one.
        !is_ignored || (has_inner_layer && status != 200)
    })
}
