//! Bodies that are too large for the cache, and event streams, on two replicas.

use std::time::Duration;

use axum::{Router, body::Body, response::Response};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, Collected, channel::Channel};
use tokio::time::{Instant, sleep};
use tower_singleflight::{BypassReason, Limits, Outcome, Share, SingleflightLayer, backend::Memory};

use crate::http::support::{
    BodyEnd, Calls, URI, app, body_error, count_led, fleet, get, get_with, millis, next_chunk, outcome, request, secs,
    send, send_all, slow_body, spawn, text, texts,
};

const EVENTS: [(&str, &str); 2] = [("content-type", "text/event-stream"), ("cache-control", "no-cache")];

/// Returns bytes in which no two chunks are equal.
fn content(length: usize) -> Bytes {
    let pattern: Vec<_> = (0..=250).collect();
    Bytes::from(pattern.repeat(length / 251 + 1)).slice(..length)
}

/// Returns a body without a length, which pauses after its first chunk.
fn chunked(content: Bytes) -> Body {
    let (mut sender, body) = Channel::<Bytes>::new(1);
    tokio::spawn(async move {
        for (number, chunk) in content.chunks(64 << 10).enumerate() {
            sleep(if number == 1 { secs(1) } else { Duration::ZERO }).await;
            if sender.send_data(content.slice_ref(chunk)).await.is_err() {
                return;
            }
        }
    });
    Body::new(body)
}

async fn burst(fleet: &[Router; 2], clients: usize) -> Vec<Response> {
    send_all((0..clients).map(|client| (fleet[client % 2].clone(), get(URI)))).await
}

async fn bytes(response: Response) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

fn accepting_events() -> axum::extract::Request {
    get_with(URI, "accept", "text/event-stream")
}

/// Fails if a client waits longer than for one execution, if the length is lost on the way, or if the body is cached.
#[tokio::test(start_paused = true)]
async fn large_body_runs_once_for_each_burst() {
    let (calls, body) = (Calls::default(), content(2 << 20));
    let fleet = fleet(|layer| layer.ttl(secs(60)), &calls, {
        let body = body.clone();
        move |_, _| body.clone()
    });
    for round in 1..=4 {
        let start = Instant::now();
        let responses = burst(&fleet, 20).await;
        assert_eq!((start.elapsed(), count_led(&responses), calls.count()), (secs(1), 1, round));
        for response in responses {
            assert_eq!(response.body().size_hint().exact(), Some(body.len() as u64));
            assert!(bytes(response).await == body);
        }
        sleep(millis(1)).await;
    }
}

/// Fails if a client that does not read holds up the others, or is cut off, whichever replica it is on and whether or not it leads.
#[tokio::test(start_paused = true)]
async fn each_client_reads_a_download_at_its_own_pace() {
    let (calls, body) = (Calls::default(), content(20 << 20));
    let fleet = fleet(|layer| layer, &calls, {
        let body = body.clone();
        move |_, _| chunked(body.clone())
    });
    let start = Instant::now();
    let mut slow = burst(&fleet, 4).await;
    for fast in slow.split_off(2) {
        assert!(bytes(fast).await == body);
    }
    assert_eq!((start.elapsed(), count_led(&slow)), (secs(2), 1));

    sleep(secs(600)).await;
    for slow in slow {
        assert!(bytes(slow).await == body);
    }
    assert_eq!(calls.count(), 1);
}

/// Fails if a request after the window receives the old body, or if the end of the window affects those who read it.
#[tokio::test(start_paused = true)]
async fn late_request_joins_within_the_join_window() {
    let calls = Calls::default();
    let limits = Limits::new().max_body(1).join_window(secs(20));
    let fleet = fleet(
        |layer| layer.limits(limits.clone()),
        &calls,
        |_, call| slow_body(&[["ab", "cd"][call - 1]; 40], BodyEnd::Complete),
    );
    let mut readers = vec![tokio::spawn(text(send(&fleet[0], get(URI)).await))];
    for (pause, replica) in [(10, 1), (4, 1), (4, 0), (4, 1), (4, 0)] {
        sleep(secs(pause)).await;
        readers.push(tokio::spawn(text(send(&fleet[replica], get(URI)).await)));
    }
    for (reader, chunk) in readers.into_iter().zip(["ab", "ab", "ab", "ab", "cd", "cd"]) {
        assert_eq!(reader.await.unwrap(), chunk.repeat(40));
    }
}

