//! Warnings about the methods in rules, `writes` and `message_key`.

use support::log::Log;
use tower_singleflight::{GrpcSingleflightLayer, Mode, backend::Memory};

use super::support::{ok, received, say_hello, send, server};
use crate::http::support::{Calls, secs};

const GET: &str = "/shop.Prices/GetPrice";
const SET: &str = "/shop.Prices/SetPrice";
const HEALTH: &str = "/grpc.health.v1.Health/Check";

fn layer() -> GrpcSingleflightLayer {
    GrpcSingleflightLayer::new(Memory::new(), "shop").methods(["/shop.Prices/Get*"]).ttl(secs(600))
}

async fn call(layer: &GrpcSingleflightLayer, paths: &[&str]) {
    let server = server(layer, &Calls::default(), |_, _, _| ok("done"));
    for path in paths {
        let mut call = say_hello("tea");
        *call.uri_mut() = path.parse().unwrap();
        received(send(&server, call).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn misspelt_method_is_named_once_in_any_setting() {
    let log = Log::install();
    for write in [
        "/shop.Prices/set_price",
        "/shop.Prices/setPrice",
        "/shop.Prices/set_*",
        "/shop.Prices/SetPirce",
        "/shop.Prices/SetPrce*",
        "/shop.Prices/SetPrize",
        "/shop.Prices/SetPrices",
        "/shop.Prices/SetPrice ",
        "/shop.prices/SetPrice",
        "/shop.Price/SetPrice",
        "/shop.Pirces/*",
        "/shop.PricesServer/SetPrice",
        "/Prices/SetPrice",
        "/shpo.Prices/SetPrice",
        "/shop.v1.Prices/Set*",
    ] {
        let read = &*write.replace("Set", "Get").replace("set", "get");
        for (layer, expected) in [
            (layer().rule(write, [GET]), ["WARN", "a rule", write, SET]),
            (layer().writes([write]), ["WARN", "`writes`", write, SET]),
            (layer().rule(SET, [read]), ["WARN", "a rule", read, GET]),
            (layer().message_key(read, |_, _| Some("")), ["WARN", "`message_key`", read, GET]),
        ] {
            call(&layer, &[GET, SET, GET, SET]).await;
            log.assert(&[&expected]);
        }
    }
}

/// Fails if other traffic, a correct second rule, a settings file or shadow mode hides a mistake.
#[tokio::test(start_paused = true)]
async fn misspelt_rule_is_named_beside_a_correct_one() {
    let log = Log::install();
    let file = r#"{ "invalidation": { "rules": ["/shop.Prices/set_price=/shop.Prices/GetPirce"] } }"#;
    for mode in [Mode::On, Mode::Shadow] {
        let layer = layer().rule(SET, [GET]).settings(&serde_json::from_str(file).unwrap()).mode(mode);
        call(&layer, &[&[GET][..], &[HEALTH; 300], &[SET]].concat()).await;
        let lines = log.take().concat();
        assert!(lines.contains("set_price") && lines.contains("GetPirce"), "{mode:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rule_that_contradicts_methods_is_named() {
    let log = Log::install();
    call(&layer().rule(SET, ["/shop.Prices/FetchPrice"]), &[GET, SET]).await;
    log.assert(&[&["WARN", "FetchPrice", "does not list it"]]);

    call(&layer().methods(["/shop.Prices/*"]).rule(SET, [GET]), &[GET, SET]).await;
    log.assert(&[&["WARN", SET, "listed as a read"]]);

    call(&layer().methods(["/shop.Prices/*"]).writes([SET]), &[GET, SET]).await;
    log.assert(&[&["WARN", SET, "`writes`", "listed as a read"]]);
}

/// Fails if a rare write, a similar method with its own rule, or a target of another layer or process is reported.
#[tokio::test(start_paused = true)]
async fn correct_rules_leave_the_log_quiet() {
    let log = Log::install();
    let memory = Memory::new();
    let new = || GrpcSingleflightLayer::new(memory.clone(), "shop");
    let _lists = new().methods(["/shop.Prices/List"]);
    let layer = new()
        .methods(["/shop.Prices/Get*"])
        .rule(SET, [GET, "/shop.Prices/List", "/shop.Cart/Total"])
        .rule("/shop.Prices/SetPrices", ["/shop.Prices/GetPrices"])
        .rule("/shop.v2.Prices/SetPrice", [])
        .rule("/shop.Stock/Set*", ["/shop.Prices/*"])
        .writes(["/shop.v3.Prices/SetPrice"]);

    call(&layer, &["/shop.Prices/GetPrices", "/shop.Prices/SetPrices", "/shop.v2.Prices/SetPrice", GET]).await;
    call(&layer, &["/shop.Stock/GetStock", "/shop.Stock/SendReport", "/shop.Offers/SetPrice"]).await;
    call(&layer, &[HEALTH; 300]).await;
    log.assert(&[]);
}
