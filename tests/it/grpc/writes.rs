//! Which calls are writes, the setting `writes`, and the `PurgeTags` of a call.

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use fakes::faulty_backend::{FaultyBackend, Operation};
use http::{Method, Request};
use http_body_util::BodyExt;
use support::log::Log;
use tokio::time::{sleep, timeout};
use tower::util::BoxCloneSyncService;
use tower_singleflight::{
    CacheTags, Group, GrpcSingleflightLayer, Invalidation, Mode, PurgeTags, SingleflightLayer,
    backend::{Backend, Memory},
};

use super::support::{App, METADATA, message, millis, ok, received, request, response, send, server, status};
use crate::http::support::{self as http_support, BodyEnd, Calls, get, is_hit, secs};

const GET: &str = "/shop.Prices/Get";
const LIST: &str = "/shop.Prices/List";
const SET: &str = "/shop.Prices/Set";

/// The replies that [`outdated_by`] watches, each with its host, method and record.
const REPLIES: [(&str, &str, &str); 4] =
    [("a.test", GET, "7"), ("b.test", GET, "7"), ("a.test", GET, "8"), ("a.test", LIST, "all")];

const NONE: [bool; 4] = [false; 4];
const ALL: [bool; 4] = [true; 4];
const TAGGED: [bool; 4] = [true, true, false, false];
const LISTS: [bool; 4] = [false, false, false, true];
const TAGGED_AND_LISTS: [bool; 4] = [true, true, false, true];

type Set = fn(GrpcSingleflightLayer) -> GrpcSingleflightLayer;

fn base(backend: impl Backend) -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(backend, "shop").ttl(secs(600))
}

fn layer(backend: impl Backend) -> GrpcSingleflightLayer {
    base(backend).methods([GET, LIST])
}

fn call(host: &str, method: &str, text: &str) -> Request<Body> {
    let mut call = request(&[], message(text));
    *call.uri_mut() = format!("http://{host}{method}").parse().unwrap();
    call
}

/// A read receives the number of its execution, tagged with its message. The message of a write says how it ends.
fn answer(body: &Bytes, execution: usize) -> Response {
    let tags = || PurgeTags::new(["7"]);
    match str::from_utf8(&body[5..]).unwrap() {
        "plain" => ok(""),
        "tags" => (tags(), ok("")).into_response(),
        "no tags" => (PurgeTags::default(), ok("")).into_response(),
        "refused" => status("7"),
        "refused with tags" => (tags(), status("7")).into_response(),
        "fails" => status("14"),
        "fails with tags" => (tags(), status("14")).into_response(),
        "fails after its tags" => (tags(), response(&METADATA, "", &[("grpc-status", "13")])).into_response(),
        record => (CacheTags::new([record]), ok(&execution.to_string())).into_response(),
    }
}

fn shop(layer: &GrpcSingleflightLayer) -> App {
    server(layer, &Calls::default(), |_, body, execution| answer(&body, execution))
}

async fn write(app: &App, method: &str, text: &str) {
    received(send(app, call("a.test", method, text)).await).await;
}

/// Returns which of the [`REPLIES`] are computed again after `change`. They are read concurrently, as soon as it has ended.
async fn outdated_by(reader: &App, change: impl Future) -> [bool; 4] {
    let read = async |number: usize| {
        let (host, method, record) = REPLIES[number];
        received(send(reader, call(host, method, record)).await).await.1
    };
    let read_all = async || <[Bytes; 4]>::from(tokio::join!(read(0), read(1), read(2), read(3)));

    let before = read_all().await;
    change.await;
    let after = read_all().await;
    [0, 1, 2, 3].map(|number| before[number] != after[number])
}

fn replicas(set: Set) -> [App; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| shop(&set(layer(memory))))
}

/// Returns a writer in this mode whose purges are slow, and a reader on another replica.
fn with_slow_purges(set: Set, mode: Mode) -> [App; 2] {
    let memory = Memory::new();
    let delay = |operation| if operation == Operation::Purge { millis(10) } else { Duration::ZERO };
    [mode, Mode::On].map(|mode| shop(&set(layer(FaultyBackend::slow(memory.replica(), delay))).mode(mode)))
}

fn listed(layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
    layer.writes([SET])
}

fn ruled(layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
    layer.rule(SET, [LIST])
}

fn both(layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
    ruled(listed(layer))
}

