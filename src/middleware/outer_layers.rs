//! Two layers on one path: the outer one gives way, so that the settings of the inner one decide.
//!
//! The outer layer may lead a flight for the request that reaches the inner one. It then ends that flight without a result,
//! and the client of the leader continues the same request.

use std::{
    future::{Future, poll_fn},
    sync::{Arc, Mutex, MutexGuard},
    task::{Poll, Waker},
};

use http::{Extensions, Method, Request};

use crate::{
    key::Key,
    monitor::{Claim, Execution, IS_COUNTING},
    semantics::grpc::message::is_grpc,
    sync::lock,
};

/// The layers that lead a flight with a request. They are in its extensions, the outermost first.
#[derive(Clone, Default)]
struct OuterLayers(Vec<OuterLayer>);

#[derive(Clone)]
struct OuterLayer {
    /// The address of its state.
    layer: usize,
    is_grpc: bool,
    /// The primary key of the flight.
    key: Key,
    handover: Arc<Handover>,
}

/// The agreement between an outer layer and an inner one.
#[derive(Debug, Default)]
pub(super) struct Handover(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_requested: bool,
    is_granted: bool,
    outer: Option<Waker>,
    inner: Vec<Waker>,
}

/// The flight of an outer layer. An inner one continues when this is dropped.
#[derive(Debug)]
pub(super) struct OuterFlight(Arc<Handover>);

impl OuterFlight {
    /// Marks a request that leads a flight for `key` and its variants.
    pub(super) fn start<B>(request: &mut Request<B>, layer: usize, is_grpc: bool, key: &Key) -> Self {
        let handover = Arc::<Handover>::default();
        let layer = OuterLayer { layer, is_grpc, key: key.primary().clone(), handover: Arc::clone(&handover) };
        request.extensions_mut().get_or_insert_default::<OuterLayers>().0.push(layer);
        Self(handover)
    }

    /// Returns the result of the request, or `None` if it has reached an inner layer.
    pub(super) async fn run<F: Future + Unpin>(&self, request: &mut F) -> Option<F::Output> {
        poll_fn(|cx| {
            if let Poll::Ready(result) = std::pin::Pin::new(&mut *request).poll(cx) {
                return Poll::Ready(Some(result));
            }
            let mut state = self.0.state();
            if state.is_requested {
                return Poll::Ready(None);
            }
            let _previous = state.outer.replace(cx.waker().clone());
            drop(state);
            Poll::Pending
        })
        .await
    }
}

impl Drop for OuterFlight {
    fn drop(&mut self) {
        let wakers = {
            let mut state = self.0.state();
            state.is_granted = true;
            std::mem::take(&mut state.inner)
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Handover {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Asks the outer layer to end its flight, and waits until it has done so.
    async fn request(&self) {
        poll_fn(|cx| {
            let mut state = self.state();
            if state.is_granted {
                return Poll::Ready(());
            }
            state.is_requested = true;
            // Several copies of a request can arrive at once.
            state.inner.retain(|waker| !waker.will_wake(cx.waker()));
            state.inner.push(cx.waker().clone());
            let outer = state.outer.take();
            drop(state);
            outer.into_iter().for_each(Waker::wake);
            Poll::Pending
        })
        .await;
    }
}

/// Lets an inner layer count a request that this one has not coalesced.
pub(super) fn offer_count<B>(request: &mut Request<B>, execution: &Execution) {
    if IS_COUNTING {
        request.extensions_mut().insert(execution.claim());
    }
}

/// Returns a future that ends the flights of all outer layers, or `None` if there are none.
pub(super) fn take_over<B>(request: &mut Request<B>, layer: usize) -> Option<impl Future<Output = ()> + Send + use<B>> {
    if IS_COUNTING && let Some(claim) = request.extensions_mut().remove::<Claim>() {
        claim.take();
    }
    let outer = request.extensions_mut().get_mut::<OuterLayers>()?;
    let (own, others) = std::mem::take(&mut outer.0).into_iter().partition(|outer| outer.layer == layer);
    outer.0 = own;
    let others: Vec<OuterLayer> = others;
    (!others.is_empty()).then_some(async move {
        for outer in others {
            outer.handover.request().await;
        }
    })
}

/// Returns whether layers for gRPC lead with a request that has reached one for HTTP. It then shares nothing.
pub(super) fn is_led_as_grpc<B>(request: &Request<B>) -> bool {
    let outer = request.extensions().get::<OuterLayers>();
    outer.is_some_and(|outer| !outer.0.is_empty() && outer.0.iter().all(|outer| outer.is_grpc))
}

/// Returns whether layers for HTTP lead with a request that has reached one for gRPC, and is no call.
///
/// A client can claim that its request is a call. It is then not shared.
pub(super) fn is_led_as_http<B>(request: &Request<B>) -> bool {
    let outer = request.extensions().get::<OuterLayers>();
    let is_call = request.method() == Method::POST && is_grpc(request.headers());
    !is_call && outer.is_some_and(|outer| outer.0.iter().any(|outer| !outer.is_grpc))
}

/// Returns whether the same layer already leads with this request for `key` or another variant of it.
pub(super) fn is_led_for(extensions: &Extensions, key: &Key) -> bool {
    extensions.get::<OuterLayers>().is_some_and(|outer| outer.0.iter().any(|outer| outer.key == *key.primary()))
}
