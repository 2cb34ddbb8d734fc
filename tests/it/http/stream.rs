//! Response bodies that are slow, endless or broken.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use axum::{Router, body::Body, extract::Request, response::IntoResponse};
use bytes::Bytes;
use http::StatusCode;
use http_body::Frame;
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use tower::service_fn;
use tower_singleflight::{Limits, Outcome, SingleflightLayer, backend::Memory};

use crate::http::support::{
    BodyEnd, Calls, app, body_error, get, get_with, millis, next_chunk, outcome, secs, send, send_all, slow_body,
    spawn, text, texts,
};

const URI: &str = "http://a.test/report";

fn layer(memory: &Memory) -> SingleflightLayer {
    SingleflightLayer::new(memory.clone(), "shop").ttl(secs(60)).cache_status(true)
}

/// Fails if the leader's client receives the body only after the recording has ended.
#[tokio::test(start_paused = true)]
async fn leader_receives_body_while_it_is_recorded() {
    let app = app(&layer(&Memory::new()), &Calls::default(), |_, _| slow_body(&["a", "b", "c"], BodyEnd::Complete));
    let start = Instant::now();
    let mut response = send(&app, get(URI)).await;
    assert_eq!(outcome(&response), Outcome::Led);
    // `stored` is missing, because the body may still exceed `max_body`.
    assert_eq!(response.headers()["cache-status"], "shop; fwd=uri-miss");
    for (second, expected) in [(1, "a"), (2, "b"), (3, "c")] {
        assert_eq!(next_chunk(&mut response).await, expected);
        assert_eq!(start.elapsed(), secs(second));
    }
    assert!(response.into_body().frame().await.is_none());
    // A request in the instant in which the body ends would join the flight.
    sleep(millis(250)).await;
    let hit = send(&app, get(URI)).await;
    assert!(matches!(outcome(&hit), Outcome::Hit { .. }));
    assert_eq!(text(hit).await, "abc");
}

/// After two failures, two requests run at once. Fails if the client of the slower one receives its response only after the
/// recording has ended.
#[tokio::test(start_paused = true)]
async fn slower_of_two_leaders_receives_body_while_it_is_recorded() {
    let calls = Calls::default();
    let handler = service_fn(move |_: Request| {
        let call = calls.next();
        async move {
            sleep(secs(call as u64)).await;
            Ok::<_, Infallible>(match call {
                1 | 2 => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
                3 => "short".into_response(),
                _ => slow_body(&["a", "b", "c"], BodyEnd::Complete).into_response(),
            })
        }
    });
    let app = Router::new().fallback_service(handler).layer(layer(&Memory::new()));
    let start = Instant::now();
    let responses = send_all((0..9).map(|_| (app.clone(), get(URI)))).await;
    assert_eq!(start.elapsed(), secs(1 + 2 + 4));
    let mut texts = texts(responses).await;
    texts.sort();
    assert_eq!(texts[..4], ["", "", "abc", "short"]);
}

/// Fails if the recording waits for the leader's client, or stops without it.
#[tokio::test(start_paused = true)]
async fn slow_or_absent_leader_does_not_delay_followers() {
    for absent in [true, false] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let apps = [memory.replica(), memory];
        let apps =
            apps.map(|memory| app(&layer(&memory), &calls, |_, _| slow_body(&["a", "b", "c"], BodyEnd::Complete)));
        let start = Instant::now();
        let leader = spawn(&apps[0], get(URI));
        sleep(millis(250)).await;
        let followers = [&apps[0], &apps[1]].map(|app| spawn(app, get(URI)));
        let leader = (!absent).then_some(leader.await.unwrap());
        for follower in followers {
            let follower = follower.await.unwrap();
            assert!(matches!(outcome(&follower), Outcome::Joined { .. }));
            assert_eq!(text(follower).await, "abc");
            assert_eq!(start.elapsed(), secs(4), "absent: {absent}");
        }
        for app in &apps {
            assert!(matches!(outcome(&send(app, get(URI)).await), Outcome::Hit { .. }));
        }
        sleep(secs(600)).await;
        if let Some(leader) = leader {
            assert_eq!(text(leader).await, "abc");
        }
        assert_eq!(calls.count(), 1);
    }
}

