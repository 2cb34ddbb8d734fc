//! The position of a layer among the others on the path of a request, and what it has learned about the layers below it.
//!
//! This knowledge only saves waiting and round trips. A layer that lacks it, or has forgotten it, is kept from serving the response of
//! another layer by the depth in its key.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{Method, header::HOST, request::Parts};
use tokio::sync::{Notify, Semaphore};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    grpc_key::MethodPattern, identity::Partitioning, key::Keys, pattern::captures, route_name::declared_route,
    target::original,
};
use crate::{
    bounded::{Pace, Throttle},
    engine::Recent,
    key::Key,
};

/// The number of paths after which a pattern of an inner router stands for all that match it. It may also match a route without an inner
/// layer, whose first burst would then not be coalesced, so it is used only where learning path by path does not end.
const MANY_PATHS: usize = 8;

/// The time after which a note is left in the backend again, which may have been flushed.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// The notes in the backend have a limit, because clients can make up any number of paths.
const NOTES: Pace = Pace { interval: NOTE_INTERVAL, quiet: NOTE_INTERVAL, burst: (128, NOTE_INTERVAL) };

/// A layer at one depth.
#[derive(Debug, Default)]
pub(crate) struct Position {
    pub(super) name: Arc<str>,
    pub(super) is_grpc: bool,
    pub(super) is_outgoing: bool,
    /// The gRPC methods that it lists.
    methods: Vec<MethodPattern>,
    /// The number of layers with the same keys that its requests have passed.
    pub(crate) depth: usize,
    /// A hash of the credentials that it ignores.
    pub(crate) ignored: Option<u64>,
    /// Its own `Invalidation` has a rule or `everything`.
    pub(crate) has_rules: bool,
    pub(crate) has_everything: bool,
    pub(crate) partitioning: Partitioning,
    /// It has received a request with a matched route, so it stands inside a router.
    sees_routes: AtomicBool,
    routes: Recent<Id, RouteBelow>,
    /// The patterns under which `GET` requests have reached an inner layer, each with the number of its shapes.
    patterns: Recent<String, usize, 256>,
    /// Wakes the flights of a route when it turns out to have an inner layer.
    watched: Recent<Id, Arc<Notify>>,
    /// The URIs for which a request has reached an inner layer.
    uris: Recent<Id, ()>,
    /// Each route has one turn for a scout, and is closed once a request has succeeded without an inner layer.
    scouts: Recent<Id, Arc<Semaphore>>,
    notes: Throttle,
}

/// The hash of a method, with a route or the key of a URI. A collision only costs hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Id(u64);

/// What a route has below this layer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RouteBelow {
    InnerLayer,
    /// Some of its requests succeed without reaching the inner layer, so each URI is judged separately.
    Mixed,
}

/// The route and the URI of a request that is passed on.
pub(crate) struct Destination {
    route: Id,
    uri: Id,
}

impl Id {
    fn new(method: &Method, target: &[u8]) -> Self {
        Self(xxh3_64_with_seed(target, xxh3_64(method.as_str().as_bytes())))
    }

    fn of_uri(method: &Method, key: &Key) -> Self {
        Self::new(method, key.primary().canonical())
    }

    /// Stands in for the route where no router has matched one: the host and the path, without the values of its ids.
    fn of_shape(head: &Parts) -> Self {
        let uri = original(head);
        let host = uri.host().map(str::as_bytes).or_else(|| Some(head.headers.get(HOST)?.as_bytes()));
        let Self(site) = Self::new(&head.method, host.unwrap_or_default());
        let segments = uri.path().split('/').map(|segment| if is_id(segment) { "/" } else { segment });
        Self(segments.fold(site, |hash, segment| xxh3_64_with_seed(segment.as_bytes(), hash)))
    }
}

/// Returns whether a path segment is a number or a token. Mistaking the name of a route for one would leave its first burst uncoalesced.
pub(crate) fn is_id(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    digits > 0 && digits == segment.len() || digits >= 3 && segment.len() >= 8
}

impl Position {
    pub(crate) fn new(keys: &Keys, is_grpc: bool, methods: Vec<MethodPattern>, depth: usize) -> Self {
        let name = Arc::clone(&keys.layer);
        Self { name, is_grpc, is_outgoing: keys.is_outgoing, methods, depth, ..Self::default() }
    }

