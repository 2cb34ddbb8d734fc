//! A `HashMap` writes the members of a JSON object in random order, which neither `verify` nor shadow mode may report.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    extract::Request,
    routing::get,
};
use http_body_util::Channel;
use serde_json::value::RawValue;
use support::{LONG, MS, log::Log};
use tokio::time::sleep;
use tower::ServiceExt;
use tower_singleflight::{Group, Mode, SingleflightLayer};

use crate::rig::{Endpoint, Server};

/// Returns pairs of documents, and whether their difference is a finding.
fn cases() -> Vec<([String; 2], bool)> {
    let of_length = |length: usize| {
        let text = "x".repeat(length - r#"{"a":"","b":2}"#.len());
        [format!(r#"{{"a":"{text}","b":2}}"#), format!(r#"{{"b":2,"a":"{text}"}}"#)]
    };
    let small = [
        ([r#"[{"a":1,"b":{"c":[],"d":"\",}\\"}}]"#, r#"[{"b":{"d":"\",}\\","c":[]},"a":1}]"#], false),
        ([" {\n \"a\": 1,\n \"b\": {}\n}\n", " {\n \"b\": {},\n \"a\": 1\n}\n"], false),
        ([r#"{"a":1,"b":2}"#, r#"{"b":1,"a":2}"#], true),
        ([r#"{"a":[1,2]}"#, r#"{"a":[2,1]}"#], true),
        ([r#"{"a":[1],"b":[2]}"#, r#"{"a":[2],"b":[1]}"#], true),
        ([r#"{"a":"\",1,2,"}"#, r#"{"a":"\",2,1,"}"#], true),
        (["[[]]", "[{}]"], true),
        (["[12345678901234567890123]", "[12345678901234567890124]"], true),
    ];
    let small = small.into_iter().map(|(pair, is_finding)| (pair.map(String::from), is_finding));
    small.chain([(of_length(65_536), false), (of_length(65_537), true)]).collect()
}

fn has_warning(log: &Log) -> bool {
    log.take().iter().any(|line| line.contains("WARN"))
}

/// Fails if the order counts, also through an `ETag` or the frames of the body, or if another difference is lost with it.
#[tokio::test(start_paused = true)]
async fn layer_ignores_only_the_order_of_members() {
    let log = Log::install();
    for mode in [Mode::On, Mode::Shadow] {
        for (case, (documents, is_finding)) in cases().into_iter().enumerate() {
            let server = Server::start();
            let calls = Arc::new(AtomicUsize::new(0));
            let page = get(async move || {
                let version = calls.fetch_add(1, Relaxed).min(1);
                let text = Bytes::from(documents[version].clone());
                let (mut sender, frames) = Channel::<Bytes, Infallible>::new(3);
                for frame in [text.slice(..1), text.slice(1..3), text.slice(3..)] {
                    sender.send_data(frame).await.unwrap();
                }
                let body = if version == 0 { Body::from(text) } else { Body::new(frames) };
                ([("content-type", "application/json".into()), ("etag", format!("\"{version}\""))], body)
            });

            for _ in 0..2 {
                let layer = SingleflightLayer::new(server.connect().await, "shop").ttl(LONG).verify(1.0).mode(mode);
                let app = Router::new().route("/", page.clone()).layer(layer);
                let response = app.clone().oneshot(Request::new(Body::empty())).await.unwrap();
                to_bytes(response.into_body(), usize::MAX).await.unwrap();
                sleep(6000 * MS).await;
            }
            assert_eq!(has_warning(&log), is_finding, "{mode:?}, case {case}");
        }
    }
}

/// Fails if a value with a `HashMap` is a mismatch, or if another difference is not.
#[tokio::test(start_paused = true)]
async fn group_ignores_only_the_order_of_members() {
    let log = Log::install();
    for (case, (documents, is_finding)) in cases().into_iter().enumerate() {
        let server = Server::start();
        for document in documents {
            let group = Group::<Box<RawValue>>::new(server.connect().await, "prices").ttl(LONG).mode(Mode::Shadow);
            group.run(7, || async { RawValue::from_string(document) }).await.unwrap();
            sleep(200 * MS).await;
        }
        assert_eq!(has_warning(&log), is_finding, "case {case}");
    }
}
