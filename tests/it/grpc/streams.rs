//! gRPC streams, calls that stream although they are listed as unary, and unary calls with slow messages.

use std::convert::Infallible;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::Request;
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::time::Instant;
use tower::service_fn;
use tower_singleflight::{GrpcSingleflightLayer, Limits, Outcome, backend::Memory, middleware::RequestBody};

use crate::{
    grpc::support::{
        METADATA, TRAILERS, boxed, header_map, layer, message, millis, received, request, say_hello, send, spawn,
        streaming,
    },
    http::support::{BodyEnd, Calls, is_joined, outcome, secs, slow_body},
};

async fn next_frame(response: &mut Response) -> Frame<Bytes> {
    response.body_mut().frame().await.unwrap().unwrap()
}

/// Fails if a message is delayed until the next one, or if a follower waits for the end of the stream.
#[tokio::test(start_paused = true)]
async fn streamed_messages_reach_the_leader_at_once() {
    let calls = Calls::default();
    let app = streaming(&layer(&Memory::new()), &calls, &[0, 1000, 1000], Some(1000));
    let start = Instant::now();
    let mut first = send(&app, say_hello("ada")).await;
    let second = spawn(&app, say_hello("ada"));
    for number in 0..3 {
        let frame = next_frame(&mut first).await;
        assert_eq!((frame.into_data().unwrap(), start.elapsed()), (message(&number.to_string()), secs(number)));
    }
    assert_eq!(next_frame(&mut first).await.into_trailers().unwrap(), header_map(&TRAILERS));
    assert!(first.body_mut().frame().await.is_none());
    assert_eq!((outcome(&second.await.unwrap()), calls.count()), (Outcome::Led, 2));

    // Later calls do not wait for the end of a stream either.
    let start = Instant::now();
    let _ = send(&app, say_hello("ada")).await;
    assert_eq!((start.elapsed(), calls.count()), (secs(0), 3));
}

/// Fails if a call to a method that is not listed is delayed, even if the client sends nothing first.
#[tokio::test(start_paused = true)]
async fn unlisted_stream_is_not_delayed() {
    let app =
        streaming(&GrpcSingleflightLayer::new(Memory::new(), "test"), &Calls::default(), &[0, 1000, 1000], Some(0));
    let start = Instant::now();
    let mut response = send(&app, request(&[], slow_body(&[], BodyEnd::Stall))).await;
    for at in 0..3 {
        assert!(next_frame(&mut response).await.is_data());
        assert_eq!(start.elapsed(), secs(at));
    }
    assert_eq!(next_frame(&mut response).await.into_trailers().unwrap(), header_map(&TRAILERS));
}

/// Fails if followers are released only by the end of the stream, or by the timeout for it.
#[tokio::test(start_paused = true)]
async fn second_message_releases_followers() {
    let app = streaming(&layer(&Memory::new()), &Calls::default(), &[0, 100, 3000], Some(0));
    let start = Instant::now();
    let _first = send(&app, say_hello("ada")).await;
    let second = send(&app, say_hello("ada")).await;
    assert_eq!((outcome(&second), start.elapsed()), (Outcome::Led, millis(100)));
}

/// Fails if followers wait for the end of a quiet stream as long as for a slow message, or too briefly for separate trailers.
#[tokio::test(start_paused = true)]
async fn followers_wait_briefly_for_trailers() {
    let cases: [(&[u64], Option<u64>, Option<u64>); 4] = [
        (&[1000], Some(200), None),
        (&[1000], Some(300), Some(1250)),
        (&[0], None, Some(250)),
        (&[2000], Some(0), None),
    ];
    for (messages, end, released_after) in cases {
        let calls = Calls::default();
        let app = streaming(&layer(&Memory::new()), &calls, messages, end);
        let start = Instant::now();
        let mut first = send(&app, say_hello("ada")).await;
        let second = spawn(&app, say_hello("ada"));
        assert!(next_frame(&mut first).await.is_data());
        assert_eq!(start.elapsed(), millis(messages[0]), "the leader's client waits only for the message");
        let second = second.await.unwrap();
        let Some(released_after) = released_after else {
            assert!(is_joined(&second), "{messages:?} {end:?}: {}", outcome(&second));
            assert_eq!(received(second).await, (header_map(&METADATA), message("0"), Some(header_map(&TRAILERS))));
            assert_eq!(calls.count(), 1);
            continue;
        };
        assert_eq!((outcome(&second), start.elapsed()), (Outcome::Led, millis(released_after)), "{messages:?} {end:?}");
        assert_eq!(calls.count(), 2);
        if end.is_some() {
            assert_eq!(next_frame(&mut first).await.into_trailers().unwrap(), header_map(&TRAILERS));
        }
    }
}

/// Fails if followers wait for ever for a message above `max_body`.
#[tokio::test(start_paused = true)]
async fn long_message_that_stalls_releases_followers() {
    let inner = service_fn(|_: Request<RequestBody<Body>>| async {
        Ok::<_, Infallible>((header_map(&METADATA), slow_body(&["\0\0\0\x0f\0a"], BodyEnd::Stall)).into_response())
    });
    let app = boxed(&layer(&Memory::new()).limits(Limits::new().max_body(99)), inner);
    let start = Instant::now();
    let _first = send(&app, say_hello("ada")).await;
    let second = send(&app, say_hello("ada")).await;
    assert_eq!((outcome(&second), start.elapsed()), (Outcome::Led, secs(5)));
}

/// Fails if a call on another replica has its own stream, receives a message late, or misses the start or the status.
#[tokio::test(start_paused = true)]
async fn listed_stream_is_shared_from_its_first_message() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let apps = [memory.replica(), memory].map(|memory| {
        let layer = GrpcSingleflightLayer::new(memory, "test").share_streams(["/hello.Greeter/SayHello"]).ttl(secs(60));
        streaming(&layer, &calls, &[0, 1000, 1000], Some(1000))
    });
    let start = Instant::now();
    let mut clients = [send(&apps[0], say_hello("ada")).await, send(&apps[1], say_hello("ada")).await];
    for number in 0..3 {
        for client in &mut clients {
            let data = next_frame(client).await.into_data().unwrap();
            assert_eq!((data, start.elapsed()), (message(&number.to_string()), secs(number)));
        }
    }

    let late = received(send(&apps[1], say_hello("ada")).await).await;
    let messages = ["0", "1", "2"].map(message).concat();
    assert_eq!((late, calls.count()), ((header_map(&METADATA), messages.into(), Some(header_map(&TRAILERS))), 1));
    tokio::time::sleep(millis(1)).await;
    assert_eq!(outcome(&send(&apps[1], say_hello("ada")).await), Outcome::Led, "a stream is not cached");
}