/// Fails if a body that began in the window of a write, or before an expiry, can be joined for the whole join window.
#[tokio::test(start_paused = true)]
async fn late_request_joins_neither_a_provisional_nor_an_expired_stream() {
    for (by_tag, write) in
        [false, true].into_iter().flat_map(|by_tag| ["none", "before", "after"].map(|at| (by_tag, at)))
    {
        let (calls, memory) = (Calls::default(), Memory::new());
        let settle = secs(if write == "after" { 0 } else { 10 });
        let layers = [memory.replica(), memory]
            .map(|memory| SingleflightLayer::new(memory, "test").limits(Limits::new().max_body(1)).settle(settle));
        let fleet = layers.each_ref().map(|layer| {
            app(layer, &calls, |_, call| {
                ([("cache-groups", "\"all\"")], slow_body(&[["old", "new"][call - 1]; 20], BodyEnd::Complete))
            })
        });
        let expire = async || {
            let handle = layers[1].handle().expiring();
            if by_tag { handle.purge_tag("all").await } else { handle.invalidate(URI).await }.unwrap();
        };

        if write == "before" {
            expire().await;
            sleep(millis(1)).await;
        }
        let first = tokio::spawn(text(send(&fleet[0], get(URI)).await));
        sleep(secs(3)).await;
        if write == "after" {
            expire().await;
        }
        sleep(millis(1100)).await;

        let late = text(send(&fleet[0], get(URI)).await).await;
        assert_eq!(late, if write == "none" { "old" } else { "new" }.repeat(20), "by tag: {by_tag}, write: {write}");
        assert_eq!(first.await.unwrap(), "old".repeat(20));
    }
}

/// Fails if a request receives a stream that was invalidated or purged before it came, or waits for its end.
#[tokio::test(start_paused = true)]
async fn request_after_a_write_does_not_join_the_stream() {
    for (purges, writer, reader) in [(false, 0, 1), (false, 1, 1), (true, 0, 0), (true, 0, 1), (true, 1, 1)] {
        let (calls, memory) = (Calls::default(), Memory::new());
        let layers = [memory.replica(), memory]
            .map(|memory| SingleflightLayer::new(memory, "test").limits(Limits::new().max_body(1)));
        let fleet = layers.each_ref().map(|layer| {
            app(layer, &calls, |_, call| {
                ([("cache-groups", "\"all\"")], slow_body(&[["old", "new"][call - 1]; 20], BodyEnd::Complete))
            })
        });
        let before: Vec<_> = burst(&fleet, 2).await.into_iter().map(|response| tokio::spawn(text(response))).collect();
        sleep(millis(2500)).await;
        let handle = layers[writer].handle();
        if purges {
            handle.purge_tag("all").await.unwrap();
        } else {
            handle.invalidate(URI).await.unwrap();
        }

        let start = Instant::now();
        let after = send(&fleet[reader], get(URI)).await;
        assert!(start.elapsed() <= secs(3), "{purges} {writer} {reader}: {:?}", start.elapsed());
        assert_eq!(text(after).await, "new".repeat(20));
        for response in before {
            assert_eq!(response.await.unwrap(), "old".repeat(20));
        }
    }
}

/// Fails if frequent writes send the followers of another replica from one flight to the next.
#[tokio::test(start_paused = true)]
async fn follower_receives_a_stream_that_was_superseded_before_its_head() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let layers = [memory.replica(), memory]
        .map(|memory| SingleflightLayer::new(memory, "test").limits(Limits::new().max_body(1)));
    let fleet = layers.each_ref().map(|layer| app(layer, &calls, |_, call| format!("call {call}")));
    let requests = fleet.each_ref().map(|app| spawn(app, get(URI)));
    sleep(millis(500)).await;
    layers[0].handle().invalidate(URI).await.unwrap();
    for request in requests {
        assert_eq!(text(request.await.unwrap()).await, "call 1");
    }
}

/// Fails if a body is shared although a slow client could not keep the others from waiting.
#[tokio::test(start_paused = true)]
async fn body_that_declares_more_than_the_budgets_is_not_shared() {
    let calls = Calls::default();
    let limits = Limits::new().max_body(10).max_buffered(80).max_spooled(99);
    let fleet = fleet(|layer| layer.limits(limits.clone()), &calls, |_, _| "x".repeat(100));
    assert_eq!(texts(burst(&fleet, 4).await).await, vec!["x".repeat(100); 4]);
    assert_eq!(calls.count(), 4);
}

