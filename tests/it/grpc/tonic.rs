//! gRPC calls between tonic's clients and routes, without sockets.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep},
};
use tonic::{
    Code, Status, Streaming,
    codegen::tokio_stream::{self, Stream, StreamExt, wrappers::ReceiverStream},
    metadata::MetadataValue,
    service::{LayerExt, Routes},
};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{
    BypassReason, GrpcSingleflightLayer, Limits, Outcome,
    backend::Memory,
    middleware::{Grpc, RequestBody, Singleflight},
};

use crate::{
    grpc::tonic::generated::{
        HelloReply, HelloRequest, RepeatRequest,
        greeter_client::GreeterClient,
        greeter_server::{Greeter, GreeterServer},
    },
    http::support::{Calls, secs},
};

#[path = "../../../examples/tonic/greeter.rs"]
#[allow(clippy::allow_attributes_without_reason, unused_qualifications, reason = "generated")]
mod generated;

/// Greets after half a second, or with one message per second.
struct SlowGreeter(Calls);

fn hello(name: &str, execution: usize) -> HelloReply {
    HelloReply { message: format!("Hello, {name}!"), execution: execution as u64, ..HelloReply::default() }
}

type Replies = Pin<Box<dyn Stream<Item = Result<HelloReply, Status>> + Send>>;

#[tonic::async_trait]
impl Greeter for SlowGreeter {
    async fn say_hello(&self, request: tonic::Request<HelloRequest>) -> Result<tonic::Response<HelloReply>, Status> {
        let call = self.0.next();
        sleep(secs(1) / 2).await;
        match request.into_inner().name.as_str() {
            "" => {
                let mut status =
                    Status::with_details(Code::NotFound, "no name: \u{e4}%\n", Bytes::from_static(b"\0\xff"));
                status.metadata_mut().insert("x-call", call.into());
                Err(status)
            }
            name => {
                let mut response = tonic::Response::new(hello(name, call));
                response.metadata_mut().insert("x-call", call.into());
                response.metadata_mut().insert_bin("x-raw-bin", MetadataValue::from_bytes(b"\0\x01\xff"));
                Ok(response)
            }
        }
    }

    type RepeatStream = Replies;

    async fn repeat(&self, request: tonic::Request<RepeatRequest>) -> Result<tonic::Response<Replies>, Status> {
        let call = self.0.next();
        let RepeatRequest { name, times } = request.into_inner();
        let replies = tokio_stream::iter(0..times).then(move |time| {
            let reply = hello(&format!("{name} {time}"), call);
            async move {
                sleep(secs(u64::from(time > 0))).await;
                Ok(reply)
            }
        });
        Ok(tonic::Response::new(Box::pin(replies)))
    }

    async fn gather(
        &self,
        request: tonic::Request<Streaming<HelloRequest>>,
    ) -> Result<tonic::Response<HelloReply>, Status> {
        let call = self.0.next();
        let names = request.into_inner().map(|request| request.map(|request| request.name));
        let names: Vec<_> = names.collect::<Result<_, _>>().await?;
        Ok(tonic::Response::new(hello(&names.join(", "), call)))
    }

    type ChatStream = Replies;

    async fn chat(&self, request: tonic::Request<Streaming<HelloRequest>>) -> Result<tonic::Response<Replies>, Status> {
        let call = self.0.next();
        let replies = request.into_inner().map(move |request| Ok(hello(&request?.name, call)));
        Ok(tonic::Response::new(Box::pin(replies)))
    }
}

type Client = GreeterClient<Singleflight<Routes, Grpc>>;

/// Returns a client of a server that coalesces these methods. Its requests have no authority.
fn client(memory: &Memory, calls: &Calls, methods: &[&str]) -> Client {
    let layer = GrpcSingleflightLayer::new(memory.clone(), "test").methods(methods.iter().copied());
    GreeterClient::new(layer.layer(Routes::new(GreeterServer::new(SlowGreeter(calls.clone())))))
}

fn ada() -> HelloRequest {
    HelloRequest { name: "Ada".into() }
}

