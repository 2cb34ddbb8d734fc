//! gRPC calls with deadlines.

use std::convert::Infallible;

use axum::{body::Body, response::Response};
use http::{HeaderValue, Request};
use tokio::{
    sync::mpsc,
    time::{Instant, advance, sleep},
};
use tower::{Service, ServiceExt, service_fn};
use tower_singleflight::{BypassReason, Outcome, backend::Memory, middleware::RequestBody};

use crate::{
    grpc::support::{
        App, boxed, burst, code, layer, message, millis, ok, received, replicas, request, say_hello, send, server,
        spawn, status, streaming, with_timeout,
    },
    http::support::{BodyEnd, Calls, outcome, secs, slow_body},
};

/// Fails if the deadline of one caller ends the work for others, or is ignored while the caller waits for them.
#[tokio::test(start_paused = true)]
async fn deadline_ends_only_its_own_call() {
    let calls = Calls::default();
    let replicas = replicas(
        |layer| layer,
        &calls,
        |headers, _, _| {
            assert!(!headers.contains_key("grpc-timeout"));
            ok("hello")
        },
    );
    let start = Instant::now();
    let short = spawn(&replicas[0], with_timeout("50m"));
    let long = replicas.each_ref().map(|app| spawn(app, with_timeout("5S")));
    sleep(secs(0)).await;
    let short_followers = replicas.each_ref().map(|app| spawn(app, with_timeout("250m")));
    let short = short.await.unwrap();
    assert_eq!((start.elapsed().as_millis(), outcome(&short)), (50, Outcome::Bypassed(BypassReason::Deadline)));
    assert_eq!((short.status().as_u16(), code(&short)), (200, &HeaderValue::from_static("4")));
    assert_eq!(received(short).await.1, "");
    for short in short_followers {
        assert_eq!(code(&short.await.unwrap()), "4");
    }
    assert_eq!(start.elapsed().as_millis(), 250);
    for long in long {
        assert_eq!(received(long.await.unwrap()).await.1, message("hello"));
    }
    assert_eq!((start.elapsed(), calls.count()), (secs(1), 1));

    // A bypassing call keeps its header.
    let app = server(&layer(&Memory::new()), &calls, |headers, _, _| ok(headers["grpc-timeout"].to_str().unwrap()));
    let bypassing = request(&[("grpc-timeout", "5S"), ("authorization", "x")], message("ada"));
    assert_eq!(received(send(&app, bypassing).await).await.1, message("5S"));
}

/// Fails if a very long deadline ends a call, if a deadline of zero does not, or if time stops while the request is read.
#[tokio::test(start_paused = true)]
async fn longest_and_shortest_deadlines_are_kept() {
    let app = server(&layer(&Memory::new()), &Calls::default(), |_, _, _| ok("a"));
    for timeout in ["99999999H", "99999999M", "99999999S", "99999999m"] {
        assert_eq!(received(send(&app, with_timeout(timeout)).await).await.1, message("a"), "{timeout}");
    }
    let start = Instant::now();
    for timeout in ["0n", "0H", "1n"] {
        assert_eq!(code(&send(&app, with_timeout(timeout)).await), "4");
    }
    assert!(start.elapsed() <= millis(3));
    let start = Instant::now();
    let hanging = request(&[("grpc-timeout", "50m")], slow_body(&["\0\0\0\0\x02a"], BodyEnd::Stall));
    assert_eq!(code(&send(&app, hanging).await), "4");
    assert_eq!(start.elapsed(), millis(50));
}

/// Fails if the deadline starts at the first poll. An outer server with the same deadline would then end the call first.
#[tokio::test(start_paused = true)]
async fn deadline_starts_at_the_call() {
    let mut app = server(&layer(&Memory::new()), &Calls::default(), |_, _, _| ok("hello"));
    let start = Instant::now();
    let call = app.ready().await.unwrap().call(with_timeout("50m"));
    advance(millis(30)).await;
    assert_eq!(code(&call.await.unwrap()), "4");
    assert!(start.elapsed() <= millis(51), "{:?}", start.elapsed());
}

/// Returns the milliseconds until the body of a response ended, its messages, and its status.
async fn end_of_body(response: Response, start: Instant) -> (u128, String, HeaderValue) {
    let (_, messages, trailers) = received(response).await;
    let messages = String::from_utf8(messages.into()).unwrap();
    (start.elapsed().as_millis(), messages, trailers.unwrap()["grpc-status"].clone())
}

/// Fails if the deadline applies only until the headers. The handler does not receive it, so the layer has to end the body.
#[tokio::test(start_paused = true)]
async fn deadline_applies_to_response_body() {
    let exceeded = HeaderValue::from_static("4");
    let app = |messages, end| streaming(&layer(&Memory::new()), &Calls::default(), messages, end);
    for (messages, end, received_text) in
        [(&[3000][..], Some(0), ""), (&[0], Some(3000), "\0\0\0\0\u{1}0"), (&[20, 3000], None, "\0\0\0\0\u{1}0")]
    {
        let start = Instant::now();
        let leader = send(&app(messages, end), with_timeout("50m")).await;
        assert_eq!((leader.status().as_u16(), start.elapsed()), (200, secs(0)));
        assert_eq!(
            end_of_body(leader, start).await,
            (50, received_text.to_owned(), exceeded.clone()),
            "{messages:?} {end:?}"
        );
    }
    let start = Instant::now();
    let leader = send(&app(&[30], Some(10)), with_timeout("50m")).await;
    assert_eq!(end_of_body(leader, start).await, (40, "\0\0\0\0\u{1}0".to_owned(), HeaderValue::from_static("0")));

    // The follower still receives the whole response.
    let app = app(&[300], Some(0));
    let leader = send(&app, with_timeout("50m")).await;
    let follower = spawn(&app, say_hello("ada"));
    assert_eq!(received(leader).await.2.unwrap()["grpc-status"], exceeded);
    let follower = follower.await.unwrap();
    assert!(matches!(outcome(&follower), Outcome::Joined { .. }), "{}", outcome(&follower));
    assert_eq!(received(follower).await.1, message("0"));
}

/// Returns a server that responds after `takes` seconds, and the `grpc-timeout` of each request that it receives.
fn recording_timeouts(takes: u64, answer: fn() -> Response) -> (App, mpsc::UnboundedReceiver<Option<HeaderValue>>) {
    let (sender, timeouts) = mpsc::unbounded_channel();
    let inner = service_fn(move |request: Request<RequestBody<Body>>| {
        sender.send(request.headers().get("grpc-timeout").cloned()).unwrap();
        async move {
            sleep(secs(takes)).await;
            Ok::<_, Infallible>(answer())
        }
    });
    (boxed(&layer(&Memory::new()), inner), timeouts)
}

/// Fails if the handler of a call that is not shared receives no deadline, or the original one.
#[tokio::test(start_paused = true)]
async fn bypassing_call_sends_its_remaining_time() {
    // Released by a status that is not shared, after a second call has confirmed it.
    let (app, mut timeouts) = recording_timeouts(1, || status("5"));
    let responses = burst(&[app], 4, |_| with_timeout("5S")).await;
    assert!(responses.iter().all(|response| code(response) == "5"));
    for expected in [None, None, None, Some("3000m")] {
        assert_eq!(timeouts.recv().await.unwrap(), expected.map(HeaderValue::from_static));
    }
}
