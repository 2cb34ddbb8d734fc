//! Requests that receive a response body while the leader still receives it.

use std::time::Duration;

use axum::{body::Body, response::Response};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tower_singleflight::{Limits, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{
    BodyEnd, Calls, URI, app, body_error, fleet, get, get_with, header, is_hit, join_all, layer, millis, next_chunk,
    outcome, secs, send, send_all, slow_body, spawn, text, texts, trusting_vary,
};

fn streaming(layer: SingleflightLayer) -> SingleflightLayer {
    layer.ttl(secs(60))
}

/// Fails if followers do not receive the headers after half a second, if a late follower misses the start of the body, or if
/// headers or trailers about the leader's request reach a follower.
#[tokio::test(start_paused = true)]
async fn follower_receives_the_body_from_its_start() {
    let calls = Calls::default();
    let fleet = fleet(streaming, &calls, |_, _| {
        let trailers = [("x-sum", "7"), ("x-request-id", "7")];
        let trailers = trailers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let body = slow_body(&["a", "b", "c"], BodyEnd::Complete);
        let body = body.with_trailers(async { Some(Ok(HeaderMap::from_iter(trailers))) });
        ([("x-request-id", "7"), ("etag", "\"1\"")], Body::new(body))
    });
    let start = Instant::now();
    let leader = spawn(&fleet[0], get(URI));
    sleep(millis(250)).await;
    let [early, late] = [0, 2].map(|delay| {
        let app = fleet[0].clone();
        tokio::spawn(async move {
            sleep(secs(delay)).await;
            send(&app, get(URI)).await
        })
    });
    let elsewhere = spawn(&fleet[1], get(URI));
    let mut leader = leader.await.unwrap();
    assert_eq!(header(&leader, "x-request-id"), Some("7"));
    let read = |follower: JoinHandle<Response>, headers_after: Duration| async move {
        let mut follower = follower.await.unwrap();
        assert_eq!((outcome(&follower), start.elapsed()), (Outcome::Joined { elsewhere: false }, headers_after));
        assert_eq!((header(&follower, "etag"), header(&follower, "x-request-id")), (Some("\"1\""), None));
        assert_eq!(next_chunk(&mut follower).await, "a");
        let rest = follower.into_body().collect().await.unwrap();
        assert_eq!(rest.trailers().unwrap().len(), 1);
        (start.elapsed(), rest.to_bytes())
    };
    let (early, late) = tokio::join!(read(early, millis(1500)), read(late, millis(2250)));
    assert_eq!((early, late), ((secs(4), "bc".into()), (secs(4), "bc".into())));
    let elsewhere = elsewhere.await.unwrap();
    assert_eq!(outcome(&elsewhere), Outcome::Joined { elsewhere: true });
    assert_eq!(text(elsewhere).await, "abc");
    assert_eq!(next_chunk(&mut leader).await, "abc", "the buffered chunks are merged");
    assert_eq!(leader.into_body().collect().await.unwrap().trailers().unwrap().len(), 2);
    assert_eq!(calls.count(), 1);
}

/// Fails if a follower receives a part of a body that looks complete, or if a body that always fails runs once for each client.
#[tokio::test(start_paused = true)]
async fn follower_receives_an_error_if_the_body_keeps_breaking_off() {
    let calls = Calls::default();
    let app = app(&streaming(layer()), &calls, |_, _| slow_body(&["a", "b"], BodyEnd::Error));
    let responses = send_all([(); 20].map(|()| (app.clone(), get(URI)))).await;
    let errors = join_all(responses.into_iter().map(|response| tokio::spawn(body_error(response))).collect()).await;

    let count = |expected| errors.iter().filter(|error| *error == expected).count();
    assert_eq!((count("gone"), count("the shared response broke off: send the request again")), (3, 17));
    assert_eq!(calls.count(), 3);
}

/// Fails if a limit of the recording ends the body of a follower, whether its client is the last one or not.
#[tokio::test(start_paused = true)]
async fn follower_receives_a_body_of_any_length_and_duration() {
    let is_long = Limits::new().max_body(4);
    let is_slow = Limits::new().body_timeout(secs(2));
    for (limits, leader_leaves) in
        [(is_long.clone(), false), (is_long, true), (is_slow.clone(), false), (is_slow, true)]
    {
        let calls = Calls::default();
        let app = app(&streaming(layer()).limits(limits), &calls, |_, _| slow_body(&["123"; 9], BodyEnd::Complete));
        let leader = spawn(&app, get(URI));
        sleep(millis(250)).await;
        let follower = send(&app, get(URI)).await;
        let mut leader = Some(leader.await.unwrap());
        if leader_leaves {
            leader = None;
        }
        assert_eq!(text(follower).await, "123".repeat(9));
        if let Some(leader) = leader {
            assert_eq!(text(leader).await, "123".repeat(9));
        }
        assert_eq!(calls.count(), 1);
    }
}

/// Fails if the second client of an endless response waits for its end. One with a type for streams does not even share it.
#[tokio::test(start_paused = true)]
async fn second_client_of_an_endless_response_receives_it_within_a_second() {
    for (content_type, replicas, executions) in [("text/plain", 1, 1), ("application/x-ndjson", 2, 20)] {
        let calls = Calls::default();
        let fleet = fleet(streaming, &calls, move |_, _| {
            ([("content-type", content_type)], slow_body(&["{}"; 1000], BodyEnd::Stall))
        });
        let mut clients = Vec::new();
        for client in 0..20 {
            clients.push(spawn(&fleet[client % replicas], get(URI)));
        }
        let start = Instant::now();
        for client in clients {
            let mut client = client.await.unwrap();
            assert_eq!(next_chunk(&mut client).await, "{}");
            // The handler itself takes a second.
            assert!(start.elapsed() <= secs(3), "{content_type}: {:?}", start.elapsed());
            tokio::spawn(async move {
                for _ in 0..60 {
                    assert_eq!(&next_chunk(&mut client).await[..2], "{}");
                }
            });
        }
        sleep(secs(70)).await;
        assert_eq!(calls.count(), executions, "{content_type}");
    }
}

/// Fails if a request follows a response that was selected for other headers.
#[tokio::test(start_paused = true)]
async fn request_does_not_follow_another_variant() {
    let calls = Calls::default();
    let app = app(&streaming(trusting_vary(layer())), &calls, |request, _| {
        let chunks = if request.headers()["accept-language"] == "de" { ["d", "e"] } else { ["d", "a"] };
        ([("vary", "accept-language")], slow_body(&chunks, BodyEnd::Complete))
    });
    let start = Instant::now();
    let languages = ["de", "da", "de", "da"];
    let requests = languages.map(|language| (app.clone(), get_with(URI, "accept-language", language)));
    assert_eq!(texts(send_all(requests).await).await, languages);
    let seconds = start.elapsed().as_secs_f64();
    assert_eq!((calls.count(), seconds), (2, 4.5), "the second variant starts when others could follow the first");
}

/// Fails if a later request follows a response that was invalidated, on this replica or on another one.
#[tokio::test(start_paused = true)]
async fn request_does_not_follow_an_invalidated_response() {
    for (replica, before_headers) in [(0, false), (1, false), (0, true), (1, true)] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let layers = [memory.replica(), memory].map(|memory| streaming(SingleflightLayer::new(memory, "test")));
        let app = app(&layers[0], &calls, |_, call| {
            slow_body(if call == 1 { &["o", "ld"] } else { &["n", "ew"] }, BodyEnd::Complete)
        });
        let leader = spawn(&app, get(URI));
        let follower = spawn(&app, get(URI));
        sleep(millis(if before_headers { 500 } else { 1500 })).await;
        layers[replica].handle().invalidate(URI).await.unwrap();
        // The other replica receives a message.
        sleep(millis(1)).await;
        let after = spawn(&app, get(URI));
        sleep(secs(1)).await;
        // The old response is now streamed in any case, and the new one is in flight.
        let later = spawn(&app, get(URI));
        for (response, expected) in [(leader, "old"), (follower, "old"), (after, "new"), (later, "new")] {
            assert_eq!(
                text(response.await.unwrap()).await,
                expected,
                "replica {replica}, before the headers: {before_headers}"
            );
        }
        assert_eq!(calls.count(), 2);
    }
}