/// Fails if a client that was too slow for a spool without room loses its body, although the handler returns it again.
#[tokio::test(start_paused = true)]
async fn detached_follower_continues_with_its_own_execution() {
    let (calls, body) = (Calls::default(), content(4 << 20));
    let limits = Limits::new().max_body(1).max_buffered(1 << 20).max_spooled(0);
    let fleet = fleet(|layer| layer.limits(limits.clone()), &calls, {
        let body = body.clone();
        move |_, _| chunked(body.clone())
    });
    let [leader, mut slow] = send_all([(); 2].map(|()| (fleet[0].clone(), get(URI)))).await.try_into().unwrap();
    let first = slow.body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(bytes(leader).await == body);
    assert!([first, bytes(slow).await].concat() == body);
    assert_eq!(calls.count(), 2);
}

/// The leader sees a replica as one reader. Fails if it gives up that replica, and with it a fast client, because of a slow one there.
#[tokio::test(start_paused = true)]
async fn slow_client_without_room_cuts_no_other_client_of_its_replica() {
    // The first one is just above the minimum rate.
    for pause in [secs(1), secs(100_000)] {
        let (calls, body) = (Calls::default(), content(16 << 20));
        let limits = Limits::new().max_body(1).max_buffered(8 << 20).max_spooled(0);
        let fleet = fleet(|layer| layer.limits(limits.clone()), &calls, {
            let body = body.clone();
            // No other execution could continue it.
            move |_, call| chunked(body.slice(call - 1..))
        });
        let requests = [0, 1, 1].map(|replica| (fleet[replica].clone(), get(URI)));
        let [leader, fast, mut slow] = send_all(requests).await.try_into().unwrap();
        tokio::spawn(async move {
            while let Some(Ok(frame)) = slow.body_mut().frame().await {
                sleep(pause * frame.data_ref().unwrap().len().div_ceil(64 << 10) as u32).await;
            }
        });

        let received = tokio::join!(bytes(leader), bytes(fast));
        assert!(received == (body.clone(), body), "{pause:?}");
    }
}

/// A stream of tonic does that after an error. Fails if a follower waits for the end, or receives the data.
#[tokio::test(start_paused = true)]
async fn trailers_end_a_body_that_continues_after_them() {
    let fleet = fleet(
        |layer| layer.share_streams(true),
        &Calls::default(),
        |_, _| {
            let (mut sender, body) = Channel::<Bytes>::new(3);
            for frame in [Frame::data("a".into()), Frame::trailers(HeaderMap::new()), Frame::data("b".into())] {
                sender.try_send(frame).unwrap();
            }
            tokio::spawn(async move { (sleep(secs(3600)).await, sender) });
            (EVENTS, Body::new(body))
        },
    );
    let start = Instant::now();
    assert_eq!((texts(burst(&fleet, 4).await).await, start.elapsed()), (vec!["a".to_owned(); 4], secs(1)));
}

/// Fails if the followers of a broken body do not share the next execution, or if two different bodies are joined.
#[tokio::test(start_paused = true)]
async fn followers_resume_only_with_the_same_response() {
    for (chunks, line, status, resumes) in [
        (["a", "b", "c"], ("etag", "1"), StatusCode::OK, true),
        (["a", "x", "c"], ("etag", "1"), StatusCode::OK, false),
        (["a", "b", "c"], ("etag", "2"), StatusCode::OK, false),
        (["a", "b", "c"], ("content-digest", "2"), StatusCode::OK, false),
        (["a", "b", "c"], ("last-modified", "2"), StatusCode::OK, false),
        (["a", "b", "c"], ("etag", "1"), StatusCode::NON_AUTHORITATIVE_INFORMATION, false),
    ] {
        let calls = Calls::default();
        let fleet = fleet(
            |layer| layer,
            &calls,
            move |_, call| match call {
                1 => (StatusCode::OK, [(line.0, "1")], slow_body(&["a", "b"], BodyEnd::Error)),
                _ => (status, [line], slow_body(&chunks, BodyEnd::Complete)),
            },
        );
        let mut responses = burst(&fleet, 6).await.into_iter();
        let leader = tokio::spawn(body_error(responses.next().unwrap()));
        let followers: Vec<_> = responses.map(|response| tokio::spawn(response.into_body().collect())).collect();
        for follower in followers {
            let received = follower.await.unwrap().map(Collected::to_bytes).map_err(|error| error.to_string());
            let error = "the shared response broke off: send the request again".to_owned();
            assert_eq!(received, if resumes { Ok("abc".into()) } else { Err(error) }, "{chunks:?} {line:?} {status}");
        }
        assert_eq!((&*leader.await.unwrap(), calls.count()), ("gone", 2));
    }
}

