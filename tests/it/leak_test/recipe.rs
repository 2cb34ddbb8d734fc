use std::{cell::RefCell, collections::BTreeMap, pin::Pin, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{self, request::Builder},
};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{Mode, SingleflightLayer, backend::Memory};

pub type Visitor<'a> = &'a dyn Fn(Builder) -> Builder;

pub enum Step<'a, State> {
    /// A page that all visitors read before and after each write.
    Read(&'a str),
    /// A request of the visitor with this index. It must succeed.
    Write(usize, &'a dyn Fn(Builder) -> http::Result<Request>),
    /// A named write that passes no layer. It receives what `app` returns beside the router.
    Job(&'a str, &'a dyn Fn(State) -> Pin<Box<dyn Future<Output = ()> + 'a>>),
}

/// Caching or buffering a response can change these.
const IGNORED_HEADERS: [&str; 6] = ["age", "cache-status", "content-length", "date", "transfer-encoding", "vary"];

/// Fails with a line for each page that the cache changes. `app` must create its groups on the `Memory`.
pub async fn assert_same_answers<State>(
    app: impl Fn(SingleflightLayer, Memory) -> (Router, State),
    ttl: Duration,
    visitors: &[Visitor<'_>],
    steps: &[Step<'_, State>],
) {
    let cold = |set: fn(SingleflightLayer) -> SingleflightLayer| {
        let memory = Memory::new();
        app(set(SingleflightLayer::new(memory.clone(), "test").ttl(ttl).stale_while_revalidate(ttl * 10)), memory)
    };
    let uris = || steps.iter().filter_map(|step| if let Step::Read(uri) = step { Some(*uri) } else { None });
    let turns = |first| (first..visitors.len()).chain(0..first);
    let request = |visitor: usize, uri: &str| visitors[visitor](Builder::new().uri(uri)).body(Body::empty()).unwrap();

    // The first difference of each page after each write. A page that leaks has no write, and is reported only once.
    let report = RefCell::new(BTreeMap::new());
    let check = async |actual: String, visitor, uri, write: Option<usize>, occasion: &str| {
        // A new router has empty groups too.
        let expected = answer(cold(|layer| layer.mode(Mode::Off)).0, request(visitor, uri)).await;
        if actual != expected && !report.borrow().contains_key(&(None, uri)) {
            let line = format!("{uri} for visitor {visitor}, {occasion}: {actual} instead of {expected}\n");
            report.borrow_mut().entry((write, uri)).or_insert(line);
        }
    };
    let read_all = async |cached: &Router, first, write, occasion: &str| {
        for (visitor, uri) in turns(first).flat_map(|visitor| uris().map(move |uri| (visitor, uri))) {
            check(answer(cached.clone(), request(visitor, uri)).await, visitor, uri, write, occasion).await;
        }
    };

    let find_leaks = async || {
        for first in 0..visitors.len() {
            let (cached, _state) = cold(|layer| layer);
            for (round, pause) in [("cold", Duration::ZERO), ("stale", ttl), ("refreshed", ttl / 2)] {
                sleep(pause).await;
                read_all(&cached, first, None, &format!("with {first} first and a {round} cache")).await;
            }

            // Responses that are never cached are still shared while their handler runs, so delay each handler.
            let (slow, _state) = cold(|layer| {
                layer.scope(async |call| {
                    sleep(Duration::from_millis(50)).await;
                    call.await;
                })
            });
            let occasion = format!("with {first} first and concurrent requests");
            for uri in uris() {
                let start = |visitor| (visitor, tokio::spawn(answer(slow.clone(), request(visitor, uri))));
                for (visitor, actual) in turns(first).map(start).collect::<Vec<_>>() {
                    check(actual.await.unwrap(), visitor, uri, None, &occasion).await;
                }
            }
        }
    };

    find_leaks().await;
    let mut writes = steps.iter().enumerate().filter(|(_, step)| !matches!(step, Step::Read(_))).peekable();
    while let Some((index, step)) = writes.next() {
        let (cached, state) = cold(|layer| layer);
        read_all(&cached, 0, None, &format!("before step {index}")).await;
        let name = match step {
            Step::Read(_) => unreachable!(),
            Step::Write(visitor, build) => {
                let request = build(visitors[*visitor](Builder::new())).unwrap();
                let name = format!("{} {}", request.method(), request.uri());
                let response = answer(cached.clone(), request).await;
                assert!(response.starts_with(['2', '3']), "step {index}, {name}, has failed: {response}");
                name
            }
            Step::Job(name, job) => {
                job(state).await;
                format!("the job {name:?}")
            }
        };
        read_all(&cached, 0, Some(index), &format!("after step {index}, {name}")).await;
        if writes.peek().is_none() {
            find_leaks().await;
        }
    }

    let report: String = report.take().into_values().collect();
    assert!(report.is_empty(), "the cache changes these pages:\n{report}");
}

async fn answer(app: Router, mut request: Request) -> String {
    // The bytes of a compressed body depend on the chunks in which it arrives.
    request.headers_mut().remove("accept-encoding");
    let (head, body) = app.oneshot(request).await.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    let compared = head.headers.iter().filter(|(name, _)| !IGNORED_HEADERS.contains(&name.as_str()));
    let mut headers: Vec<_> = compared.map(|(name, value)| format!("{name}: {value:?}")).collect();
    headers.sort();
    format!("{} {headers:?} {body:?}", head.status)
}