const UNARY: &[&str] = &["/greeter.Greeter/SayHello"];
const ALL: &[&str] = &["/greeter.Greeter/*"];

/// Fails if tonic cannot read a shared response with its metadata.
#[tokio::test(start_paused = true)]
async fn clients_of_two_servers_receive_one_reply() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let servers = [memory.replica(), memory].map(|memory| client(&memory, &calls, UNARY));
    let tasks: JoinSet<_> = servers.iter().cycle().take(50).map(|client| say_hello(client.clone(), ada())).collect();
    for response in tasks.join_all().await {
        let response = response.unwrap();
        assert_eq!(response.metadata().get("x-call").unwrap(), "1");
        assert_eq!(response.metadata().get_bin("x-raw-bin").unwrap().to_bytes().unwrap(), &b"\0\x01\xff"[..]);
        assert_eq!(response.into_inner(), hello("Ada", 1));
    }
    assert_eq!(calls.count(), 1);

    // An error status is not shared. Each client receives its own, with details and metadata.
    let tasks: JoinSet<_> =
        servers.iter().map(|client| say_hello(client.clone(), HelloRequest { name: String::new() })).collect();
    let mut executions = Vec::new();
    for response in tasks.join_all().await {
        let status = response.unwrap_err();
        assert_eq!(
            (status.code(), status.message(), status.details()),
            (Code::NotFound, "no name: \u{e4}%\n", &b"\0\xff"[..])
        );
        executions.push(status.metadata().get("x-call").unwrap().to_str().unwrap().to_owned());
    }
    executions.sort();
    assert_eq!(executions, ["2", "3"]);
}

async fn say_hello(mut client: Client, request: HelloRequest) -> Result<tonic::Response<HelloReply>, Status> {
    client.say_hello(request).await
}

/// Fails if the deadline of the leader ends the call of the follower.
#[tokio::test(start_paused = true)]
async fn leader_deadline_does_not_end_the_follower() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let within = |millis| {
        let mut client = client(&memory, &calls, UNARY);
        let mut request = tonic::Request::new(ada());
        request.set_timeout(Duration::from_millis(millis));
        tokio::spawn(async move { client.say_hello(request).await })
    };
    let start = Instant::now();
    let leader = within(50);
    tokio::task::yield_now().await;
    let follower = within(5000);
    assert_eq!(leader.await.unwrap().unwrap_err().code(), Code::DeadlineExceeded);
    assert_eq!(start.elapsed().as_millis(), 50);
    assert_eq!(follower.await.unwrap().unwrap().into_inner(), hello("Ada", 1));
    assert_eq!((start.elapsed().as_millis(), calls.count()), (500, 1));
}

/// Returns the messages of a response, each with the milliseconds until it arrived.
async fn arrivals(start: Instant, mut replies: Streaming<HelloReply>) -> Vec<(u128, String)> {
    let mut arrivals = Vec::new();
    while let Some(reply) = replies.message().await.unwrap() {
        arrivals.push((start.elapsed().as_millis(), reply.message));
    }
    assert!(replies.trailers().await.unwrap().is_some());
    arrivals
}

/// A stream that is listed as unary is delayed once, by at most 100 ms.
///
/// Fails if a stream is delayed for longer, until its next message, or until its end.
#[tokio::test(start_paused = true)]
async fn streams_arrive_as_without_the_layer() {
    for (methods, delay) in [(UNARY, 0), (ALL, 100)] {
        let calls = Calls::default();
        let mut client = client(&Memory::new(), &calls, methods);
        let start = Instant::now();
        let replies = client.repeat(RepeatRequest { name: "Ada".into(), times: 3 }).await.unwrap().into_inner();
        let expected = [(0, 0), (1000, 1), (2000, 2)].map(|(millis, time)| (millis, format!("Hello, Ada {time}!")));
        assert_eq!(arrivals(start, replies).await, expected);

        let names = || tokio_stream::iter(["Ada", "Bob", "Eve"]).map(|name| HelloRequest { name: name.into() });
        let start = Instant::now();
        let gathered = client.gather(names()).await.unwrap().into_inner();
        assert_eq!((start.elapsed().as_millis(), gathered), (0, hello("Ada, Bob, Eve", 2)));

        // Each name is sent after the previous greeting.
        let (send, names) = mpsc::channel(1);
        let start = Instant::now();
        send.send(ada()).await.unwrap();
        let mut replies = client.chat(ReceiverStream::new(names)).await.unwrap().into_inner();
        for name in ["Ada", "Bob", "Eve"] {
            let reply = replies.message().await.unwrap().unwrap();
            assert_eq!((start.elapsed().as_millis(), reply), (delay, hello(name, 3)), "{methods:?}");
            send.send(HelloRequest { name: if name == "Ada" { "Bob" } else { "Eve" }.into() }).await.unwrap();
        }
        drop((send, replies));
        assert_eq!(calls.count(), 3);
    }
}