    /// Notes whether a request has a matched route.
    pub(crate) fn note_route(&self, head: &Parts) {
        if !self.sees_routes.load(Ordering::Relaxed) && declared_route(head).is_some() {
            self.sees_routes.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether a request has no matched route, although earlier ones had one.
    pub(crate) fn is_stray(&self, head: &Parts) -> bool {
        self.sees_routes.load(Ordering::Relaxed) && declared_route(head).is_none()
    }

    /// Returns whether the layer lists the gRPC method of a request.
    pub(super) fn lists(&self, head: &Parts) -> bool {
        self.methods.iter().any(|method| method.matches(head.uri.path()))
    }

    /// Returns whether the layer lists the method of a call, and only by patterns that it has in common with `original` as its clone.
    pub(super) fn inherits_method(&self, original: &Self, head: &Parts) -> bool {
        let mut matching = self.methods.iter().filter(|method| method.matches(head.uri.path()));
        self.lists(head) && matching.all(|method| original.methods.iter().any(|other| method.is_clone_of(other)))
    }

    /// Returns whether two layers can derive the same key.
    pub(super) fn shares_keys_with(&self, other: &Self) -> bool {
        self.name == other.name && self.is_grpc == other.is_grpc
    }

    /// Returns whether a request is expected to reach an inner layer.
    pub(crate) fn has_inner_layer(&self, head: &Parts, key: &Key) -> bool {
        self.is_route_passed_on(head)
            || self.uris.lock_if_used().is_some_and(|uris| uris.get(&Id::of_uri(&head.method, key)).is_some())
    }

    /// Returns whether all requests for a route are expected to reach an inner layer.
    #[inline]
    pub(crate) fn is_route_passed_on(&self, head: &Parts) -> bool {
        let Some(routes) = self.routes.lock_if_used() else { return false };
        let known = routes.get(&self.route_or_shape(head)).copied();
        drop(routes);
        known.map_or_else(|| self.matches_pattern(head), |route| route == RouteBelow::InnerLayer)
    }

    fn matches_pattern(&self, head: &Parts) -> bool {
        let path = original(head).path();
        let matches = |(pattern, paths): (&String, &usize)| *paths >= MANY_PATHS && captures(pattern, path).is_some();
        head.method == Method::GET && self.route(head).is_none() && self.patterns.lock().iter().any(matches)
    }

    /// Notes that a request has reached an inner layer, which may see a route although this layer has seen none.
    pub(super) fn route_has_inner_layer(&self, head: &Parts) {
        if let Some(route) = self.route(head) {
            self.add_route(route);
        }
        if self.add_route(Id::of_shape(head))
            && head.method == Method::GET
            && let Some(pattern) = declared_route(head).filter(|pattern| pattern.contains('{'))
        {
            let mut patterns = self.patterns.lock();
            let paths = patterns.get(pattern).map_or(1, |paths| paths.saturating_add(1));
            patterns.insert(pattern.into(), paths);
        }
    }

    /// Returns whether the route is new.
    fn add_route(&self, route: Id) -> bool {
        let mut routes = self.routes.lock();
        if routes.get(&route).is_some() {
            return false;
        }
        routes.insert(route, RouteBelow::InnerLayer);
        drop(routes);

        let flights = self.watched.lock().remove(&route);
        flights.inspect(|(_, flights)| flights.notify_waiters());
        true
    }

    /// Completes when the route of a request is known to have an inner layer.
    pub(crate) async fn finds_inner_layer(&self, destination: &Destination) {
        let route = destination.route;
        let flights = {
            let mut watched = self.watched.lock();
            watched.get(&route).cloned().unwrap_or_else(|| {
                let flights = Arc::default();
                watched.insert(route, Arc::clone(&flights));
                flights
            })
        };

        // Created before the check, so that it cannot miss a route that is added in between.
        let added = flights.notified();
        if self.routes.lock_if_used().is_none_or(|routes| routes.get(&route) != Some(&RouteBelow::InnerLayer)) {
            added.await;
        }
    }

    /// Returns the semaphore that lets one request of a route at a time look for an inner layer.
    pub(crate) fn scout_turns(&self, destination: &Destination) -> Arc<Semaphore> {
        let mut scouts = self.scouts.lock();
        scouts.get(&destination.route).cloned().unwrap_or_else(|| {
            let turns = Arc::new(Semaphore::new(1));
            scouts.insert(destination.route, Arc::clone(&turns));
            turns
        })
    }

    /// Returns the key under which replicas tell each other that a route has an inner layer.
    pub(crate) fn note_key(&self, destination: &Destination) -> Key {
        let layer = Key::builder("inner layer").part(&*self.name).part([self.is_grpc.into()]);
        layer.part((self.depth as u64).to_be_bytes()).part(destination.route.0.to_be_bytes()).finish()
    }

    /// Returns `true` at most once per route and interval.
    pub(crate) fn is_note_due(&self, destination: &Destination) -> bool {
        self.notes.is_due(NOTES, "inner layer", destination.route)
    }

    pub(crate) fn destination(&self, head: &Parts, key: &Key) -> Destination {
        Destination { route: self.route_or_shape(head), uri: Id::of_uri(&head.method, key) }
    }

    /// Returns the destination of a request without a key, and whether it is expected to reach an inner layer.
    pub(crate) fn destination_of_bypass(&self, head: &Parts) -> (Destination, bool) {
        let uri = Id::new(&head.method, original(head).path().as_bytes());
        let is_passed_on =
            self.is_route_passed_on(head) || self.uris.lock_if_used().is_some_and(|uris| uris.get(&uri).is_some());
        (Destination { route: self.route_or_shape(head), uri }, is_passed_on)
    }

    /// Notes that a request has reached an inner layer.
    pub(crate) fn confirm(&self, destination: &Destination) {
        self.uris.lock().insert(destination.uri, ());
        self.add_route(destination.route);
    }

    /// Notes that a request that was passed on has succeeded without an inner layer, so that this layer handles the next one.
    pub(crate) fn refute(&self, destination: &Destination) {
        // Middleware lets some clients through, and they must not receive the login page of the others.
        if self.uris.lock().get(&destination.uri).is_some() {
            return;
        }
        self.routes.lock().insert(destination.route, RouteBelow::Mixed);
        self.patterns.lock().clear();
    }

    fn route_or_shape(&self, head: &Parts) -> Id {
        self.route(head).unwrap_or_else(|| Id::of_shape(head))
    }

    fn route(&self, head: &Parts) -> Option<Id> {
        let route = if self.is_grpc { head.uri.path() } else { declared_route(head)? };
        Some(Id::new(&head.method, route.as_bytes()))
    }
}
