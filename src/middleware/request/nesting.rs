//! Requests that reach a layer after they have passed another one.
//!
//! The outer one gives way, so that the settings of the inner one decide. If it already leads a flight for
//! the request, it ends that flight without a result, and the client of the leader continues the same request. Every layer notes itself
//! in each request that it sends on, which tells the inner one its depth. See `docs/internals/nesting.md`.

use std::{
    mem,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use http::{Extensions, Method, request::Parts};
use tokio::sync::SetOnce;

use super::{
    effect::Effect,
    gateway::{count_fences, truncate_fences},
    identity::Partitioning,
    position::{Destination, Position},
    public::Removed,
    sent_headers::SentHeaders,
};
use crate::{
    engine::HeldPermit,
    monitor::{Claim, IS_COUNTING, IS_ENABLED, MonitoredExecution},
    sync::lock,
};

/// The layers that a request has passed. They are in its extensions.
#[derive(Clone)]
struct OuterLayers {
    /// Apart from the others, so that a single layer needs no list.
    nearest: Arc<Position>,
    others: Vec<Arc<Position>>,
    /// Set while one of them would coalesce the request, and waits to learn whether an inner layer decides instead.
    delegation: Option<Arc<Delegation>>,
}

impl OuterLayers {
    fn add(extensions: &mut Extensions, layer: &Arc<Position>, delegation: Option<Arc<Delegation>>) {
        let nearest = Arc::clone(layer);
        match extensions.get_mut::<Self>() {
            Some(outer) => {
                outer.others.push(mem::replace(&mut outer.nearest, nearest));
                outer.delegation = delegation.or(outer.delegation.take());
            }
            None => drop(extensions.insert(Self { nearest, others: Vec::new(), delegation })),
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Arc<Position>> {
        self.others.iter().chain([&self.nearest])
    }
}

/// Returns the HTTP layers with this name that have sent a request on.
pub(crate) fn passed_layers<'a>(head: &'a Parts, name: &str) -> impl Iterator<Item = &'a Position> {
    let layers = head.extensions.get::<OuterLayers>().into_iter().flat_map(OuterLayers::iter);
    layers.map(Arc::as_ref).filter(move |layer| *layer.name == *name && !layer.is_grpc)
}

/// Returns whether `layer` decides about a request in place of an outer layer with a partition, which no layer in between has given up.
pub(crate) fn is_inside_partition(head: &Parts, layer: &Position) -> bool {
    let Some(outer) = head.extensions.get::<OuterLayers>() else { return false };
    let replaced = outer.iter().filter(|outer| if layer.is_grpc { layer.lists(head) } else { !outer.is_grpc });
    let nearest = replaced.map(|outer| outer.partitioning).filter(|outer| *outer != Partitioning::Unset).last();
    nearest == Some(Partitioning::Set)
}

/// Returns whether `layer` shares a gRPC method among more users than an outer layer would, and only because it is a clone of that layer.
pub(crate) fn widens_inherited_method(head: &Parts, layer: &Position) -> bool {
    let is_stricter = |outer: &Position| match layer.partitioning {
        // A dropped partition has its own warning.
        Partitioning::Set | Partitioning::Dropped(_) => false,
        Partitioning::Unset | Partitioning::Waived => {
            outer.partitioning == Partitioning::Set || layer.ignored != outer.ignored && layer.ignored.is_some()
        }
    };
    let mut layers = head.extensions.get::<OuterLayers>().into_iter().flat_map(OuterLayers::iter);
    layers.any(|outer| is_stricter(outer) && layer.inherits_method(outer, head))
}

/// The agreement between an outer layer and an inner one.
#[derive(Debug)]
struct Delegation {
    is_grpc: bool,
    /// The [fences](super::gateway) that the request had before the outer layer added its own.
    earlier_fences: usize,
    /// An inner layer has received the request. Several copies of a request can arrive there concurrently.
    requested: SetOnce<()>,
    /// The outer layer has ended its flight.
    granted: SetOnce<()>,
}

/// The flight of an outer layer. An inner one continues when this is dropped.
#[derive(Debug)]
pub(crate) struct OuterFlight(Arc<Delegation>);

impl OuterFlight {
    fn new(head: &Parts, layer: &Position) -> Self {
        Self(Arc::new(Delegation {
            is_grpc: layer.is_grpc,
            earlier_fences: count_fences(&head.headers),
            requested: SetOnce::new(),
            granted: SetOnce::new(),
        }))
    }

    /// Marks a request that leads a flight, before it receives the fence of that flight.
    pub(crate) fn start(head: &mut Parts, layer: &Arc<Position>) -> Self {
        let flight = Self::new(head, layer);
        OuterLayers::add(&mut head.extensions, layer, Some(Arc::clone(&flight.0)));
        flight
    }

    /// Follows [`mark_bypass`] for a request that shadow mode would coalesce, so that the same inner layers decide as in the mode "on".
    pub(crate) fn predicted(head: &mut Parts, layer: &Position) -> Self {
        let flight = Self::new(head, layer);
        let _ = flight.0.granted.set(());
        if let Some(outer) = head.extensions.get_mut::<OuterLayers>() {
            outer.delegation = Some(Arc::clone(&flight.0));
        }
        flight
    }

    /// Marks a request that is left to an inner layer from the start, so that layer need not wait.
    pub(crate) fn ended(head: &mut Parts, layer: &Arc<Position>) -> Self {
        let flight = Self::start(head, layer);
        let _ = flight.0.granted.set(());
        flight
    }

    pub(crate) fn has_reached_inner_layer(&self) -> bool {
        self.0.requested.initialized()
    }

    /// Returns the result of the request, or `None` if it or another request for its route has reached an inner layer.
    ///
    /// The other request may hold a slot of a concurrency limit for which this one waits, and need the lease or the permit of this flight.
    pub(crate) async fn run<F: Future + Unpin>(
        &self,
        request: &mut F,
        layer: &Position,
        destination: &Destination,
    ) -> Option<F::Output> {
        tokio::select! {
            biased;
            result = request => Some(result),
            _ = self.0.requested.wait() => None,
            () = layer.finds_inner_layer(destination) => None,
        }
    }
}

impl Drop for OuterFlight {
    fn drop(&mut self) {
        let _ = self.0.granted.set(());
    }
}

/// Marks a request that a layer sends on without coalescing it. An inner layer then counts it instead.
pub(crate) fn mark_bypass(extensions: &mut Extensions, layer: &Arc<Position>, execution: &MonitoredExecution) {
    OuterLayers::add(extensions, layer, None);
    if IS_COUNTING {
        extensions.insert(execution.claim());
    }
}

/// Shows whether a request has reached an inner layer that decides about it.
#[derive(Clone, Default)]
pub(crate) struct Receipt(Arc<AtomicBool>);

impl Receipt {
    pub(crate) fn attach(extensions: &mut Extensions) -> Self {
        extensions.get_or_insert_default::<Self>().clone()
    }

    pub(crate) fn has_reached_inner_layer(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Runs when the request that carries it is dropped, unless an inner layer with settings for that request has received it.
pub(crate) struct UnlessTakenOver(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl UnlessTakenOver {
    pub(crate) fn defer(extensions: &mut Extensions, run: impl FnOnce() + Send + 'static) {
        extensions.insert(Arc::new(Self(Mutex::new(Some(Box::new(run))))));
    }
}

impl Drop for UnlessTakenOver {
    fn drop(&mut self) {
        // It calls closures of the application, and a second panic would abort the process.
        if let Some(run) = lock(&self.0).take().filter(|_| !std::thread::panicking()) {
            run();
        }
    }
}

/// What a layer does with a request that it has just received.
pub(crate) enum Arrival {
    /// Handle it, below this many layers with the same keys.
    Handle { depth: usize },
    /// Send it on as it is, because an outer layer decides.
    Pass,
    /// Start again after this future, when the outer layer has ended its flight.
    Wait(Pin<Box<dyn Future<Output = ()> + Send>>),
}

/// Takes a request over from the outer layers, unless `applies` says that the layer has no settings for it.
pub(crate) fn arrive(head: &mut Parts, layer: &Arc<Position>, applies: &dyn Fn(&Parts) -> bool) -> Arrival {
    let Some(outer) = head.extensions.get::<OuterLayers>() else { return Arrival::Handle { depth: 0 } };
    // A proxy may forward the extensions of its request, and the call to its upstream is still a part of its handler.
    if layer.is_outgoing && !outer.nearest.is_outgoing {
        head.extensions.remove::<Removed>();
        head.extensions.remove::<OuterLayers>();
        head.extensions.remove::<Claim>();
        head.extensions.remove::<Effect>();
        head.extensions.remove::<HeldPermit>();
        head.extensions.remove::<Receipt>();
        head.extensions.remove::<SentHeaders>();
        return Arrival::Handle { depth: 0 };
    }

    let applies = applies(head);
    let is_listed = applies && layer.lists(head);
    // Otherwise a rule with a prefix could make the outer layer's read a write.
    let is_listed_outside = layer.is_grpc && !is_listed && outer.iter().any(|outer| outer.lists(head));
    // A layer for HTTP knows nothing about gRPC calls.
    let takes_over = |from_grpc: bool| applies && (layer.is_grpc || !from_grpc);
    // A page that bypasses a layer for HTTP counts there, like the pages that it coalesces.
    let is_page = !applies && !outer.nearest.is_grpc && head.method != Method::POST;
    if is_page
        || is_listed_outside
        || outer.delegation.as_ref().is_some_and(|delegation| !takes_over(delegation.is_grpc))
    {
        // The depth of further layers must not depend on whether the outer one has coalesced this request.
        OuterLayers::add(&mut head.extensions, layer, None);
        return Arrival::Pass;
    }

    outer.iter().filter(|outer| takes_over(outer.is_grpc)).for_each(|outer| outer.route_has_inner_layer(head));
    let takes_over_bypass = takes_over(outer.nearest.is_grpc);
    let depth = outer.iter().filter(|outer| outer.shares_keys_with(layer)).count();
    if IS_ENABLED && let Some(claim) = head.extensions.remove::<Claim>() {
        claim.take();
    }
    if takes_over_bypass {
        // The outer layer has not known that this one decides.
        head.extensions.remove::<HeldPermit>().inspect(HeldPermit::release);
        head.extensions.remove::<Receipt>().inspect(|receipt| receipt.0.store(true, Ordering::Relaxed));
    }
    if applies && let Some(deferred) = head.extensions.remove::<Arc<UnlessTakenOver>>() {
        lock(&deferred.0).take();
    }
    if is_listed {
        Effect::note_read(&mut head.extensions);
    }
    SentHeaders::restore(head);
    // Middleware in between has judged the request without what a public layer has removed, so this layer must not bring that back.
    head.extensions.remove::<Removed>();

    let delegation = head.extensions.get_mut::<OuterLayers>().and_then(|outer| outer.delegation.take());
    let Some(delegation) = delegation else { return Arrival::Handle { depth } };
    // The outer flight would otherwise look like a gateway's refresh, which must not receive a hit.
    truncate_fences(&mut head.headers, delegation.earlier_fences);
    let _ = delegation.requested.set(());
    if delegation.granted.initialized() {
        return Arrival::Handle { depth };
    }
    Arrival::Wait(Box::pin(async move {
        delegation.granted.wait().await;
    }))
}