/// Fails if a client that waits for the server's first message is delayed by more than 0.5 s.
#[tokio::test(start_paused = true)]
async fn server_can_send_first_in_a_chat() {
    for (methods, delay) in [(UNARY, 0), (ALL, 500)] {
        let mut client = client(&Memory::new(), &Calls::default(), methods);
        let start = Instant::now();
        let (send, names) = mpsc::channel(1);
        let mut replies = client.chat(ReceiverStream::new(names)).await.unwrap().into_inner();
        assert_eq!(start.elapsed().as_millis(), delay, "{methods:?}");
        send.send(ada()).await.unwrap();
        assert_eq!(replies.message().await.unwrap().unwrap(), hello("Ada", 1));
    }
}

/// A message that is counted until it is dropped.
struct CountedMessage(Arc<AtomicUsize>, Vec<u8>);

impl AsRef<[u8]> for CountedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

impl Drop for CountedMessage {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Fails if messages of a stream are kept, even if the method is listed as unary.
#[tokio::test(start_paused = true)]
async fn endless_stream_is_not_buffered() {
    for (methods, outcome) in [(UNARY, Outcome::Bypassed(BypassReason::Method)), (ALL, Outcome::Led)] {
        let live = Arc::new(AtomicUsize::default());
        let counted = Arc::clone(&live);
        let inner = service_fn(move |_: Request<RequestBody<tonic::body::Body>>| {
            let live = Arc::clone(&counted);
            let messages = tokio_stream::iter(0..u64::MAX).map(move |_| {
                live.fetch_add(1, Ordering::Relaxed);
                let message = CountedMessage(Arc::clone(&live), [&[0, 0, 0, 4, 0][..], &[7; 1024]].concat());
                Ok::<_, Status>(http_body::Frame::data(Bytes::from_owner(message)))
            });
            let response = Response::builder().header("content-type", "application/grpc");
            async { Ok::<_, Status>(response.body(StreamBody::new(messages)).unwrap()) }
        });
        let layer = GrpcSingleflightLayer::new(Memory::new(), "test").methods(methods.iter().copied());
        let request = Request::post("http://a.test/greeter.Greeter/Repeat").header("content-type", "application/grpc");
        let body = tonic::body::Body::new(http_body_util::Full::new(Bytes::from_static(&[0; 5])));
        let mut response = layer.layer(inner).oneshot(request.body(body).unwrap()).await.unwrap();
        assert_eq!(response.extensions().get(), Some(&outcome));
        for _ in 0..10_000 {
            drop(response.body_mut().frame().await.unwrap().unwrap());
            let live = live.load(Ordering::Relaxed);
            assert!(live <= 2, "{live} messages are kept");
        }
    }
}

/// The layer can be added to one service of a server.
#[tokio::test(start_paused = true)]
async fn layer_on_one_service_coalesces_its_calls() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let replica = |memory: Memory| {
        let layer = GrpcSingleflightLayer::new(memory, "test").methods(UNARY.iter().copied());
        GreeterClient::new(Routes::new(layer.named_layer(GreeterServer::new(SlowGreeter(calls.clone())))))
    };
    let tasks: JoinSet<_> = [memory.replica(), memory]
        .map(replica)
        .into_iter()
        .map(|mut client| async move { client.say_hello(ada()).await.unwrap().into_inner() })
        .collect();
    assert_eq!(tasks.join_all().await, [hello("Ada", 1), hello("Ada", 1)]);
    assert_eq!(calls.count(), 1);
}

