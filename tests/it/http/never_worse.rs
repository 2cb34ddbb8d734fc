//! A request is no worse off for having joined a body, or for having been joined.

use std::{io, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, channel::Channel};
use tokio::time::{Instant, advance, sleep, timeout};
use tower_singleflight::{CacheTags, Handle, Limits, Outcome, Overload, SingleflightLayer, backend::Memory};

use crate::{
    http::support::{
        BodyEnd, Calls, URI, app, fleet, get, header, join_all, millis, outcome, secs, send, send_all, slow_body,
        spawn, text, texts,
    },
    monitoring::Metrics,
};

const CHUNK: usize = 64 << 10;

/// Returns bytes in which no two chunks are equal.
fn content(length: usize) -> Bytes {
    let pattern: Vec<_> = (0..=250).collect();
    Bytes::from(pattern.repeat(length / 251 + 1)).slice(..length)
}

/// Returns a body that has no length, pauses after its first chunk, and may fail at its end.
fn download(content: Bytes, end: BodyEnd) -> Body {
    let (mut sender, body) = Channel::<Bytes, io::Error>::new(1);
    tokio::spawn(async move {
        for (number, chunk) in content.chunks(CHUNK).enumerate() {
            sleep(if number == 1 { secs(1) } else { Duration::ZERO }).await;
            if sender.send_data(content.slice_ref(chunk)).await.is_err() {
                return;
            }
        }
        if end == BodyEnd::Error {
            sleep(secs(1)).await;
            sender.abort(io::Error::other("gone"));
        }
    });
    Body::new(body)
}

/// Returns a body with a pause between two chunks.
fn pausing(first: String, pause: Duration) -> Body {
    let (mut sender, body) = Channel::<Bytes>::new(2);
    tokio::spawn(async move {
        let _ = sender.send_data(first.into()).await;
        sleep(pause).await;
        let _ = sender.send_data("end".into()).await;
    });
    Body::new(body)
}

async fn bytes(response: Response) -> Option<Bytes> {
    Some(response.into_body().collect().await.ok()?.to_bytes())
}

/// Returns the responses of the leader, and of one follower on the `replica`.
async fn pair(fleet: &[Router; 2], replica: usize) -> [Response; 2] {
    send_all([0, replica].map(|replica| (fleet[replica].clone(), get(URI)))).await.try_into().unwrap()
}

fn without_room(layer: SingleflightLayer) -> SingleflightLayer {
    layer.limits(Limits::new().max_body(1).max_buffered(1 << 20).max_spooled(0))
}

/// Fails if later requests join a body that has stalled, if its followers stay with it, or if the stall is not counted.
#[tokio::test(start_paused = true)]
async fn stalled_body_loses_only_its_own_client() {
    for limits in [Limits::new(), Limits::new().max_body(1)] {
        let (metrics, _recorder) = Metrics::install();
        let calls = Calls::default();
        let fleet = fleet(
            |layer| layer.limits(limits.clone()),
            &calls,
            |_, call| match call {
                1 => slow_body(&["aa"], BodyEnd::Stall),
                _ => Body::from("aab"),
            },
        );
        let _stalled = send(&fleet[0], get(URI)).await;

        let mut visitors = Vec::new();
        for visitor in 0..10 {
            let app = fleet[visitor % 2].clone();
            visitors.push(tokio::spawn(async move {
                let start = Instant::now();
                (text(send(&app, get(URI)).await).await, start.elapsed())
            }));
            sleep(millis(1100)).await;
        }
        for (visitor, (text, time)) in join_all(visitors).await.into_iter().enumerate() {
            assert_eq!(text, "aab");
            assert!(time <= if visitor < 5 { secs(9) } else { secs(2) }, "visitor {visitor}: {time:?}");
        }
        assert_eq!(metrics.stream_events("stalled"), 1.0);
    }
}