/// Fails if followers wait for half a second, if a late one misses the start, or if a finished stream is replayed.
#[tokio::test(start_paused = true)]
async fn event_stream_is_shared_from_its_first_event() {
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer.ttl(secs(60)).share_streams(true),
        &calls,
        |_, _| (EVENTS, slow_body(&["0", "1", "2", "3", "4", "5", "6", "7"], BodyEnd::Complete)),
    );
    let start = Instant::now();
    let mut clients = send_all((0..4).map(|client| (fleet[client % 2].clone(), accepting_events()))).await;
    for event in 0..8 {
        for client in &mut clients {
            assert_eq!((next_chunk(client).await, start.elapsed()), (event.to_string(), secs(1 + event)));
        }
    }

    let late = send(&fleet[1], accepting_events()).await;
    assert_eq!(outcome(&late), Outcome::Joined { elsewhere: true });
    assert_eq!((&*text(late).await, calls.count()), ("01234567", 1));
    sleep(millis(1)).await;
    assert_eq!(outcome(&send(&fleet[1], accepting_events()).await), Outcome::Led);
}

/// Fails if the opt-in overrides a rule that protects one client's response.
#[tokio::test(start_paused = true)]
async fn event_stream_for_one_client_is_not_shared() {
    for (shares, line) in [
        (false, ("x-any", "1")),
        (true, ("set-cookie", "a=b")),
        (true, ("cache-control", "private")),
        (true, ("cache-control", "no-store")),
        (true, ("x-never", "1")),
    ] {
        let calls = Calls::default();
        let share = |head: &http::response::Parts| {
            if head.headers.contains_key("x-never") { Share::Never } else { Share::Default }
        };
        let fleet = fleet(
            |layer| layer.share_streams(shares).share(share),
            &calls,
            move |_, _| (EVENTS, [line], slow_body(&["a"], BodyEnd::Complete)),
        );
        assert_eq!((texts(burst(&fleet, 4).await).await.len(), calls.count()), (4, 4), "{line:?}");
    }

    let fleet = fleet(|layer| layer, &Calls::default(), |_, _| "document");
    assert_eq!(outcome(&send(&fleet[0], accepting_events()).await), Outcome::Bypassed(BypassReason::EventStream));
}

/// Fails if a client receives the document instead of the stream, or a stream that continues after another event.
#[tokio::test(start_paused = true)]
async fn requests_for_different_streams_do_not_share() {
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer.share_streams(true),
        &calls,
        |request, _| {
            let lines = ["accept", "last-event-id"]
                .map(|name| request.headers().get(name).map_or("", |line| line.to_str().unwrap()));
            (EVENTS, lines.concat())
        },
    );
    let accept = ("accept", "text/event-stream");
    let cases: [&[_]; 4] = [&[], &[accept], &[accept, ("last-event-id", "1")], &[accept, ("last-event-id", "2")]];
    let requests =
        cases.iter().flat_map(|lines| fleet.each_ref().map(|app| (app.clone(), request("GET", URI, lines, ""))));
    let expected = ["", "text/event-stream", "text/event-stream1", "text/event-stream2"].map(|text| [text; 2]);
    assert_eq!(texts(send_all(requests).await).await, expected.as_flattened());
    assert_eq!(calls.count(), 4);
}

/// Fails if an endless handler keeps running for another replica whose clients have left.
#[tokio::test(start_paused = true)]
async fn endless_body_is_dropped_with_its_last_client() {
    let (senders, mut opened) = tokio::sync::mpsc::unbounded_channel();
    let fleet = fleet(
        |layer| layer.share_streams(true),
        &Calls::default(),
        move |_, _| {
            let (sender, body) = Channel::<Bytes>::new(1);
            senders.send(sender).unwrap();
            (EVENTS, Body::new(body))
        },
    );
    let [leader, mut follower] = burst(&fleet, 2).await.try_into().unwrap();
    let mut sender = opened.recv().await.unwrap();
    drop(leader);

    // Far beyond the limits of work without a client, and of a silent replica.
    sleep(secs(600)).await;
    sender.send_data("event".into()).await.unwrap();
    assert_eq!(next_chunk(&mut follower).await, "event");
    drop(follower);
    sleep(millis(1)).await;
    assert!(sender.send_trailers(HeaderMap::new()).await.is_err());
}
