//! Two servers, and the executions for calls to both.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::{task::JoinSet, time::Instant};
use tonic::{
    Code, Request,
    transport::{Endpoint, Server, server::TcpIncoming},
};
use tower::BoxError;
use tower_singleflight::GrpcSingleflightLayer;

use crate::{
    greeter::{HelloRequest, RepeatRequest, greeter_client::GreeterClient, greeter_server::GreeterServer},
    service::SlowGreeter,
};

pub async fn run(layers: [GrpcSingleflightLayer; 2], work: Duration) -> Result<(), BoxError> {
    let greeter = SlowGreeter::new(work);
    let mut clients = Vec::new();
    for layer in layers {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
        let endpoint = Endpoint::try_from(format!("http://{}", incoming.local_addr()?))?;
        let server = Server::builder().layer(layer).add_service(GreeterServer::new(greeter.clone()));
        tokio::spawn(server.serve_with_incoming(incoming));
        clients.push(GreeterClient::new(endpoint.connect().await?));
    }
    let [one, two] = &mut clients[..] else { unreachable!("there are two servers") };
    // Returns the number of executions since the last time.
    let executions = || greeter.executions.swap(0, Ordering::Relaxed);
    let hello = |name: &str| Request::new(HelloRequest { name: name.to_owned() });

    let start = Instant::now();
    let mut calls = JoinSet::new();
    for _ in 0..25 {
        for mut client in [one.clone(), two.clone()] {
            let request = hello("Ada");
            calls.spawn(async move { client.say_hello(request).await });
        }
    }
    while let Some(reply) = calls.join_next().await {
        reply??;
    }
    println!("50 calls to two servers: {} execution(s), {} ms", executions(), start.elapsed().as_millis());

    let mut request = hello("Grace");
    request.set_timeout(work / 2);
    let mut same_server = one.clone();
    let (leader, follower) = tokio::join!(biased; one.say_hello(request), same_server.say_hello(hello("Grace")));
    let leader = leader.map_or_else(|status| status.code(), |_| Code::Ok);
    let follower = follower?.into_inner().message;
    println!("a leader with a short deadline, and a follower: {} execution(s), {leader:?}, {follower:?}", executions());

    for client in [one, two] {
        let request = RepeatRequest { name: "Ada".to_owned(), times: 2 };
        let mut replies = client.repeat(request).await?.into_inner();
        while replies.message().await?.is_some() {}
    }
    println!("2 streams: {} execution(s)", executions());
    Ok(())
}