/// Fails if a follower that has resumed a broken body waits for ever when the next body stalls.
#[tokio::test(start_paused = true)]
async fn follower_escapes_a_stall_after_a_broken_body() {
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer,
        &calls,
        |_, call| match call {
            1 => slow_body(&["a", "b"], BodyEnd::Error),
            2 => slow_body(&["a", "b"], BodyEnd::Stall),
            _ => Body::from("abc"),
        },
    );
    let responses = send_all((0..5).map(|client| (fleet[client % 2].clone(), get(URI)))).await;
    let readers = responses.into_iter().map(|response| tokio::spawn(timeout(secs(30), bytes(response))));

    // The two clients whose own executions fail would be lost without the layer too.
    let bodies: Vec<_> = join_all(readers.collect()).await.into_iter().flatten().flatten().collect();
    assert_eq!(bodies, ["abc"; 3]);
    assert_eq!(calls.count(), 3);
}

/// The second execution is offered after 1.5 s. Fails if a follower that waits for it is shed in the middle of its body.
#[tokio::test(start_paused = true)]
async fn wait_timeout_does_not_cut_a_body_that_resumes() {
    let calls = Calls::default();
    let limits = Limits::new().wait_timeout(secs(1)).overload(Overload::Refuse { retry_after: secs(1) });
    let fleet = fleet(
        |layer| layer.limits(limits.clone()),
        &calls,
        |_, call| match call {
            1 => slow_body(&["a", "b"], BodyEnd::Error),
            _ => slow_body(&["a", "b", "c"], BodyEnd::Complete),
        },
    );
    tokio::spawn(bytes(send(&fleet[0], get(URI)).await));
    sleep(secs(1)).await;

    let followers = pair(&fleet, 1).await.map(|response| tokio::spawn(text(response)));
    assert_eq!(join_all(followers.into()).await, ["abc"; 2]);
    assert_eq!(calls.count(), 2);
}

