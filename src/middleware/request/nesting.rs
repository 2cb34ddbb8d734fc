//! Requests that reach a layer while another one leads a flight with them.
//!
//! **Two layers on one path.** The outer one gives way, so that the settings of the inner one decide. If it already leads a flight for
//! the request, it ends that flight without a result, and the client of the leader continues the same request.
//!
//! **A gateway and its service.** If both layers have the same name and see the same URI, the service would wait for the flight of the
//! gateway, which waits for the service. So the request of each leader has a header with the fence of its flight, and a part of the
//! key's hash.

use std::{pin::Pin, sync::Arc};

use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, request::Parts};
use tokio::sync::SetOnce;

use crate::{
    backend::Fence,
    group::Ancestors,
    key::Key,
    monitor::{Claim, IS_COUNTING, MonitoredExecution},
    semantics::grpc::message::is_grpc,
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
    delegation: Arc<Delegation>,
}

/// The agreement between an outer layer and an inner one.
#[derive(Debug, Default)]
struct Delegation {
    /// An inner layer has received the request. Several copies of a request can arrive there concurrently.
    requested: SetOnce<()>,
    /// The outer layer has ended its flight.
    granted: SetOnce<()>,
}

/// The flight of an outer layer. An inner one continues when this is dropped.
#[derive(Debug)]
pub(crate) struct OuterFlight(Arc<Delegation>);

impl OuterFlight {
    /// Marks a request that leads a flight for `key` and its variants.
    pub(crate) fn start(extensions: &mut Extensions, layer: usize, is_grpc: bool, key: &Key) -> Self {
        let delegation = Arc::<Delegation>::default();
        let layer = OuterLayer { layer, is_grpc, key: key.primary().clone(), delegation: Arc::clone(&delegation) };
        extensions.get_or_insert_default::<OuterLayers>().0.push(layer);
        Self(delegation)
    }

    /// Returns the result of the request, or `None` if it has reached an inner layer.
    pub(crate) async fn run<F: Future + Unpin>(&self, request: &mut F) -> Option<F::Output> {
        tokio::select! {
            biased;
            result = request => Some(result),
            _ = self.0.requested.wait() => None,
        }
    }
}

impl Drop for OuterFlight {
    fn drop(&mut self) {
        let _ = self.0.granted.set(());
    }
}

/// Lets an inner layer count a request that this one has not coalesced.
pub(crate) fn offer_count(extensions: &mut Extensions, execution: &MonitoredExecution) {
    if IS_COUNTING {
        extensions.insert(execution.claim());
    }
}

/// Returns a future that ends the flights of all outer layers, or `None` if there are none.
pub(crate) fn end_outer_flights(
    extensions: &mut Extensions,
    layer: usize,
) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
    if IS_COUNTING && let Some(claim) = extensions.remove::<Claim>() {
        claim.take();
    }
    let outer = extensions.get_mut::<OuterLayers>()?;
    let (own, others) = std::mem::take(&mut outer.0).into_iter().partition(|outer| outer.layer == layer);
    outer.0 = own;
    let others: Vec<OuterLayer> = others;
    if others.is_empty() {
        return None;
    }
    Some(Box::pin(async move {
        for outer in others {
            let _ = outer.delegation.requested.set(());
            outer.delegation.granted.wait().await;
        }
    }))
}

/// Returns whether layers for gRPC lead with a request that has reached one for HTTP. It then shares nothing.
pub(crate) fn is_inside_grpc_flight(head: &Parts) -> bool {
    let outer = head.extensions.get::<OuterLayers>();
    outer.is_some_and(|outer| !outer.0.is_empty() && outer.0.iter().all(|outer| outer.is_grpc))
}

/// Returns whether layers for HTTP lead with a request that has reached one for gRPC, and is no call.
///
/// A client can claim that its request is a call. It is then not shared.
pub(crate) fn is_inside_http_flight(head: &Parts) -> bool {
    let outer = head.extensions.get::<OuterLayers>();
    let is_call = head.method == Method::POST && is_grpc(&head.headers);
    !is_call && outer.is_some_and(|outer| outer.0.iter().any(|outer| !outer.is_grpc))
}

/// Returns whether the same layer already leads with this request for `key` or another variant of it.
pub(crate) fn is_inside_own_flight(extensions: &Extensions, key: &Key) -> bool {
    extensions.get::<OuterLayers>().is_some_and(|outer| outer.0.iter().any(|outer| outer.key == *key.primary()))
}

/// The fences of the flights that wait for a request, each in its own line.
static FENCE: HeaderName = HeaderName::from_static("singleflight-fence");

/// Adds a flight to the headers of its leader.
pub(crate) fn add_flight(headers: &mut HeaderMap, key: &Key, fence: Fence) {
    let value = HeaderValue::try_from(format!("{}-{:016x}", fence.0, short_hash(key)));
    headers.append(&FENCE, value.expect("digits are visible ASCII"));
}

/// Returns the last flights for `key` and its variants that wait for a request with these headers.
pub(crate) fn ancestor_flights(headers: &HeaderMap, key: &Key) -> Ancestors {
    let mut fences = Ancestors::default();
    // Most requests have few headers, and no such one. A look-up would compute a hash.
    if !headers.keys().any(|name| *name == FENCE) {
        return fences;
    }
    let hash = format!("{:016x}", short_hash(key));
    let numbers = headers.get_all(&FENCE).iter().rev().filter_map(|line| Some(line.to_str().ok()?.rsplit(',')));
    let of_key = |flight: &str| flight.trim().split_once('-').filter(|(_, key)| *key == hash)?.0.parse().ok();
    let parsed = numbers.flatten().filter_map(of_key);
    for (place, fence) in fences.iter_mut().zip(parsed) {
        *place = Fence(fence);
    }
    fences
}

/// Returns the first half of the digest as a number, which is formatted many times faster than its bytes.
fn short_hash(key: &Key) -> u64 {
    (u128::from_be_bytes(key.primary_digest().0) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if released replicas, which cut the text of the digest, would not recognize the header.
    #[test]
    fn header_contains_first_digits_of_digest() {
        for part in 0..=u8::MAX {
            let key = Key::builder("test").part([part]).finish();
            let mut headers = HeaderMap::new();
            add_flight(&mut headers, &key, Fence(7));
            assert_eq!(headers[&FENCE], format!("7-{:.16}", key.digest().to_string()));
        }
    }

    #[test]
    fn last_flights_of_a_key_are_found() {
        let [key, other] = ["a", "b"].map(|part| Key::builder("test").part(part).finish());
        let mut headers = HeaderMap::new();
        assert_eq!(ancestor_flights(&headers, &key), [Fence::NONE; 4]);
        headers.append(&FENCE, HeaderValue::from_static("no number, 7"));
        for fence in 1..4 {
            add_flight(&mut headers, &key, Fence(fence));
            add_flight(&mut headers, &other, Fence(fence + 100));
        }
        // A proxy may combine lines.
        let lines: Vec<_> = headers.get_all(&FENCE).iter().map(|line| line.to_str().unwrap()).collect();
        let combined = lines.join(", ");
        headers.insert(&FENCE, HeaderValue::from_str(&combined).unwrap());
        add_flight(&mut headers, &key.variant("de"), Fence(4));
        assert_eq!(ancestor_flights(&headers, &key), [4, 3, 2, 1].map(Fence));
        assert_eq!(ancestor_flights(&headers, &other.variant("da")), [103, 102, 101, 0].map(Fence));
    }
}
