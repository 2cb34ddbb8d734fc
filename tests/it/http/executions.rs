//! The exact number of executions and the total time in difficult cases. The handler takes a second.

use std::sync::{Arc, Mutex};

use axum::{Router, extract::Request};
use fakes::faulty_backend::{FaultyBackend, Link, Network};
use http::{Response, StatusCode};
use tokio::time::{Instant, sleep};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    BypassReason, Key, Outcome, Share, SingleflightLayer,
    backend::{Memory, Notice, Watch, Watches},
};

use crate::http::support::{
    BodyEnd, Calls, URI, app, count_joined, count_led, fleet, get, is_hit, is_joined, join_all, layer, millis, outcome,
    secs, send, send_all, slow_body, spawn, text, texts,
};

/// Returns identical requests for these replicas in turn.
fn burst(replicas: &[Router], count: usize) -> impl Iterator<Item = (Router, Request)> {
    (0..count).map(|number| (replicas[number % replicas.len()].clone(), get(URI)))
}

/// One request finds out that the response is uncacheable, and another one confirms it. All waiting requests then run at
/// once, and the next burst does not wait.
///
/// Fails if waiting requests run one after the other, or if the key is not marked as uncacheable.
#[tokio::test(start_paused = true)]
async fn uncacheable_burst_takes_three_rounds_and_the_next_one_takes_one() {
    for replicas in [1, 2] {
        let calls = Calls::default();
        let fleet = fleet(|layer| layer, &calls, |_, call| ([("cache-control", "private")], call.to_string()));
        for (rounds, executions) in [(3, 10), (1, 20), (1, 30)] {
            let start = Instant::now();
            let responses = send_all(burst(&fleet[..replicas], 10)).await;
            for response in &responses {
                let expected = [Outcome::Led, Outcome::Bypassed(BypassReason::Uncacheable)];
                assert!(expected.contains(&outcome(response)), "{}", outcome(response));
            }
            assert_eq!((start.elapsed(), calls.count()), (secs(rounds), executions), "{replicas} replicas");
            let mut bodies = texts(responses).await;
            bodies.sort();
            bodies.dedup();
            assert_eq!(bodies.len(), 10, "each client receives its own response");
        }
    }
}

/// Fails if a follower that arrived 400 ms before a purge waits for another execution, or if one that arrived after it does not.
#[tokio::test(start_paused = true)]
async fn follower_keeps_an_execution_that_is_purged_after_its_arrival() {
    for replica in [0, 1] {
        let calls = Calls::default();
        let memory = Memory::new();
        let layers = [(); 2].map(|()| SingleflightLayer::new(memory.clone(), "test"));
        let fleet = layers.each_ref().map(|layer| app(layer, &calls, |_, call| call.to_string()));

        let leader = spawn(&fleet[0], get(URI));
        sleep(millis(300)).await;
        let before = spawn(&fleet[replica], get(URI));
        sleep(millis(400)).await;
        layers[1].handle().purge_all().await.unwrap();
        let after = spawn(&fleet[replica], get(URI));

        assert_eq!(texts(join_all(vec![leader, before, after]).await).await, ["1", "1", "2"], "replica {replica}");
    }
}

/// Fails if a purge during the work sends a follower back to the queue, although it arrived before that work began.
#[tokio::test(start_paused = true)]
async fn follower_of_queued_work_keeps_an_execution_that_is_purged() {
    let layer = layer().max_executions(1);
    let app = app(&layer, &Calls::default(), |_, call| call.to_string());

    let blocker = spawn(&app, get("/other"));
    sleep(millis(100)).await;
    let leader = spawn(&app, get(URI));
    sleep(millis(890)).await;
    let before = spawn(&app, get(URI));
    sleep(millis(30)).await;
    layer.handle().purge_all().await.unwrap();
    let after = spawn(&app, get(URI));

    assert_eq!(texts(join_all(vec![blocker, leader, before, after]).await).await, ["1", "2", "2", "3"]);
}

