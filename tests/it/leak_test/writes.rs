//! The same test, on a shop whose writes miss an invalidation.

use std::{convert::Infallible, future::ready};

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::{get, put},
};
use tower_singleflight::{Group, Handle, Identity, Invalidation, SingleflightLayer, backend::Memory};

use super::{
    findings,
    recipe::{Step, Visitor, assert_same_answers},
};
use crate::http::support::{Calls, secs};

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Leak,
    /// The page leaks only once the price has changed.
    LateLeak,
    RuleLacksTarget,
    JobDoesNotPurge,
    WriteSkipsGroup,
    WriteIsRefused,
}

/// Each write raises the `price` by one. The list shows it through a group.
fn shop(layer: SingleflightLayer, memory: Memory, price: &Calls, faults: &'static [Fault]) -> (Router, Handle) {
    let has = |fault| faults.contains(&fault);
    let targets = if has(Fault::RuleLacksTarget) { vec!["/stock"] } else { vec!["/list", "/offer", "/stock"] };
    let layer = layer.invalidation(Invalidation::new().route("PUT /price", targets));
    let prices = Group::<usize>::new(memory, "prices").ttl(secs(60)).tags(|_| ["prices"]);

    let [listed, offered, shown, written] = [(); 4].map(|()| price.clone());
    let group = prices.clone();
    let list =
        async move || group.run_borrowed((), || ready(Ok::<_, Infallible>(listed.count()))).await.unwrap().to_string();
    let greet = async move |headers: HeaderMap| {
        let is_personal = has(Fault::Leak) || has(Fault::LateLeak) && shown.count() > 0;
        format!("{:?}", headers.get("cookie").filter(|_| is_personal))
    };
    let save = async move |headers: HeaderMap| {
        if !headers.contains_key("cookie") || has(Fault::WriteIsRefused) {
            return StatusCode::FORBIDDEN;
        }
        let keys = (!has(Fault::WriteSkipsGroup)).then_some(());
        prices.write_many(keys, async { Ok::<_, Infallible>(written.next()) }).await.unwrap();
        StatusCode::OK
    };

    let routes = Router::new()
        .route("/list", get(list))
        .route("/offer", get(async move || offered.count().to_string()))
        .route("/stock", get(greet))
        .route("/price", put(save));
    (routes.layer(layer.clone().identity(Identity::new().ignore_header("cookie"))), layer.handle())
}

async fn check(faults: &'static [Fault]) {
    let price = Calls::default();
    let import = async |cache: Handle| {
        price.next();
        if !faults.contains(&Fault::JobDoesNotPurge) {
            cache.purge_all().await.unwrap();
        }
    };
    let visitors: [Visitor<'_>; 2] = [&|guest| guest, &|ann| ann.header("cookie", "session=ann")];
    let steps = [
        Step::Read("/list"),
        Step::Read("/offer"),
        Step::Write(1, &|request| request.method("PUT").uri("/price").body(().into())),
        Step::Job("import", &|cache| Box::pin(import(cache))),
        Step::Read("/stock"),
    ];
    assert_same_answers(|layer, memory| shop(layer, memory, &price, faults), secs(60), &visitors, &steps).await;
    assert_eq!(price.count(), 2, "each write runs once");
}

/// Fails unless the report has a line for each of `expected`, which starts with it, and no other.
async fn assert_reports(faults: &'static [Fault], expected: &[&str]) {
    let lines = findings(check(faults)).await;
    let is_expected = lines[1..].iter().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(is_expected && lines.len() == 1 + expected.len(), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn correct_shop_passes() {
    check(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn rule_that_lacks_a_target_is_found() {
    let pages = ["/list for visitor 0, after step 2, PUT /price", "/offer for visitor 0, after step 2, PUT /price"];
    assert_reports(&[Fault::RuleLacksTarget], &pages).await;
}

/// Fails if the router without the layer has a warm group, whose value would be just as old.
#[tokio::test(start_paused = true)]
async fn write_that_skips_a_group_is_found() {
    assert_reports(&[Fault::WriteSkipsGroup], &["/list for visitor 0, after step 2, PUT /price"]).await;
}

/// Fails if the first finding hides the others, or if a leak is blamed on each write.
#[tokio::test(start_paused = true)]
async fn leak_and_job_that_does_not_purge_are_found() {
    let pages = [
        "/stock for visitor 1, with 0 first and a cold cache",
        "/list for visitor 0, after step 3, the job \"import\"",
        "/offer for visitor 0, after step 3, the job \"import\"",
    ];
    assert_reports(&[Fault::Leak, Fault::JobDoesNotPurge], &pages).await;
}

#[tokio::test(start_paused = true)]
async fn leak_that_a_write_causes_is_found() {
    let pages = ["/stock for visitor 1, before step 3", "/stock for visitor 1, after step 2, PUT /price"];
    assert_reports(&[Fault::LateLeak], &pages).await;
}

/// A write that changes nothing would let any rule pass.
#[tokio::test(start_paused = true)]
async fn refused_write_is_an_error() {
    let lines = findings(check(&[Fault::WriteIsRefused])).await;
    assert!(lines[0].starts_with("step 2, PUT /price, has failed: 403"), "{lines:#?}");
}