/// Fails if tonic cannot read a shared stream, or a reply above `max_body`, that has come from another server.
#[tokio::test(start_paused = true)]
async fn clients_of_two_servers_share_a_stream_and_a_large_reply() {
    let (memory, calls) = (Memory::new(), Calls::default());
    let servers = [memory.replica(), memory].map(|memory| {
        let layer =
            GrpcSingleflightLayer::new(memory, "test").methods(UNARY.iter().copied()).limits(Limits::new().max_body(8));
        let layer = layer.share_streams(["/greeter.Greeter/Repeat"]);
        GreeterClient::new(layer.layer(Routes::new(GreeterServer::new(SlowGreeter(calls.clone())))))
    });
    let clients = || servers.iter().cycle().take(10).cloned();

    let repeat = async |mut client: Client| {
        let replies = client.repeat(RepeatRequest { name: "Ada".into(), times: 3 }).await.unwrap().into_inner();
        replies.collect::<Result<Vec<_>, _>>().await.unwrap()
    };
    let streams = clients().map(repeat).collect::<JoinSet<_>>().join_all().await;
    assert_eq!(streams, vec![["Ada 0", "Ada 1", "Ada 2"].map(|name| hello(name, 1)); 10]);

    for reply in clients().map(|client| say_hello(client, ada())).collect::<JoinSet<_>>().join_all().await {
        assert_eq!(reply.unwrap().into_inner(), hello("Ada", 2));
    }
    assert_eq!(calls.count(), 2);
}

/// Fails if a write counts as refused although its handler has run, or as applied although its status shows a refusal.
#[tokio::test(start_paused = true)]
async fn write_has_an_unknown_outcome_after_a_timeout_or_an_oversized_reply() {
    let calls = Calls::default();
    let greeter = || GreeterServer::new(SlowGreeter(calls.clone()));
    // This is how tonic's server answers the errors of its own middleware.
    let failing = |error: fn() -> tower::BoxError| {
        let answer = async move || Status::from_error(error()).into_http::<axum::body::Body>();
        Routes::from(axum::Router::new().fallback(answer))
    };

    // The upstream completes the write, but the gateway's client refuses the reply.
    let upstream = GreeterClient::new(Routes::new(greeter())).max_decoding_message_size(1);
    let gateway = async move || upstream.clone().say_hello(ada()).await.unwrap_err().into_http::<axum::body::Body>();

    let mut outcomes = Vec::new();
    for writes in [
        failing(|| tonic::TimeoutExpired(()).into()),
        Routes::new(greeter().max_encoding_message_size(1)),
        Routes::from(axum::Router::new().fallback(gateway)),
        // An oversized request has the same status as that reply.
        Routes::new(greeter().max_decoding_message_size(1)),
        failing(|| Status::out_of_range("the amount is too large").into()),
        failing(|| tower::load_shed::error::Overloaded::new().into()),
    ] {
        let layer = GrpcSingleflightLayer::new(Memory::new(), "test").ttl(secs(600));
        let layer = layer.methods([UNARY[0]]).rule("/greeter.Greeter/Gather", [UNARY[0]]);
        let mut reader = GreeterClient::new(layer.layer(Routes::new(greeter())));
        let before = reader.say_hello(ada()).await.unwrap().into_inner();

        let status = GreeterClient::new(layer.layer(writes)).gather(tokio_stream::iter([ada()])).await.unwrap_err();
        sleep(secs(2)).await;
        outcomes.push((status.code(), reader.say_hello(ada()).await.unwrap().into_inner() != before));
    }
    assert_eq!(
        outcomes,
        [
            (Code::Cancelled, true),
            (Code::OutOfRange, true),
            (Code::OutOfRange, true),
            (Code::OutOfRange, true),
            (Code::OutOfRange, false),
            (Code::ResourceExhausted, false)
        ]
    );
}