/// Fails if a request on another replica starts later than one on the leader's, if a chunk is late for it, or if the end of the
/// recording ends its body.
#[tokio::test(start_paused = true)]
async fn slow_body_reaches_all_replicas_while_it_is_produced() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let apps = [memory.replica(), memory]
        .map(|memory| app(&layer(&memory), &calls, |_, _| slow_body(&["x"; 30], BodyEnd::Complete)));
    let start = Instant::now();
    let leader = spawn(&apps[0], get(URI));
    sleep(millis(250)).await;
    let mut followers = send_all(apps.each_ref().map(|app| (app.clone(), get(URI)))).await;
    assert_eq!(
        followers.iter().map(outcome).collect::<Vec<_>>(),
        [false, true].map(|elsewhere| Outcome::Joined { elsewhere })
    );

    for second in 1..=30 {
        for follower in &mut followers {
            assert_eq!((&*next_chunk(follower).await, start.elapsed()), ("x", secs(second).max(millis(1500))));
        }
    }
    assert_eq!(texts(followers).await, ["", ""]);
    assert_eq!((text(leader.await.unwrap()).await, calls.count()), ("x".repeat(30), 1));
}

/// An endless body that counts the pieces taken from it.
struct Endless {
    taken: Arc<AtomicUsize>,
    /// Returns `Pending` before each piece.
    pausing: bool,
    paused: bool,
}

impl http_body::Body for Endless {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        self.paused = self.pausing && !self.paused;
        if self.paused {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let number = self.taken.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(format!("{:04}", number % 10_000).into()))))
    }
}

/// Fails if a body is read far ahead of its client, if it is read after the client has left, or if data is lost or duplicated.
#[tokio::test(start_paused = true)]
async fn body_above_max_body_is_read_at_the_pace_of_its_client() {
    /// 128 KiB.
    const READ_AHEAD: usize = 32 << 10;
    for pausing in [false, true] {
        let taken = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&taken);
        let app = app(&layer(&Memory::new()).limits(Limits::new().max_body(40)), &Calls::default(), move |_, _| {
            Body::new(Endless { taken: Arc::clone(&counted), pausing, paused: false })
        });
        let mut leader = send(&app, get(URI)).await;
        sleep(secs(600)).await;
        assert_eq!(taken.load(Ordering::Relaxed), READ_AHEAD);

        let expected: String = (0..2 * READ_AHEAD).map(|number| format!("{:04}", number % 10_000)).collect();
        let mut received = String::new();
        while received.len() < expected.len() {
            received += &next_chunk(&mut leader).await;
        }
        assert!(received == expected);
        drop(leader);
        sleep(secs(600)).await;
        assert_eq!(taken.load(Ordering::Relaxed), 2 * READ_AHEAD);
    }
}

/// Fails if the leader's client does not receive the error, or if a follower receives a part of the broken body.
#[tokio::test(start_paused = true)]
async fn broken_body_fails_only_for_the_leader() {
    for absent in [false, true] {
        let calls = Calls::default();
        let app = app(&layer(&Memory::new()).stream_followers(false), &calls, |_, call| {
            let then = if call == 1 { BodyEnd::Error } else { BodyEnd::Complete };
            slow_body(&["a", "b"], then)
        });
        let leader = spawn(&app, get(URI));
        sleep(millis(250)).await;
        let follower = spawn(&app, get(URI));
        let mut leader = leader.await.unwrap();
        if absent {
            drop(leader);
        } else {
            assert_eq!((&*next_chunk(&mut leader).await, &*next_chunk(&mut leader).await), ("a", "b"));
            assert_eq!(body_error(leader).await, "gone");
        }
        let follower = follower.await.unwrap();
        assert_eq!((outcome(&follower), &*text(follower).await), (Outcome::Led, "ab"));
        assert_eq!(calls.count(), 2);
    }
}

/// Fails if a pause in the body delays requests that wait for a complete one, or if its client loses what comes after the pause.
#[tokio::test(start_paused = true)]
async fn paused_body_releases_waiting_requests() {
    let calls = Calls::default();
    let layer = layer(&Memory::new()).stream_followers(false).limits(Limits::new().body_timeout(secs(1) / 2));
    let app =
        app(&layer, &calls, |_, call| if call == 1 { slow_body(&["a", "b"], BodyEnd::Stall) } else { "whole".into() });
    let start = Instant::now();
    let leader = spawn(&app, get(URI));
    sleep(millis(250)).await;
    let follower = send(&app, get(URI)).await;
    assert_eq!(outcome(&follower), Outcome::Led);
    assert_eq!(start.elapsed(), secs(5) / 2, "1 s for each call, and 0.5 s for the pause");
    let mut leader = leader.await.unwrap();
    assert_eq!((&*next_chunk(&mut leader).await, &*next_chunk(&mut leader).await), ("a", "b"));
}

