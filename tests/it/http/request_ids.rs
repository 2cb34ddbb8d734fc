//! Response headers about one request or one client: ids, traces and rate limits.

use bytes::Bytes;
use tokio::time::sleep;
use tower_singleflight::{
    Key, Outcome, SingleflightLayer,
    backend::{Backend, Lifetimes, Memory, Record, Tags},
};

use crate::{
    fleet::Fleet,
    http::{
        origin::{header, outcome, respond},
        support::{self, Calls, URI, app, get, is_hit, secs, send, trusting_vary},
    },
};

const PERSONAL: &str = "request-id x-request-id x-amzn-requestid x-amz-request-id x-amz-id-2 x-amz-cf-id x-ms-request-id \
    x-github-request-id apigw-requestid x_request_id x-req-id correlation-id x-correlationid x-ms-correlation-request-id cf-ray b3 \
    x-b3-traceid x-b3-spanid x-b3-parentspanid x-b3-sampled uber-trace-id x-datadog-trace-id x-datadog-parent-id sentry-trace baggage \
    traceparent request-context ratelimit ratelimit-policy ratelimit-remaining x-ratelimit-limit x-ratelimit-reset \
    x-rate-limit-remaining x-ratelimit-remaining-minute x-ms-ratelimit-remaining-subscription-reads";

const SHARED: &str =
    "content-id x-product-id x-total-count x-rate x-limit x-requested-with access-control-request-method";

fn lines() -> Vec<(&'static str, &'static str)> {
    PERSONAL.split(' ').chain(SHARED.split(' ')).map(|name| (name, "7")).collect()
}

/// Fails if a waiting request or a hit has such a header of the leader, or if the leader's client loses it, also after a 304.
#[tokio::test(start_paused = true)]
async fn request_ids_and_rate_limits_reach_only_the_leader() {
    let fleet = Fleet::with_http_caching(|request, _| {
        let status = if request.headers().contains_key("if-none-match") { 304 } else { 200 };
        respond(status, &[&lines()[..], &[("cache-control", "max-age=5"), ("etag", "\"a\"")]].concat(), "")
    });
    for calls in [1, 2] {
        let mut responses = fleet.burst().await;
        responses.push(fleet.get(1).await);
        for received in responses {
            let has_led = outcome(&received) == Outcome::Led;
            for name in PERSONAL.split(' ') {
                assert_eq!(header(&received, name).is_some(), has_led, "{name} after {calls} calls");
            }
            assert!(SHARED.split(' ').all(|name| header(&received, name).is_some()));
        }
        assert_eq!(fleet.calls.count(), calls);
        sleep(secs(6)).await;
    }
}

/// A build that does not know such a header stores it. Fails if a hit has them, or if such a record is a miss.
#[tokio::test(start_paused = true)]
async fn request_ids_in_a_stored_record_are_dropped() {
    let key = Key::builder("http request 4").part("test").part("http://a.test").part("/report").finish();
    let memory = Memory::new();
    let layer = trusting_vary(SingleflightLayer::new(memory.clone(), "test")).outgoing().ttl(secs(60));
    let app = app(&layer, &Calls::default(), |_, _| [("placeholder", "7"), ("x-total-count", "7")]);
    send(&app, get(URI)).await;

    let mut payload = memory.get(&key).await.unwrap().unwrap().payload.to_vec();
    let at = payload.windows(11).position(|name| name == b"placeholder").unwrap();
    payload[at..at + 11].copy_from_slice(b"x-b3-spanid");
    let lifetimes = Lifetimes { fresh: secs(60), stale: secs(0), keep: secs(60) };
    let record = Record { lifetimes, cost: secs(1), trace: None, tags: Tags::default(), payload: Bytes::from(payload) };
    memory.put(&key, record).await.unwrap();

    let hit = send(&app, get(URI)).await;
    let headers = ["placeholder", "x-b3-spanid", "x-total-count"].map(|name| support::header(&hit, name));
    assert_eq!((is_hit(&hit), headers), (true, [None, None, Some("7")]));
}