/// Until the burst's second execution ends, this page looks like one that is private for everyone.
///
/// Fails if one client that keeps provoking private responses, and leads when a burst arrives, causes a stampede.
#[tokio::test(start_paused = true)]
async fn private_responses_of_one_client_release_no_burst() {
    let calls = Calls::default();
    let respond = |request: &Request, _| {
        let is_private = request.headers().contains_key("x-preview");
        ([("cache-control", if is_private { "private" } else { "public" })], "page")
    };
    let fleet = fleet(|layer| layer, &calls, respond);
    let preview = || Request::get(URI).header("x-preview", "1").body(Default::default()).unwrap();
    for _ in 0..7 {
        send(&fleet[0], preview()).await;
    }

    send_all([(fleet[0].clone(), preview())].into_iter().chain(burst(&fleet, 20))).await;

    assert_eq!(calls.count(), 7 + 1 + 1);
}

/// Fails if only the backend remembers that a key is uncacheable, or if a replica still believes so after a shareable response.
#[tokio::test(start_paused = true)]
async fn uncacheable_requests_stop_waiting_for_each_other_during_an_outage() {
    let calls = Calls::default();
    let backend = FaultyBackend::on(&Memory::new());
    backend.state().link = Link::FailsAfter(secs(0));
    let apps = [app(&SingleflightLayer::new(backend, "test"), &calls, |_, call| {
        ([("cache-control", if call <= 20 { "private" } else { "public" })], call.to_string())
    })];

    for (rounds, executions) in [(3, 10), (1, 20), (1, 30), (1, 31)] {
        let start = Instant::now();
        send_all(burst(&apps, 10)).await;
        assert_eq!((start.elapsed(), calls.count()), (secs(rounds), executions));
    }
}

/// Delivers the invalidation of an earlier flight just before the reply to the first begin.
#[derive(Clone)]
struct LateNotice(Calls);

impl Network for LateNotice {
    fn relay(&self, key: &Key, notices: Watch) -> Watch {
        if self.0.next() > 1 {
            return notices;
        }
        let watches = Watches::default();
        let watch = watches.arm(key);
        watches.notify_all(&Notice::Invalidated);
        watch
    }
}

/// Fails if the notice ends the new flight, whose response is then not cached.
#[tokio::test(start_paused = true)]
async fn invalidation_of_an_earlier_flight_costs_no_execution() {
    let calls = Calls::default();
    let backend = FaultyBackend::over(Memory::new(), LateNotice(Calls::default()));
    let app = app(&SingleflightLayer::new(backend, "test").ttl(secs(60)), &calls, |_, call| call.to_string());

    for _ in 0..2 {
        assert_eq!(text(send(&app, get(URI)).await).await, "1");
    }
}

/// One request fails, then another one, then two at once. All others receive the last failure. Each further replica sends two
/// requests of its own in the third round.
///
/// Fails if the waiting requests do not receive the failure, or if they receive it earlier.
#[tokio::test(start_paused = true)]
async fn failing_handler_is_called_four_times_for_any_number_of_requests() {
    for (count, replicas, executions, rounds) in [(10, 1, 4, 3), (1000, 1, 4, 3), (10, 2, 6, 3), (1000, 2, 6, 3)] {
        let calls = Calls::default();
        let failing = |_: &Request, call: usize| (StatusCode::INTERNAL_SERVER_ERROR, call.to_string());
        let fleet = fleet(|layer| layer.ttl(secs(60)), &calls, failing);
        let start = Instant::now();
        let responses = send_all(burst(&fleet[..replicas], count)).await;
        assert_eq!(
            (calls.count(), start.elapsed()),
            (executions, secs(rounds)),
            "{count} requests, {replicas} replicas"
        );
        assert_eq!((count_led(&responses), count_joined(&responses)), (executions, count - executions));
        assert!(responses.iter().all(|response| response.status() == StatusCode::INTERNAL_SERVER_ERROR));
        let first = texts(responses).await.iter().filter(|text| *text == "1").count();
        assert_eq!(first, 1, "the first failure is returned only to its own client");
        send(&fleet[0], get(URI)).await;
        assert_eq!(calls.count(), executions + 1, "a failure is not cached");
    }
}