/// Fails if the leader's 304 waits for the body, or if it ends the recording.
#[tokio::test(start_paused = true)]
async fn leader_receives_304_before_the_body_ends() {
    let calls = Calls::default();
    let app =
        app(&layer(&Memory::new()), &calls, |_, _| ([("etag", "\"1\"")], slow_body(&["a", "b"], BodyEnd::Complete)));
    let start = Instant::now();
    let leader = spawn(&app, get(URI));
    let followers = [(); 2].map(|()| spawn(&app, get_with(URI, "if-none-match", "\"1\"")));
    for follower in followers {
        let follower = follower.await.unwrap();
        assert_eq!((follower.status(), start.elapsed()), (StatusCode::NOT_MODIFIED, millis(1500)));
    }
    assert_eq!(text(leader.await.unwrap()).await, "ab");

    let start = Instant::now();
    let other = "http://a.test/other";
    let leader = send(&app, get_with(other, "if-none-match", "\"1\"")).await;
    assert_eq!((leader.status(), start.elapsed()), (StatusCode::NOT_MODIFIED, secs(1)));
    assert_eq!(text(send(&app, get(other)).await).await, "ab");
    assert_eq!(calls.count(), 2);
}

/// Fails if `max_detached` (default: 256) applies to flights whose clients still read.
#[tokio::test(start_paused = true)]
async fn flights_with_reading_clients_are_not_cancelled() {
    for streams in [false, true] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let app =
            app(&layer(&memory).stream_followers(streams), &calls, |_, _| slow_body(&["a", "b"], BodyEnd::Complete));
        let uris: Vec<_> = (0..300).map(|number| format!("http://a.test/{number}")).collect();
        let each = if streams { 2 } else { 1 };
        let requests = uris.iter().flat_map(|uri| (0..each).map(|_| (app.clone(), get(uri))));
        let mut readers = send_all(requests).await;
        // Of two clients, that of the leader leaves.
        readers.retain(|reader| !streams || outcome(reader) != Outcome::Led);
        assert_eq!(readers.len(), 300);
        for reader in readers {
            assert_eq!(text(reader).await, "ab");
        }
        sleep(millis(250)).await;
        for uri in &uris {
            let outcome = outcome(&send(&app, get(uri)).await);
            assert!(matches!(outcome, Outcome::Hit { .. }), "{uri}: {outcome}, stream_followers: {streams}");
        }
        assert_eq!(calls.count(), 300);
    }
}

/// Fails if a client that has dropped its body still counts as a reader, so that the flight is never cancelled.
#[tokio::test(start_paused = true)]
async fn flights_without_clients_are_cancelled_above_max_detached() {
    let calls = Calls::default();
    let app = app(&layer(&Memory::new()), &calls, |_, _| slow_body(&["a", "b"], BodyEnd::Complete));
    let uris: Vec<_> = (0..300).map(|number| format!("http://a.test/{number}")).collect();
    drop(send_all(uris.iter().map(|uri| (app.clone(), get(uri)))).await);
    sleep(secs(5)).await;
    let mut hits = 0;
    for uri in &uris {
        hits += usize::from(matches!(outcome(&send(&app, get(uri)).await), Outcome::Hit { .. }));
    }
    assert_eq!((hits, calls.count()), (256, 344));
}

/// Fails if a request waits for longer than the default `body_timeout` for a body that it cannot follow.
#[tokio::test(start_paused = true)]
async fn slow_body_releases_waiting_requests_after_five_seconds() {
    let layer = layer(&Memory::new()).stream_followers(false);
    let app = app(&layer, &Calls::default(), |_, _| slow_body(&["a"; 20], BodyEnd::Complete));
    let _leader = send(&app, get(URI)).await;

    let start = Instant::now();
    let follower = send(&app, get(URI)).await;
    assert_eq!((outcome(&follower), start.elapsed()), (Outcome::Led, secs(5) + secs(1)), "its own call takes 1 s");
}