/// Fails if a follower gives up a body that only pauses, waits longer for it, or runs it again and again.
#[tokio::test(start_paused = true)]
async fn follower_keeps_a_body_that_only_pauses() {
    for is_reproducible in [true, false] {
        let (calls, start) = (Calls::default(), Instant::now());
        let fleet = fleet(
            |layer| layer,
            &calls,
            move |_, call| pausing(if is_reproducible { 1 } else { call }.to_string(), secs(30)),
        );
        let responses = send_all((0..6).map(|client| (fleet[client % 2].clone(), get(URI)))).await;
        let readers = responses.into_iter().map(|response| tokio::spawn(text(response))).collect();
        assert_eq!(join_all(readers).await, ["1end"; 6]);
        assert_eq!((calls.count(), start.elapsed().as_secs()), (2, 31));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_event_stream_stays_open() {
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer.share_streams(true),
        &calls,
        |_, _| ([("content-type", "text/event-stream"), ("cache-control", "max-age=0")], pausing("a".into(), secs(25))),
    );
    let early = pair(&fleet, 1).await.map(|response| tokio::spawn(text(response)));
    sleep(secs(20)).await;
    assert_eq!(texts(pair(&fleet, 1).await.into()).await, ["aend"; 2]);
    assert_eq!((join_all(early.into()).await.len(), calls.count()), (2, 1));
}

/// Fails if a request joins a body after its lifetime, whether that may still be cached or not, or if it does not learn its age.
#[tokio::test(start_paused = true)]
async fn request_joins_a_body_only_while_it_is_fresh() {
    for (limits, replica) in
        [0, 1].map(|replica| [(Limits::new(), replica), (Limits::new().max_body(1), replica)]).concat()
    {
        let calls = Calls::default();
        let fleet = fleet(
            |layer| layer.limits(limits.clone()),
            &calls,
            |_, _| {
                (
                    [("cache-control", "max-age=13, must-revalidate"), ("age", "10")],
                    slow_body(&["aa"; 20], BodyEnd::Complete),
                )
            },
        );
        let _leader = send(&fleet[0], get(URI)).await;
        sleep(millis(2700)).await;
        let fresh = send(&fleet[replica], get(URI)).await;
        assert_eq!((header(&fresh, "age"), calls.count()), (Some("12"), 1));

        sleep(millis(400)).await;
        assert_eq!(outcome(&send(&fleet[replica], get(URI)).await), Outcome::Led);
    }
}

/// The first offer is due with the second chunk. A request waits by then, but in a pause it may have arrived after the expiry.
///
/// Fails if a leader that was paused beyond that time still makes the offer, or if one that is on time does not.
#[tokio::test(start_paused = true)]
async fn paused_leader_does_not_offer_an_expired_body() {
    for (pause, replica, executions) in [(1400, 0, 1), (2400, 0, 2), (1400, 1, 1), (2400, 1, 2)] {
        let calls = Calls::default();
        let headers = [("cache-control", "max-age=2, must-revalidate"), ("content-length", "4")];
        let fleet = fleet(|layer| layer, &calls, move |_, _| (headers, slow_body(&["a"; 4], BodyEnd::Complete)));
        let _leader = send(&fleet[0], get(URI)).await;
        let follower = spawn(&fleet[replica], get(URI));

        sleep(millis(600)).await;
        advance(millis(pause)).await;
        follower.await.unwrap();
        assert_eq!(calls.count(), executions, "after {pause} ms on replica {replica}");
    }
}

/// Fails if the flight stays open for as long as it would wait for that replica, although the body has expired.
#[tokio::test(start_paused = true)]
async fn replica_that_takes_no_offer_does_not_prolong_the_lifetime() {
    let calls = Calls::default();
    let headers = [("cache-control", "max-age=2, must-revalidate"), ("content-length", "4")];
    let fleet = fleet(|layer| layer, &calls, move |_, _| (headers, pausing("a".into(), secs(4))));
    let _leader = send(&fleet[0], get(URI)).await;
    timeout(millis(100), send(&fleet[1], get(URI))).await.unwrap_err();

    sleep(millis(2000 - 100 + 260)).await;
    assert_eq!(outcome(&send(&fleet[0], get(URI)).await), Outcome::Led);
}

/// Such a replica is still listed as waiting, although it does not read the stream.
///
/// Fails if that makes the key uncacheable, so that the requests of the next flight each run the handler.
#[tokio::test(start_paused = true)]
async fn replica_whose_clients_have_left_does_not_end_sharing() {
    let calls = Calls::default();
    let limits = |layer: SingleflightLayer| layer.limits(Limits::new().uncacheable_ttl(secs(60)).max_body(CHUNK));
    let fleet = fleet(limits, &calls, |_, _| download(content(4 * CHUNK), BodyEnd::Complete));
    for _ in 0..2 {
        let leader = tokio::spawn(bytes(send(&fleet[0], get(URI)).await));
        timeout(millis(100), send(&fleet[1], get(URI))).await.unwrap_err();
        leader.await.unwrap().unwrap();
        sleep(secs(3)).await;
    }

    let _leader = send(&fleet[0], get(URI)).await;
    assert_eq!(outcome(&send(&fleet[1], get(URI)).await), Outcome::Joined { elsewhere: true });
    assert_eq!(calls.count(), 3);
}

/// Fails if a request joins the body of a replica that stops, or if a finished drain ends sharing for good.
#[tokio::test(start_paused = true)]
async fn request_does_not_join_the_body_of_a_stopping_replica() {
    for (stops_first, is_drain, delay) in [(true, false, 1), (false, false, 1), (false, false, 8), (false, true, 8)] {
        let (calls, stopping) = (Calls::default(), Memory::new());
        let fleet = [stopping.clone(), stopping.replica()].map(|backend| {
            app(&SingleflightLayer::new(backend, "test"), &calls, |_, _| slow_body(&["a"; 20], BodyEnd::Complete))
        });
        stopping.drain(secs(1)).await;
        if stops_first {
            stopping.begin_shutdown();
        }
        let readers = pair(&fleet, usize::from(!stops_first)).await.map(|response| tokio::spawn(text(response)));
        assert_eq!(calls.count(), 1);

        sleep(secs(delay)).await;
        if is_drain {
            tokio::spawn(async move { stopping.drain(secs(60)).await });
        } else {
            stopping.begin_shutdown();
        }
        sleep(millis(10)).await;
        assert_eq!(outcome(&send(&fleet[1], get(URI)).await), Outcome::Led, "{stops_first} {is_drain} {delay}");
        assert_eq!(join_all(readers.into()).await, vec!["a".repeat(20); 2]);
    }
}

/// Fails if bodies are shared that fit only one at a time, or only into a directory that does not exist.
#[tokio::test(start_paused = true)]
async fn declared_length_is_shared_only_if_its_room_is_reserved() {
    const LENGTH: usize = 1 << 20;

    let limits = Limits::new().max_body(1).max_buffered(1).max_spooled(LENGTH * 3 / 2);
    for (limits, shares_first) in [(limits.clone(), true), (limits.spool_dir("/dev/null/missing"), false)] {
        let calls = Calls::default();
        let fleet = fleet(
            |layer| layer.limits(limits.clone()),
            &calls,
            |_, _| ([("content-length", LENGTH)], download(content(LENGTH), BodyEnd::Complete)),
        );
        let is_shared = async |uri| {
            let before = calls.count();
            let responses = send_all([(); 2].map(|()| (fleet[0].clone(), get(uri)))).await;
            (calls.count() == before + 1, responses)
        };

        let (first, second) = (is_shared("/first").await, is_shared("/second").await);
        assert_eq!((first.0, second.0), (shares_first, false));
        drop((first, second));
        sleep(secs(1)).await;
        assert_eq!(is_shared("/third").await.0, shares_first, "the room is returned");
    }
}

/// Fails if the leader's client is cut because it is slow, or if the follower waits for it.
#[tokio::test(start_paused = true)]
async fn slow_leader_is_not_cut_and_its_follower_moves_on() {
    for replica in [0, 1] {
        let (calls, body) = (Calls::default(), content(4 << 20));
        let fleet = fleet(without_room, &calls, |_, _| download(content(4 << 20), BodyEnd::Complete));
        let [leader, follower] = pair(&fleet, replica).await;
        let start = Instant::now();
        assert!(bytes(follower).await.as_ref() == Some(&body));
        assert!(start.elapsed() < secs(8), "{:?}", start.elapsed());

        sleep(secs(600)).await;
        assert!(bytes(leader).await == Some(body));
    }
}

/// Fails if the follower of a body that cannot be reproduced hangs, if the leader's client is cut for its sake, or if that is not counted.
#[tokio::test(start_paused = true)]
async fn stalled_leader_keeps_a_body_that_cannot_be_reproduced() {
    let (metrics, _recorder) = Metrics::install();
    let version = |call: usize| content((4 << 20) + call).slice(call..);
    let fleet = fleet(without_room, &Calls::default(), move |_, call| download(version(call), BodyEnd::Complete));
    let [leader, follower] = pair(&fleet, 0).await;
    assert!(bytes(follower).await.is_none());
    assert!(bytes(leader).await == Some(version(1)));
    assert_eq!(metrics.stream_events("slow_leader"), 1.0);
}

/// Fails if a follower starts at byte zero although it can ask for the rest, or if it accepts the rest of another body.
#[tokio::test(start_paused = true)]
async fn follower_continues_with_a_range_of_the_same_body() {
    const LENGTH: usize = 4 << 20;

    for (etag, shift, has_ranges, is_whole) in
        [("\"1\"", 0, true, true), ("\"1\"", 0, false, true), ("\"2\"", 0, true, false), ("\"1\"", 1, true, false)]
    {
        let respond = move |request: &Request, call| {
            let head = |etag| [("accept-ranges", "bytes"), ("etag", etag)];
            if call == 1 {
                let body = download(content(LENGTH / 2), BodyEnd::Error);
                return (head("\"1\""), [("content-length", LENGTH)], body).into_response();
            }

            assert_eq!(request.headers()["if-range"], "\"1\"");
            let range = request.headers()["range"].to_str().unwrap();
            let start: usize = range.trim_start_matches("bytes=").trim_end_matches('-').parse().unwrap();
            assert!(start > LENGTH / 4);
            if !has_ranges {
                return (head(etag), [("content-length", LENGTH)], Body::from(content(LENGTH))).into_response();
            }
            let range = [("content-range", format!("bytes {start}-{}/{LENGTH}", LENGTH - 1))];
            (StatusCode::PARTIAL_CONTENT, head(etag), range, Body::from(content(LENGTH + shift).slice(start + shift..)))
                .into_response()
        };
        let fleet = fleet(|layer| layer, &Calls::default(), respond);
        let _leader = spawn(&fleet[0], get(URI));
        sleep(millis(100)).await;
        let received = bytes(send(&fleet[1], get(URI)).await).await;
        assert!(received == is_whole.then(|| content(LENGTH)), "{etag} {shift} {has_ranges}");
    }
}

/// Fails if a client receives nothing while another execution slowly repeats a long download, or if it loses a byte for that.
#[tokio::test(start_paused = true)]
async fn follower_is_not_left_in_silence_while_its_body_is_repeated() {
    const LENGTH: usize = 60 * CHUNK;

    let fleet = fleet(
        |layer| layer,
        &Calls::default(),
        |_, call| {
            let (mut sender, body) = Channel::<Bytes, io::Error>::new(1);
            tokio::spawn(async move {
                for (number, chunk) in content(LENGTH).chunks(CHUNK).enumerate() {
                    if (call, number) == (1, 40) {
                        return sender.abort(io::Error::other("gone"));
                    }
                    let _ = sender.send_data(Bytes::copy_from_slice(chunk)).await;
                    sleep(secs(1)).await;
                }
            });
            ([("content-length", LENGTH)], Body::new(body))
        },
    );
    let [_leader, mut follower] = pair(&fleet, 1).await;
    let mut received = Vec::new();
    while let Some(frame) = timeout(secs(3), follower.body_mut().frame()).await.expect("silence") {
        received.extend_from_slice(frame.unwrap().data_ref().unwrap());
    }
    assert!(received == content(LENGTH));
}

/// Fails if a request takes the head of a short page that has stalled, or if those who have waited for it run one by one.
#[tokio::test(start_paused = true)]
async fn stalled_page_with_a_length_is_given_to_nobody() {
    let (metrics, _recorder) = Metrics::install();
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer,
        &calls,
        |_, call| {
            (
                [("content-length", 2)],
                if call == 1 { slow_body(&["a"], BodyEnd::Stall) } else { slow_body(&["bb"], BodyEnd::Complete) },
            )
        },
    );
    let _stalled = send(&fleet[0], get(URI)).await;
    sleep(secs(1)).await;
    let responses = send_all((0..10).map(|client| (fleet[client % 2].clone(), get(URI)))).await;
    assert_eq!((texts(responses).await, calls.count()), (vec!["bb".to_owned(); 10], 2));
    assert_eq!(metrics.stream_events("stalled"), 1.0);
}