/// Fails if the stream ends when the client of the leader leaves.
#[tokio::test(start_paused = true)]
async fn follower_receives_the_full_body_after_the_leaders_client_has_left() {
    let calls = Calls::default();
    let app = app(&streaming(layer()), &calls, |_, _| slow_body(&["a", "b", "c"], BodyEnd::Complete));
    let leader = spawn(&app, get(URI));
    sleep(millis(250)).await;
    let follower = spawn(&app, get(URI));
    drop(leader.await.unwrap());
    sleep(secs(1)).await;
    // Only the follower is left. After the next request it leaves too.
    let late = spawn(&app, get(URI));
    sleep(millis(250)).await;
    drop(follower.await.unwrap());
    let late = late.await.unwrap();
    assert_eq!(outcome(&late), Outcome::Joined { elsewhere: false });
    assert_eq!(text(late).await, "abc");
    sleep(millis(250)).await;
    assert!(is_hit(&send(&app, get(URI)).await));
    assert_eq!(calls.count(), 1);
}

/// Fails if the waiting requests follow the first failure. One of them must retry.
#[tokio::test(start_paused = true)]
async fn request_does_not_follow_a_failure() {
    let calls = Calls::default();
    let app = app(&streaming(layer()), &calls, |_, call| {
        let status = if call == 1 { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
        (status, slow_body(&["a", "b"], BodyEnd::Complete))
    });
    let responses = send_all([(); 4].map(|()| (app.clone(), get(URI)))).await;
    assert_eq!(responses.iter().filter(|response| response.status() == StatusCode::OK).count(), 3);
    assert_eq!(texts(responses).await, ["ab"; 4]);
    assert_eq!(calls.count(), 2);
}