/// Fails if a page that keeps failing is executed more often than once at a time, although all requests receive its failure.
#[tokio::test(start_paused = true)]
async fn failing_page_runs_once_at_a_time_under_steady_load() {
    for status in [StatusCode::NOT_FOUND, StatusCode::INTERNAL_SERVER_ERROR] {
        let calls = Calls::default();
        let app = app(&layer(), &calls, move |_, _| status);
        let mut requests = Vec::new();
        for _ in 0..600 {
            requests.push(spawn(&app, get(URI)));
            sleep(millis(100)).await;
        }
        assert!(join_all(requests).await.iter().all(|response| response.status() == status));
        // One per second, and three more at the start.
        assert!((60..=66).contains(&calls.count()), "{status}: {}", calls.count());
    }
}

/// Fails if the execution ends with the request that started it.
#[tokio::test(start_paused = true)]
async fn execution_continues_after_the_client_of_the_leader_has_left() {
    for replicas in [1, 2] {
        let calls = Calls::default();
        let fleet = fleet(|layer| layer.ttl(secs(60)), &calls, |_, call| call.to_string());
        let start = Instant::now();
        let leader = spawn(&fleet[0], get(URI));
        sleep(millis(125)).await;
        let followers = burst(&fleet[..replicas], 10).map(|(app, request)| spawn(&app, request)).collect();
        sleep(millis(125)).await;
        leader.abort();
        assert!(leader.await.unwrap_err().is_cancelled());
        for response in join_all(followers).await {
            assert!(is_joined(&response), "{}", outcome(&response));
            assert_eq!(text(response).await, "1");
        }
        assert_eq!((calls.count(), start.elapsed()), (1, secs(1)), "{replicas} replicas");
        assert!(is_hit(&send(&fleet[replicas - 1], get(URI)).await));
    }
}

/// Fails if waiting requests receive an error for which `share` returns `Never`, or if they form a queue.
#[tokio::test(start_paused = true)]
async fn errors_that_are_never_shared_release_requests_in_third_round() {
    let calls = Calls::default();
    let layer = layer().share(|head| if head.status.is_server_error() { Share::Never } else { Share::Default });
    let app = app(&layer, &calls, |_, call| (StatusCode::INTERNAL_SERVER_ERROR, call.to_string()));
    let start = Instant::now();
    let mut bodies = texts(send_all(burst(&[app], 10)).await).await;
    bodies.sort();
    bodies.dedup();
    assert_eq!(bodies.len(), 10);
    // 1, 1 and 8 requests.
    assert_eq!((calls.count(), start.elapsed()), (10, secs(3)));
}

/// Fails if the requests are released before the second failure, or if they form a queue after it.
#[tokio::test(start_paused = true)]
async fn unshareable_failure_runs_twice_and_then_once_per_request() {
    for (failure, replicas) in ["error", "panic", "broken body"].into_iter().flat_map(|kind| [(kind, 1), (kind, 2)]) {
        let start = Instant::now();
        let started = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&started);
        let handler = service_fn(move |_: Request| {
            log.lock().unwrap().push(start.elapsed().as_secs());
            async move {
                sleep(secs(1)).await;
                match failure {
                    "error" => Err("expected"),
                    "panic" => panic!("expected"),
                    _ => Ok(Response::new(slow_body(&[], BodyEnd::Error))),
                }
            }
        });
        let memory = Memory::new();
        let fleet = [(); 2].map(|()| SingleflightLayer::new(memory.replica(), "test").layer(handler.clone()));

        let send = |number: usize| tokio::spawn(fleet[number % replicas].clone().oneshot(get("/report")));
        let requests: Vec<_> = (0..10).map(send).collect();
        for request in requests {
            assert_eq!(request.await.is_err(), failure == "panic");
        }

        assert_eq!(*started.lock().unwrap(), [0, 1, 2, 2, 2, 2, 2, 2, 2, 2], "{failure}, {replicas} replicas");
    }
}
