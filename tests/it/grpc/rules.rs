//! Rules between methods.

use std::time::Duration;

use axum::body::Body;
use fakes::faulty_backend::{FaultyBackend, Operation};
use http::Request;
use tokio::time::sleep;
use tower_singleflight::{GrpcSingleflightLayer, Mode, backend::Memory};

use super::support::{message, ok, received, request, send, server, status};
use crate::http::support::{Calls, secs};

fn call(method: &str, text: &str) -> Request<Body> {
    let mut call = request(&[], message(text));
    *call.uri_mut() = format!("/shop.Prices/{method}").parse().unwrap();
    call
}

/// Fails if the status of a write overtakes its purge, if a write needs its client, or if a call without a rule purges.
#[tokio::test(start_paused = true)]
async fn write_outdates_its_targets_before_its_status() {
    let settings =
        serde_json::from_str(r#"{ "invalidation": { "rules": ["/shop.Prices/Clear=/shop.Prices/List"] } }"#).unwrap();
    for (write, text, mode, waits, expected) in [
        ("Set", "x", Mode::On, true, [true, false]),
        ("Set", "x", Mode::Off, true, [true, false]),
        ("Set", "x", Mode::On, false, [true, false]),
        ("Set", "refused", Mode::On, true, [false, false]),
        ("Clear", "x", Mode::On, true, [false, true]),
        ("Other", "x", Mode::On, true, [false, false]),
    ] {
        let memory = Memory::new();
        let calls = Calls::default();
        let [writer, reader] = [mode, Mode::On].map(|mode| {
            let delay =
                |operation| if operation == Operation::Purge { Duration::from_millis(10) } else { Duration::ZERO };
            let layer = GrpcSingleflightLayer::new(FaultyBackend::slow(memory.replica(), delay), "shop")
                .methods(["/shop.Prices/Get*", "/shop.Prices/List"])
                .rule("/shop.Prices/Set", ["/shop.Prices/Get*"])
                .settings(&settings)
                .ttl(secs(600))
                .mode(mode);
            server(
                &layer,
                &calls,
                |_, body, call| if body == message("refused") { status("7") } else { ok(&call.to_string()) },
            )
        });
        let read = async |method| received(send(&reader, call(method, "7")).await).await.1;
        let before = [read("GetPrice").await, read("List").await];

        let response = send(&writer, call(write, text)).await;
        if waits {
            received(response).await;
        } else {
            drop(response);
            sleep(Duration::from_millis(20)).await;
        }

        let outdated = [read("GetPrice").await != before[0], read("List").await != before[1]];
        assert_eq!(outdated, expected, "{write} {text} {mode:?} {waits}");
    }
}

/// Fails if a call that fails on the server leaves its targets or expires them only once, or if a window ignores a rule between methods.
#[tokio::test(start_paused = true)]
async fn failed_call_expires_its_targets_and_settle_repeats_them() {
    for (code, settle, expected) in
        [("14", 0, [true, true]), ("7", 0, [false, false]), ("0", 0, [true, false]), ("0", 10, [true, true])]
    {
        let layer = GrpcSingleflightLayer::new(Memory::new(), "shop")
            .methods(["/shop.Prices/Get*"])
            .rule("/shop.Prices/Set", ["/shop.Prices/Get*"])
            .ttl(secs(600))
            .settle(secs(settle));
        let answer =
            move |_, body, call: usize| if body == message("x") { status(code) } else { ok(&call.to_string()) };
        let server = server(&layer, &Calls::default(), answer);
        let read = async || received(send(&server, call("GetPrice", "7")).await).await.1;
        let first = read().await;

        received(send(&server, call("Set", "x")).await).await;
        let second = read().await;
        sleep(secs(2)).await;
        assert_eq!([second != first, read().await != second], expected, "{code} {settle}");
    }
}

/// Fails if a soft purge removes the reply, or leaves it fresh.
#[tokio::test(start_paused = true)]
async fn soft_purge_serves_the_stale_reply_from_code_or_file() {
    let layer = || {
        GrpcSingleflightLayer::new(Memory::new(), "shop")
            .methods(["/shop.Prices/Get"])
            .rule("/shop.Prices/Set", ["/shop.Prices/Get"])
            .ttl(secs(600))
            .stale_while_revalidate(secs(600))
    };
    let file = |is_on| serde_json::from_str(&format!(r#"{{ "invalidation": {{ "expiring": {is_on} }} }}"#)).unwrap();

    for (name, layer, is_soft) in [
        ("expiring", layer().expiring(), true),
        ("the field", layer().settings(&file(true)), true),
        ("turned off again", layer().expiring().settings(&file(false)), false),
    ] {
        let server = server(&layer, &Calls::default(), |_, _, call| ok(&call.to_string()));
        let read = async || received(send(&server, call("Get", "7")).await).await.1;
        let first = read().await;

        received(send(&server, call("Set", "x")).await).await;
        assert_eq!(read().await == first, is_soft, "{name}");
        sleep(secs(2)).await;
        assert_ne!(read().await, first, "{name}");
    }
}
