//! Requests and bodies above the limits.

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::channel::{Channel, Sender};
use tokio::{
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tower_singleflight::{BypassReason, Limits, Outcome, Overload, SingleflightLayer, backend::Memory};

use crate::http::support::{
    Calls, app, call_number, count_joined, count_led, get, head, header, is_hit, is_joined, join_all, millis, outcome,
    secs, send, send_all, spawn, text,
};

const OVERLOADED: Outcome = Outcome::Bypassed(BypassReason::Overloaded);

const REFUSE: Overload = Overload::Refuse { retry_after: millis(1200) };

fn layer() -> SingleflightLayer {
    SingleflightLayer::new(Memory::new(), "shop").cache_status(true)
}

fn uri(path: &str) -> String {
    format!("http://a.test/{path}")
}

/// Lets all tasks run until they wait.
async fn settle() {
    sleep(millis(1)).await;
}

/// Sends `count` requests and returns while they are in flight.
async fn start(app: &Router, path: &str, count: usize) -> Vec<JoinHandle<Response>> {
    let requests = (0..count).map(|_| spawn(app, get(&uri(path)))).collect();
    settle().await;
    requests
}

/// Returns whether the request was refused. Such a response has no header but `Retry-After`.
fn is_refused(response: &Response) -> bool {
    let is_unavailable = response.status() == StatusCode::SERVICE_UNAVAILABLE && outcome(response) == OVERLOADED;
    is_unavailable && response.headers().len() == 1 && header(response, "retry-after") == Some("2")
}

/// Returns whether the request bypassed because of an overload.
fn is_bypassed(response: &Response) -> bool {
    outcome(response) == OVERLOADED
        && header(response, "cache-status") == Some("shop; fwd=uri-miss; detail=\"overloaded\"")
}

/// Fails if `max_waiters` is ignored, if an overload has another outcome, if the inner service is called for a refused
/// request, or if a request below the limit is refused.
#[tokio::test(start_paused = true)]
async fn request_above_max_waiters_bypasses_or_is_refused() {
    for overload in [Overload::Bypass, REFUSE] {
        let calls = Calls::default();
        let app = app(&layer().limits(Limits::new().max_waiters(2).overload(overload)), &calls, call_number);
        for round in 1..3 {
            let before = calls.count();
            let admitted = start(&app, "a", 3).await;
            let excess = join_all(start(&app, "a", 2).await).await;
            let executed = if overload == REFUSE { 0 } else { 2 };
            assert_eq!(excess.iter().filter(|response| is_refused(response)).count(), 2 - executed);
            assert_eq!(excess.iter().filter(|response| is_bypassed(response)).count(), executed);
            let admitted = join_all(admitted).await;
            assert_eq!((count_led(&admitted), count_joined(&admitted)), (1, 2));
            assert_eq!(calls.count() - before, 1 + executed, "round {round}");
        }
    }
}

/// Fails if the limit applies to each key separately.
#[tokio::test(start_paused = true)]
async fn max_waiters_counts_requests_of_all_keys() {
    let limited = layer().limits(Limits::new().max_waiters(3).overload(REFUSE));
    let app = app(&limited, &Calls::default(), call_number);
    let mut admitted = start(&app, "a", 3).await;
    admitted.extend(start(&app, "b", 2).await);
    let excess = join_all(start(&app, "b", 1).await).await;
    assert!(is_refused(&excess[0]));
    let admitted = join_all(admitted).await;
    assert_eq!((count_led(&admitted), count_joined(&admitted)), (2, 3));
}

/// Fails if a request is refused that bypasses for another reason.
#[tokio::test(start_paused = true)]
async fn only_an_overload_refuses_requests() {
    let calls = Calls::default();
    let uncacheable = app(&layer().limits(Limits::new().overload(REFUSE)), &calls, |_, _| [("set-cookie", "a=b")]);
    let responses = send_all((0..5).map(|_| (uncacheable.clone(), get(&uri("a"))))).await;
    assert!(responses.iter().all(|response| response.status() == StatusCode::OK));
    assert_eq!(calls.count(), 5);
}

/// Fails if requests above `wait_timeout` are sent to the inner service although they are to be refused, or all at once.
#[tokio::test(start_paused = true)]
async fn request_above_wait_timeout_is_repeated_once_or_refused() {
    for (overload, executed) in [(REFUSE, 1), (Overload::Bypass, 2)] {
        let calls = Calls::default();
        let limits = Limits::new().wait_timeout(millis(10)).overload(overload);
        let responses = send_all((0..5).map({
            let app = app(&layer().limits(limits), &calls, call_number);
            move |_| (app.clone(), get(&uri("a")))
        }));
        let responses = responses.await;
        let refused = |response: &&Response| outcome(response) == Outcome::Bypassed(BypassReason::WaitTimeout);
        let refused = responses.iter().filter(refused).map(Response::status);
        assert_eq!(
            refused.collect::<Vec<_>>(),
            vec![StatusCode::SERVICE_UNAVAILABLE; if overload == REFUSE { 4 } else { 0 }]
        );
        assert_eq!(calls.count(), executed);
    }
}

/// Returns an app whose paths below `/open` have a streamed body, and the senders of these bodies.
fn streaming(layer: &SingleflightLayer, calls: &Calls) -> (Router, UnboundedReceiver<Sender<Bytes>>) {
    let (opened, bodies) = unbounded_channel();
    let app = app(layer, calls, move |request: &Request, call| {
        if !request.uri().path().starts_with("/open") {
            return format!("call {call}").into_response();
        }
        let (sender, body) = Channel::<Bytes>::new(1);
        opened.send(sender).unwrap();
        Body::new(body).into_response()
    });
    (app, bodies)
}

async fn next_body(bodies: &mut UnboundedReceiver<Sender<Bytes>>) -> Sender<Bytes> {
    timeout(secs(2), bodies.recv()).await.expect("the inner service is called").unwrap()
}

async fn send_chunk(sender: &mut Sender<Bytes>, chunk: &'static str) {
    sender.send_data(Bytes::from_static(chunk.as_bytes())).await.unwrap();
    settle().await;
}

/// Fails if new requests are coalesced while the buffers are full, if cached responses are then not served, or if the
/// overload does not end.
#[tokio::test(start_paused = true)]
async fn full_buffers_are_an_overload_for_cache_misses() {
    for overload in [Overload::Bypass, REFUSE] {
        let calls = Calls::default();
        let layer = layer().ttl(secs(60)).limits(Limits::new().max_body(8).max_buffered(10).overload(overload));
        let (app, mut bodies) = streaming(&layer, &calls);
        // A `HEAD` request is cached under another key.
        let cached: [fn() -> Request; 2] = [|| get(&uri("stored")), || head(&uri("head"))];
        for request in cached {
            assert_eq!(outcome(&send(&app, request()).await), Outcome::Led);
        }
        let first = start(&app, "open", 2).await;
        let mut sender = next_body(&mut bodies).await;
        send_chunk(&mut sender, "ab").await;
        let small = start(&app, "small", 1).await;
        assert_eq!(count_led(&join_all(small).await), 1, "2 bytes are buffered, and 8 are free");
        send_chunk(&mut sender, "c").await;
        let before = calls.count();
        for path in ["open", "other"] {
            let excess = &start(&app, path, 1).await[0];
            if overload == REFUSE {
                settle().await;
                assert!(excess.is_finished(), "{path}");
            }
            excess.abort();
        }
        let excess = send(&app, get(&uri("other"))).await;
        assert!(if overload == REFUSE { is_refused(&excess) } else { is_bypassed(&excess) });
        assert_eq!(calls.count() - before, if overload == REFUSE { 0 } else { 3 });
        for request in cached {
            assert!(is_hit(&send(&app, request()).await));
        }
        drop(sender);
        let first = join_all(first).await;
        assert_eq!((count_led(&first), count_joined(&first)), (1, 1));
        settle().await;
        // The body is complete, but its client has not read it.
        assert_eq!(outcome(&send(&app, get(&uri("other"))).await), Outcome::Led);
    }
}

/// Without streaming to followers. Fails if a body is buffered above the limit, if its client loses a part of it, if another client receives it, or if
/// the key then bypasses, on one replica or the other.
#[tokio::test(start_paused = true)]
async fn body_that_exceeds_the_buffers_is_streamed_to_its_own_client() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let [here, there] = [memory.clone(), memory.replica()].map(|memory| {
        let layer = SingleflightLayer::new(memory, "test").limits(Limits::new().max_body(8).max_buffered(10));
        streaming(&layer.stream_followers(false), &calls)
    });
    let (app, mut bodies) = here;
    let buffered = start(&app, "open/a", 2).await;
    let exceeding = start(&app, "open/b", 2).await;
    let [mut a, mut b] = [next_body(&mut bodies).await, next_body(&mut bodies).await];
    send_chunk(&mut a, "123456").await;
    send_chunk(&mut b, "1234").await;
    send_chunk(&mut b, "5").await;
    // The request that waited for `b` has now called the inner service.
    let mut second = next_body(&mut bodies).await;
    send_chunk(&mut second, "second").await;
    send_chunk(&mut b, "6789").await;
    drop((second, b));
    let [leader, waiter] = join_all(exceeding).await.try_into().unwrap();
    assert_eq!((outcome(&leader), text(leader).await.as_str()), (Outcome::Led, "123456789"));
    assert_eq!((outcome(&waiter), text(waiter).await.as_str()), (Outcome::Led, "second"));
    send_chunk(&mut a, "78").await;
    drop(a);
    for response in join_all(buffered).await {
        assert!(outcome(&response) == Outcome::Led || is_joined(&response));
        assert_eq!(text(response).await, "12345678");
    }
    for (app, mut bodies) in [(app, bodies), there] {
        // The first response that fits ends the state in which requests do not wait.
        let first = start(&app, "open/b", 1).await;
        drop(next_body(&mut bodies).await);
        join_all(first).await;
        let next = start(&app, "open/b", 2).await;
        let mut sender = next_body(&mut bodies).await;
        send_chunk(&mut sender, "whole").await;
        drop(sender);
        let next = join_all(next).await;
        assert_eq!((count_led(&next), count_joined(&next)), (1, 1));
    }
}