fn from_file(layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
    layer.settings(&serde_json::from_str(r#"{ "writes": ["/shop.Prices/Set"] }"#).unwrap())
}

/// Fails if the status overtakes the purge, if tags miss another host, or if tags or a rule do not narrow the write.
#[tokio::test(start_paused = true)]
async fn write_invalidates_before_its_status() {
    let cases: [(Set, _, _); 11] = [
        (listed, "plain", ALL),
        (from_file, "plain", ALL),
        (listed, "tags", TAGGED),
        (listed, "no tags", NONE),
        (listed, "refused with tags", TAGGED),
        (listed, "refused", NONE),
        (ruled, "tags", TAGGED_AND_LISTS),
        (both, "plain", LISTS),
        (both, "tags", TAGGED_AND_LISTS),
        (|layer| layer.rule(SET, []), "tags", TAGGED),
        (|layer| layer.writes(["/shop.Prices/Import"]), "plain", NONE),
    ];
    for (number, (set, text, expected)) in cases.into_iter().enumerate() {
        for mode in [Mode::On, Mode::Shadow, Mode::Off] {
            let [writer, reader] = with_slow_purges(set, mode);
            assert_eq!(outdated_by(&reader, write(&writer, SET, text)).await, expected, "{number} {mode:?}");
        }
    }
}

/// Fails if a client that leaves during the commit cancels the purge, or if a rule narrows it before the method has shown that it
/// returns no tags.
#[tokio::test(start_paused = true)]
async fn write_invalidates_after_its_client_has_left() {
    let cases: [(Set, _, _); 4] =
        [(listed, "plain", ALL), (ruled, "refused", ALL), (ruled, "plain", LISTS), (ruled, "tags", ALL)];
    for (set, earlier, expected) in cases {
        let [writer, reader] = replicas(set);
        write(&writer, SET, earlier).await;
        let leave = async {
            timeout(millis(500), write(&writer, SET, "tags")).await.unwrap_err();
            sleep(millis(1)).await;
        };
        assert_eq!(outdated_by(&reader, leave).await, expected);
    }
}

/// Fails if a probe, a browser or a shared method empties the cache, or if the default applies beside a rule, to a client or to a custom backend.
#[tokio::test(start_paused = true)]
async fn method_that_no_clone_shares_is_a_write_by_default() {
    let base = base(Memory::new());
    let reader = shop(&base.clone().methods([GET, LIST]));
    let orders = shop(&base.methods(["/shop.Orders/Find"]));
    for (method, expected) in [
        ("/shop.Orders/Place", ALL),
        ("/shop.Orders/Find", NONE),
        (GET, NONE),
        ("/grpc.health.v1.Health/Check", NONE),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", NONE),
    ] {
        assert_eq!(outdated_by(&reader, write(&orders, method, "plain")).await, expected, "{method}");
    }
    let scrape = http_support::request("GET", "http://a.test/metrics", &[], message("plain"));
    assert_eq!(outdated_by(&reader, send(&orders, scrape)).await, NONE);
    assert_eq!(outdated_by(&reader, write(&orders, SET, "tags")).await, TAGGED);

    let with_rule = layer(Memory::new()).rule("/shop.Prices/Import", []);
    for layer in [with_rule, layer(Memory::new()).outgoing(), layer(FaultyBackend::on(&Memory::new()))] {
        let app = shop(&layer);
        assert_eq!(outdated_by(&app, write(&app, SET, "plain")).await, NONE);
    }
}

/// Fails if a code such as `ALREADY_EXISTS` or `ABORTED` counts as a refusal, or if a stranger's refused call costs the cache.
#[tokio::test(start_paused = true)]
async fn only_seven_codes_are_refusals() {
    let mut refusals = Vec::new();
    for code in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15", "16"] {
        let layer = layer(Memory::new());
        let writer = server(&layer, &Calls::default(), move |_, _, _| status(code));
        if outdated_by(&shop(&layer), write(&writer, SET, "")).await != ALL {
            refusals.push(code);
        }
    }
    assert_eq!(refusals, ["3", "5", "7", "8", "11", "12", "16"]);
}

/// Fails if a failed write leaves replies fresh, leaves no stamp, or ignores its tags.
#[tokio::test(start_paused = true)]
async fn write_of_unknown_outcome_expires_its_replies() {
    let cases: [(Set, _, _); 4] = [
        (listed, "fails", ALL),
        (listed, "fails with tags", TAGGED),
        (listed, "fails after its tags", TAGGED),
        (both, "fails", ALL),
    ];
    for (set, text, expected) in cases {
        let [writer, reader] = replicas(set);
        assert_eq!(outdated_by(&reader, write(&writer, SET, text)).await, expected, "{text}");
        assert_eq!(outdated_by(&reader, sleep(secs(2))).await, expected, "{text}");
    }
}

/// Fails if a pattern turns a shared method into a write, also where the call passes a clone that does not list it.
#[tokio::test(start_paused = true)]
async fn shared_method_is_no_write_despite_a_pattern() {
    let base = base(Memory::new()).writes(["/shop.Prices/*"]);
    let caching = base.clone().methods([GET, LIST]);
    let reader = shop(&caching);
    let nested = BoxCloneSyncService::new(Router::new().fallback_service(reader.clone()).layer(base.clone()));

    for app in [&reader, &shop(&base), &nested] {
        let reads = async {
            write(app, GET, "9").await;
            received(send(app, signed_in(call("a.test", GET, "9"))).await).await;
        };
        assert_eq!(outdated_by(&reader, reads).await, NONE);
        assert_eq!(outdated_by(&reader, write(app, SET, "plain")).await, ALL);
    }
}

fn signed_in(mut call: Request<Body>) -> Request<Body> {
    call.headers_mut().insert("authorization", "Bearer ada".parse().unwrap());
    call
}

/// Fails if a write on the clone for one service misses the replies of another, wherever `writes` is set.
#[tokio::test(start_paused = true)]
async fn write_reaches_the_clones_of_other_services() {
    const ORDER: &str = "/shop.Orders/Place";

    let cases: [(Set, Set, _, _); 6] = [
        (|prices| prices, |orders| orders.writes([ORDER]), "plain", ALL),
        (|prices| prices.key(|key| key.part("v2")), |orders| orders.writes([ORDER]), "tags", TAGGED),
        (|prices| prices.writes([ORDER]), |orders| orders, "plain", ALL),
        (|prices| prices.writes([ORDER]), |orders| orders.rule(ORDER, [LIST]), "plain", LISTS),
        (|prices| prices.writes([ORDER]).rule(ORDER, [LIST]), |orders| orders, "plain", LISTS),
        // A rule on another clone narrows only the writes that pass that clone.
        (|prices| prices.rule(ORDER, [LIST]), |orders| orders.writes([ORDER]), "plain", ALL),
    ];
    for (number, (set_prices, set_orders, text, expected)) in cases.into_iter().enumerate() {
        let base = base(Memory::new());
        let prices = shop(&set_prices(base.clone().methods([GET, LIST])));
        let orders = shop(&set_orders(base.methods(["/shop.Orders/Find"])));
        assert_eq!(outdated_by(&prices, write(&orders, ORDER, text)).await, expected, "{number}");
    }
}

/// Fails if a write reaches beyond the gRPC layers with its name, or if an HTTP layer with that name reaches their replies.
#[tokio::test(start_paused = true)]
async fn write_spares_other_layers_and_groups() {
    let memory = Memory::new();
    let own = shop(&listed(layer(memory.clone())));
    let other = GrpcSingleflightLayer::new(memory.clone(), "other").methods([GET, LIST]).ttl(secs(600));
    let other = shop(&listed(other));
    let pages = SingleflightLayer::new(memory.clone(), "shop").ttl(secs(600));
    let pages = pages.invalidation(Invalidation::new().everything());
    let pages = Router::new().fallback(async || (CacheTags::new(["7"]), "page")).layer(pages);
    let values = Group::<u32>::new(memory, "shop").ttl(secs(600)).tags(|_| ["7"]);

    http_support::send(&pages, get("http://a.test/")).await;
    values.put("price", &1).await.unwrap();
    for text in ["plain", "tags"] {
        assert_eq!(outdated_by(&other, write(&own, SET, text)).await, NONE, "{text}");
        assert!(is_hit(&http_support::send(&pages, get("http://a.test/")).await), "{text}");
        assert!(values.get("price").await.unwrap().is_some(), "{text}");
    }

    let put = http_support::send(&pages, http_support::request("PUT", "http://a.test/", &[], ""));
    assert_eq!(outdated_by(&own, put).await, NONE);
}

/// Fails if a job cannot apply `writes`, or if its error names a setting that only HTTP has.
#[tokio::test(start_paused = true)]
async fn job_applies_writes_through_the_handle() {
    let error =
        ruled(layer(Memory::new())).handle().apply_rules(Method::POST, "/shop.Prices/Import").await.unwrap_err();
    assert!(error.to_string().contains("`writes`"), "{error}");

    let layer = listed(layer(Memory::new()));
    assert_eq!(outdated_by(&shop(&layer), layer.handle().apply_rules(Method::POST, SET)).await, ALL);
}

/// Fails if `PurgeTags` is ignored in silence on a read or an unknown method, or is reported on a write.
#[tokio::test(start_paused = true)]
async fn purge_tags_outside_a_write_are_named_once() {
    let log = Log::install();
    let app = shop(&layer(Memory::new()).ttl(Duration::ZERO).writes([SET]).rule("/shop.Prices/Clear", []));

    for (method, is_ignored) in
        [(GET, true), ("/shop.Prices/Import", true), (SET, false), ("/shop.Prices/Clear", false)]
    {
        for _ in 0..2 {
            write(&app, method, "tags").await;
        }
        let expected: &[&str] = &["WARN", "`PurgeTags`", method, "`writes`"];
        log.assert(Vec::from_iter(is_ignored.then_some(expected)).as_slice());
    }
}

/// Fails if a client that has received a message of an import can still read an older reply, or if the write never closes.
#[tokio::test(start_paused = true)]
async fn stream_is_open_from_its_first_message_to_its_end() {
    let memory = Memory::new();
    let reader = shop(&listed(layer(memory.replica())));
    let import = server(&listed(layer(memory)), &Calls::default(), |_, _, _| {
        ([("content-type", "application/grpc")], http_support::slow_body(&["row"], BodyEnd::Stall)).into_response()
    });
    let mut progress = send(&import, call("a.test", SET, "plain")).await;
    assert_eq!(outdated_by(&reader, async {}).await, NONE);

    progress.body_mut().frame().await.unwrap().unwrap();
    assert_eq!(outdated_by(&reader, async {}).await, ALL);
    drop(progress);
    sleep(secs(100)).await;
    assert_eq!(outdated_by(&reader, async {}).await, NONE);
}