/// Returns two replicas, and the handle of the second. Each page has the length 20, and `first` is the body of the first one.
fn fleet_with_lengths(calls: &Calls, max_age: u64, first: fn() -> Body) -> ([Router; 2], Handle) {
    let memory = Memory::new();
    let layers = [memory.replica(), memory].map(|memory| SingleflightLayer::new(memory, "test").ttl(secs(60)));
    let respond = move |_: &Request, call| {
        let body = if call == 1 { first() } else { Body::from("b".repeat(20)) };
        ([("content-length", 20)], [("cache-control", format!("max-age={max_age}"))], CacheTags::new(["page"]), body)
    };
    (layers.each_ref().map(|layer| app(layer, calls, respond)), layers[1].handle())
}

/// Fails if the requests that wait for a stalled page are given its head when its flight has to end.
#[tokio::test(start_paused = true)]
async fn stalled_page_is_given_to_nobody_when_it_expires_or_is_purged() {
    for (max_age, purged_after) in [(1, None), (3, None), (60, Some(millis(200))), (60, Some(secs(2)))] {
        let calls = Calls::default();
        let (fleet, handle) = fleet_with_lengths(&calls, max_age, || slow_body(&["a"], BodyEnd::Stall));
        let _stalled = send(&fleet[0], get(URI)).await;
        let visit = |app: Router| tokio::spawn(async move { text(send(&app, get(URI)).await).await });
        let visitors = fleet.iter().cycle().take(10).cloned().map(visit).collect();
        if let Some(time) = purged_after {
            sleep(time).await;
            handle.purge_tag("page").await.unwrap();
        }

        let texts = timeout(millis(4500), join_all(visitors)).await.ok();
        assert_eq!((texts, calls.count()), (Some(vec!["b".repeat(20); 10]), 2), "{max_age}, {purged_after:?}");
    }
}

