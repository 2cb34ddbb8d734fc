//! Attacks by clients over real sockets. Each file is one family of attacks, and measures the effect on other clients.

mod amplification;
mod connections;
mod errors;
mod exhaustion;
mod leader;
mod leak;
mod leak_origin;
mod plain_text;
mod poisoning;
mod purge;
mod service;
mod victims;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use tokio::task::JoinSet;
use tower_singleflight::SingleflightLayer;

use self::service::{Executions, Service, is_page};
use crate::support::{
    example::Example,
    fleet::answers,
    http2::{client, full},
};

/// Sends a `GET` from 20 clients, and returns the bodies.
async fn other_clients_succeed(example: &Example, uri: &'static str) -> Vec<Bytes> {
    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let mut client = client(example).await;
        clients.spawn(async move {
            let response = client.send_request(Request::get(uri).body(full("")).unwrap()).await.unwrap();
            assert_eq!(response.status(), StatusCode::OK);
            response.into_body().collect().await.unwrap().to_bytes()
        });
    }
    clients.join_all().await
}

/// Lets an attacker lead while 20 other clients wait. Fails if more than one of them reaches the service, or if one of them
/// does not receive its response.
async fn lead_as_attacker(layer: SingleflightLayer, attack: &'static str) {
    let service = Service::held(layer).await;
    let first = service.send("/hot", Some(attack)).await;
    let others = service.send_all("/hot", None, 20).await;
    service.release("/hot", 1);
    first.await.unwrap();
    // The attacker continues.
    let second = service.send("/hot", Some(attack)).await;
    service.open("/hot");
    let replies = answers(others.into_iter().chain([second])).await;
    assert!(replies.iter().all(|reply| is_page(reply) && *reply == replies[0]), "{attack}: {replies:?}");
    assert_eq!(service.executions("/hot"), Executions { honest: 1, broken: 1 }, "{attack}");
}
