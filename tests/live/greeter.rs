//! The example `tonic`, and the example `client`.

use std::{
    fmt::Debug,
    process::Stdio,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::{net::TcpStream, process::Command, task::JoinSet, time::timeout};
use tonic::transport::{Channel, Endpoint};

use self::generated::{HelloReply, HelloRequest, greeter_client::GreeterClient};
use crate::support::{
    Fleet, LONG, PATIENCE, Server,
    example::{self, Example, PATIENT},
    flights::{followers, leaders},
    until,
};

#[path = "../../examples/tonic/greeter.rs"]
#[allow(clippy::allow_attributes_without_reason, unused_qualifications, reason = "generated")]
mod generated;

const WORK: Duration = Duration::from_millis(500);

async fn start(work: Duration) -> Fleet<Example> {
    let work = format!("--work-ms={}", work.as_millis());
    let start = async |server: &Server, _| Example::start("tonic", &[&work, PATIENT, "--redis", &server.url()]).await;
    Fleet::start(Server::start(), 2, start).await.connected().await
}

/// A call that arrives after the work starts another flight. Flights never overlap, so each different reply has taken its own time.
fn assert_shared<T: PartialEq + Debug>(replies: &[T], start: Instant) {
    let flights = (0..replies.len()).filter(|&at| !replies[..at].contains(&replies[at])).count() as u32;
    assert!(WORK * flights <= start.elapsed(), "{flights} different replies in {:?}: {replies:?}", start.elapsed());
}

async fn client(server: &Example) -> GreeterClient<Channel> {
    let endpoint = Endpoint::try_from(format!("http://{}", server.place)).unwrap();
    GreeterClient::new(endpoint.connect().await.unwrap())
}

fn ada() -> HelloRequest {
    HelloRequest { name: "Ada".to_owned() }
}

/// Fails if the servers do not share flights, for example because their ports are part of the key.
#[tokio::test]
async fn concurrent_calls_to_two_servers_are_one_execution() {
    let Fleet { replicas: servers, server: redis } = start(WORK).await;
    let mut clients = Vec::new();
    for server in [&servers[0], &servers[1]].repeat(25) {
        clients.push(client(server).await);
    }
    let sent = Instant::now();
    let calls = clients.into_iter().map(|mut client| async move { client.say_hello(ada()).await.unwrap() });
    let replies = timeout(PATIENCE, calls.collect::<JoinSet<_>>().join_all()).await.expect("a call hangs");
    let replies: Vec<HelloReply> = replies.into_iter().map(tonic::Response::into_inner).collect();
    assert_shared(&replies, sent);
    assert!(replies.iter().all(|reply| reply.message == "Hello, Ada!"), "{replies:?}");
    // Without a TTL, a later call is another execution.
    until(0, async || leaders(&redis).await.len()).await;
    for server in &servers {
        let reply = client(server).await.say_hello(ada()).await.unwrap().into_inner();
        assert!(!replies.contains(&reply), "{reply:?}");
    }
}

/// Fails if an example prints other results than its README.
#[tokio::test]
async fn examples_without_arguments_print_one_execution() {
    for (name, line, count) in [
        ("tonic", " 1 execution(s)", 2),
        ("client", "upstream asked 1 time(s)", 4),
        ("client", "upstream asked 2 time(s)", 1),
    ] {
        let mut example = Command::new(example::build().join(name));
        let example = example.args(["--work-ms", "1000"]).stdin(Stdio::null()).kill_on_drop(true).output();
        let output = timeout(PATIENCE, example).await.expect("the example hangs").unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{name}: {text}");
        assert_eq!(text.matches(line).count(), count, "{name}: {text}");
    }
}

/// An HTTP/2 client that is not tonic's.
type Http2Client = http2::SendRequest<Full<Bytes>>;

async fn connect(place: &str) -> Http2Client {
    let stream = TokioIo::new(TcpStream::connect(place).await.unwrap());
    let (send, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    send
}

/// Calls `SayHello`, and returns the headers except `Date`, the message and the trailers.
async fn say_hello(mut client: Http2Client, place: &str, metadata: &[(&str, &str)]) -> (HeaderMap, Bytes, HeaderMap) {
    let message = ada().encode_to_vec();
    let framed = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &*message].concat();
    let request = Request::post(format!("http://{place}/greeter.Greeter/SayHello"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = metadata.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let response = client.send_request(request.body(Full::new(Bytes::from(framed))).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let (mut head, body) = response.into_parts();
    head.headers.remove("date");
    let body = body.collect().await.unwrap();
    let trailers = body.trailers().cloned().unwrap_or_default();
    (head.headers, body.to_bytes(), trailers)
}

/// Fails if waiting callers receive another message, other metadata or other trailers than the leader.
#[tokio::test]
async fn all_callers_receive_the_same_message_metadata_and_trailers() {
    let Fleet { replicas: servers, server: _redis } = start(WORK).await;
    let mut clients = Vec::new();
    for server in [&servers[0], &servers[1]].repeat(10) {
        clients.push((connect(&server.place).await, server.place.clone()));
    }
    let call = |client, place: String| async move {
        say_hello(client, &place, &[("x-request-id", &place), ("grpc-timeout", "1H")]).await
    };
    let sent = Instant::now();
    let calls: JoinSet<_> = clients.into_iter().map(|(send, place)| call(send, place)).collect();
    let mut responses = timeout(PATIENCE, calls.join_all()).await.expect("a call hangs");
    assert_shared(&responses, sent);
    let (head, message, trailers) = responses.pop().unwrap();
    for other in responses {
        assert_eq!((&other.0, &other.2), (&head, &trailers));
    }
    assert!(head["content-type"] == "application/grpc" && trailers["grpc-status"] == "0");
    let reply = HelloReply::decode(message.slice(5..)).unwrap();
    assert_eq!(reply.message, "Hello, Ada!");
}

/// Fails if the work ends at the deadline of one of its callers.
#[tokio::test]
async fn work_continues_for_a_caller_without_a_deadline() {
    let Fleet { replicas, server } = start(LONG).await;
    let place = replicas[0].place.clone();
    let patient = place.clone();
    tokio::spawn(async move { say_hello(connect(&patient).await, &patient, &[]).await });
    until(1, async || leaders(&server).await.len()).await;
    let leader = leaders(&server).await;

    let (headers, message, _) = say_hello(connect(&place).await, &place, &[("grpc-timeout", "500m")]).await;
    assert_eq!((&headers["grpc-status"], message.len()), (&"4".parse().unwrap(), 0));

    let other = replicas[1].place.clone();
    tokio::spawn(async move { say_hello(connect(&other).await, &other, &[]).await });
    until(1, async || followers(&server).await.len()).await;
    assert_eq!(leaders(&server).await, leader);
}