/// Fails if a purge makes a replica that waits for a slow page start again, although it moves.
#[tokio::test(start_paused = true)]
async fn moving_page_reaches_a_waiting_replica_after_a_purge() {
    let calls = Calls::default();
    let (fleet, handle) = fleet_with_lengths(&calls, 60, || {
        let (mut sender, body) = Channel::<Bytes>::new(1);
        tokio::spawn(async move {
            for _ in 0..20 {
                sleep(millis(60)).await;
                sender.send_data("a".into()).await.unwrap();
            }
        });
        Body::new(body)
    });
    let _leader = send(&fleet[0], get(URI)).await;
    let follower = spawn(&fleet[1], get(URI));
    sleep(millis(200)).await;
    handle.purge_tag("page").await.unwrap();
    assert_eq!((text(follower.await.unwrap()).await, calls.count()), ("a".repeat(20), 1));
}

/// Fails if the requests for a short page that always pauses wait for one execution after the other.
#[tokio::test(start_paused = true)]
async fn page_that_always_pauses_is_waited_for_once() {
    let (calls, start) = (Calls::default(), Instant::now());
    let fleet = fleet(|layer| layer, &calls, |_, _| ([("content-length", 4)], pausing("a".into(), secs(12))));
    let clients = (0..10).map(|client| {
        let app = fleet[client % 2].clone();
        tokio::spawn(async move { text(send(&app, get(URI)).await).await })
    });
    assert_eq!(join_all(clients.collect()).await, ["aend"; 10]);
    assert!(calls.count() <= 3 && start.elapsed() < secs(20), "{} in {:?}", calls.count(), start.elapsed());
}

/// Fails if each follower of a body that pauses soon asks for the same range.
#[tokio::test(start_paused = true)]
async fn followers_share_the_repetition_of_a_body_that_pauses_soon() {
    let calls = Calls::default();
    let fleet = fleet(
        |layer| layer,
        &calls,
        |_, call| {
            let body = pausing("a".repeat(2 << 20), secs(if call == 1 { 60 } else { 1 }));
            ([("accept-ranges", "bytes"), ("etag", "\"1\"")], [("content-length", (2 << 20) + 3)], body)
        },
    );
    let responses = send_all((0..10).map(|client| (fleet[client % 2].clone(), get(URI)))).await;
    let bodies = join_all(responses.into_iter().map(|response| tokio::spawn(bytes(response))).collect()).await;
    assert!(bodies.iter().all(Option::is_some) && calls.count() <= 3, "{}", calls.count());
}
