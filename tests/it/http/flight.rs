//! Identical requests in flight, on one replica and on two, and requests that follow.

use bytes::Bytes;
use fakes::faulty_backend::FaultyBackend;
use http::{Method, Response, StatusCode};
use http_body_util::{Empty, Full};
use tokio::time::{Instant, sleep};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{BypassReason, Limits, Outcome, Share, SingleflightLayer, backend::Memory};

use crate::http::support::{
    Calls, app, call_number, count_led, fleet, get, get_with, head, header, is_hit, join_all, layer, millis, outcome,
    secs, send, send_all, spawn, text, texts,
};

const URI: &str = "http://a.test/report?id=7";

#[tokio::test(start_paused = true)]
async fn layers_with_clones_of_one_backend_share_flights() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let apps = [(); 2].map(|()| app(&SingleflightLayer::new(memory.clone(), "test"), &calls, call_number));
    let responses = send_all(apps.map(|app| (app, get(URI)))).await;
    assert_eq!((calls.count(), count_led(&responses)), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn response_is_not_cached_without_a_ttl() {
    let calls = Calls::default();
    let app = app(&layer(), &calls, call_number);
    for call in 1..=3 {
        let response = send(&app, get(URI)).await;
        assert_eq!(outcome(&response), Outcome::Led);
        assert_eq!(text(response).await, format!("call {call}"));
    }
}

#[tokio::test(start_paused = true)]
async fn response_is_a_hit_until_its_ttl() {
    let fleet = fleet(|layer| layer.ttl(secs(5)).cache_status(true), &Calls::default(), call_number);
    let first = send(&fleet[0], get(URI)).await;
    assert_eq!(outcome(&first), Outcome::Led);
    assert_eq!((header(&first, "cache-status"), header(&first, "age")), (Some("test; fwd=uri-miss; stored"), None));
    sleep(secs(2)).await;
    for app in &fleet {
        let hit = send(app, get(URI)).await;
        assert!(matches!(outcome(&hit), Outcome::Hit { age } if age.as_secs() == 2), "{}", outcome(&hit));
        assert_eq!(header(&hit, "age"), Some("2"));
        assert!(matches!(header(&hit, "cache-status"), Some("test; hit; ttl=2" | "test; hit; ttl=3")));
        assert_eq!(text(hit).await, "call 1");
    }
    sleep(secs(4)).await;
    assert_eq!(text(send(&fleet[1], get(URI)).await).await, "call 2");
}

#[tokio::test(start_paused = true)]
async fn first_failure_is_retried_for_the_waiting_requests() {
    let calls = Calls::default();
    let app = app(&layer(), &calls, |_, call| match call {
        1 => Err(StatusCode::BAD_GATEWAY),
        call => Ok(format!("call {call}")),
    });
    let responses = send_all((0..10).map(|_| (app.clone(), get(URI)))).await;
    assert_eq!(calls.count(), 2);
    assert_eq!(responses.iter().filter(|response| response.status() == StatusCode::BAD_GATEWAY).count(), 1);
    assert_eq!(responses.iter().filter(|response| response.status() == StatusCode::OK).count(), 9);
}

#[tokio::test(start_paused = true)]
async fn error_is_returned_to_its_own_caller_and_retried_by_another() {
    let calls = Calls::default();
    let counted = calls.clone();
    let service = layer().layer(service_fn(move |_: http::Request<Empty<Bytes>>| {
        let call = counted.next();
        async move {
            sleep(secs(1)).await;
            if call == 1 { Err("failed") } else { Ok(Response::new(Full::<Bytes>::from("succeeded"))) }
        }
    }));
    let requests = [(); 5].map(|()| {
        let request = http::Request::get(URI).body(Empty::new()).unwrap();
        tokio::spawn(service.clone().oneshot(request))
    });
    let mut errors = 0;
    for request in requests {
        errors += usize::from(request.await.unwrap().is_err());
    }
    assert_eq!((calls.count(), errors), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn panic_reaches_only_its_own_caller() {
    let calls = Calls::default();
    let app = app(&layer(), &calls, |_, call| {
        assert!(call > 1, "the first call panics");
        "succeeded"
    });
    let requests = [(); 5].map(|()| spawn(&app, get(URI)));
    let mut panics = 0;
    for request in requests {
        match request.await {
            Ok(response) => assert_eq!(text(response).await, "succeeded"),
            Err(error) => panics += usize::from(error.is_panic()),
        }
    }
    assert_eq!((calls.count(), panics), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn execution_with_a_scope_continues_after_all_clients_have_left() {
    let calls = Calls::default();
    let app = app(&layer().ttl(secs(60)).scope(|call| call), &calls, call_number);
    let leader = spawn(&app, get(URI));
    sleep(millis(500)).await;
    leader.abort();
    sleep(secs(1)).await;
    assert_eq!(text(send(&app, get(URI)).await).await, "call 1");
}

#[tokio::test(start_paused = true)]
async fn request_bypasses_after_the_wait_timeout() {
    let calls = Calls::default();
    let fleet = fleet(|layer| layer.limits(Limits::new().wait_timeout(millis(500))), &calls, call_number);
    let leader = spawn(&fleet[0], get(URI));
    sleep(millis(250)).await;
    let waiting = send(&fleet[1], get(URI)).await;
    assert_eq!(outcome(&waiting), Outcome::Bypassed(BypassReason::WaitTimeout));
    assert_eq!(text(waiting).await, "call 2");
    assert_eq!(outcome(&leader.await.unwrap()), Outcome::Led);
}

#[tokio::test(start_paused = true)]
async fn head_and_get_do_not_share_a_flight() {
    let calls = Calls::default();
    let app = app(&layer().ttl(secs(60)), &calls, |request, call| {
        let content = if request.method() == Method::HEAD { String::new() } else { format!("call {call}") };
        ([("content-length", "6")], content)
    });
    let responses = send_all([head(URI), get(URI), head(URI), get(URI)].map(|request| (app.clone(), request))).await;
    assert_eq!(calls.count(), 2);
    assert!(responses.iter().all(|response| header(response, "content-length") == Some("6")));
    let texts = texts(responses).await;
    assert_eq!((&*texts[0], &*texts[2]), ("", ""));
    assert!(texts[1].starts_with("call ") && texts[1] == texts[3]);
    assert!(is_hit(&send(&app, head(URI)).await));
}

#[tokio::test(start_paused = true)]
async fn application_chooses_the_key_and_the_shared_responses() {
    let calls = Calls::default();
    let layer = layer()
        .ttl(secs(60))
        .key(|key| key.only_query(["id"]).header("accept-language"))
        .share(|head| if head.headers.contains_key("x-uncached") { Share::WaitingOnly } else { Share::Default });
    let app = app(&layer, &calls, |request, call| {
        let name = if request.uri().query() == Some("id=2") { "x-uncached" } else { "x-cached" };
        ([(name, "1")], format!("call {call}"))
    });
    assert_eq!(text(send(&app, get("http://a.test/?id=1&utm=x")).await).await, "call 1");
    assert_eq!(text(send(&app, get("http://a.test/?utm=y&id=1")).await).await, "call 1");
    assert_eq!(text(send(&app, get_with("http://a.test/?id=1", "accept-language", "de")).await).await, "call 2");
    assert_eq!(text(send(&app, get("http://a.test/?id=2")).await).await, "call 3");
    assert_eq!(text(send(&app, get("http://a.test/?id=2")).await).await, "call 4");
}

/// Fails if a request waits for more than four executions when an error follows two failures that could have been shared.
#[tokio::test(start_paused = true)]
async fn error_after_two_shareable_failures_costs_four_execution_times() {
    let (calls, start) = (Calls::default(), Instant::now());
    let service = layer().layer(service_fn(move |_: http::Request<Empty<Bytes>>| {
        let call = calls.next();
        async move {
            sleep(secs(1)).await;
            if call <= 2 {
                Ok(Response::builder().status(500).body(Empty::<Bytes>::new()).unwrap())
            } else {
                Err("failed")
            }
        }
    }));
    let request = |_| tokio::spawn(service.clone().oneshot(http::Request::get(URI).body(Empty::new()).unwrap()));
    let errors = join_all((0..20).map(request).collect()).await.iter().filter(|answer| answer.is_err()).count();
    assert_eq!((errors, start.elapsed().as_secs()), (18, 4));
}

/// Fails if an execution that fails costs those who wait more than two round trips to a distant store.
#[tokio::test(start_paused = true)]
async fn distant_store_adds_two_round_trips_to_each_execution() {
    let (calls, start, round_trip) = (Calls::default(), Instant::now(), millis(200));
    let layer = SingleflightLayer::new(FaultyBackend::slow(Memory::new(), move |_| round_trip), "test");
    let app = app(&layer, &calls, |_, call| if call < 3 { StatusCode::BAD_GATEWAY } else { StatusCode::OK });
    let responses = send_all([(); 10].map(|()| (app.clone(), get(URI)))).await;
    assert_eq!(responses.iter().filter(|response| response.status().is_success()).count(), 8);
    assert!(
        (secs(3) + round_trip..=3 * (secs(1) + 2 * round_trip)).contains(&start.elapsed()),
        "{:?}",
        start.elapsed()
    );
}
