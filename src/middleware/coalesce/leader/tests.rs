use std::{convert::Infallible, sync::Mutex};

use http::{Method, Request, header::AGE};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, Full};
use tokio::{sync::oneshot, time::Instant};
use tower::service_fn;

use super::*;
use crate::{
    backend::{Backend, Memory},
    engine::Source,
    key::Key,
    middleware::{
        body::test_body::{End, TestBody, trailers},
        coalesce::respond::stored_to_response,
        config::Config,
        context::Context,
        inner::{InnerBody, InnerService},
        limits::Limits,
        response::semantics::ResponseSemantics,
    },
    semantics::headers::headers_of,
    sync::lock,
};

fn context() -> Context {
    let mut config = Config::new("test", ResponseSemantics::Http);
    (config.cache.ttl, config.cache.stale_while_revalidate) = (Duration::from_secs(20), Duration::from_secs(3));
    config.limits = Limits::new().max_body(8);
    Context::new(Memory::new().into_any_backend(), config)
}

async fn lead<R: InnerBody>(
    start: Start<StoredResponse>,
    inner: impl InnerService<(), R>,
    request: Request<()>,
    client: oneshot::Sender<LeaderAnswer>,
) -> WorkResult<StoredResponse> {
    let request = SubmittedRequest::new(InnerRequest::new(inner, request.into_parts().0, ()));
    let key = Key::builder("test").finish();
    let candidate =
        Candidate { context: Arc::new(context()), key, request, part: None, has_credentials: false, is_check: false };
    candidate.into_work(client)(start).await
}

/// Returns the response for the client of the leader, and the result for others.
async fn lead_with<R: InnerBody>(method: Method, response: Response<R>) -> (Reply, WorkResult<StoredResponse>) {
    let request = Request::builder().method(method).body(()).unwrap();
    let response = Arc::new(Mutex::new(Some(response)));
    let inner = service_fn(move |_: Request<()>| {
        let response = lock(&response).take().expect("one call");
        async { Ok::<_, Infallible>(response) }
    });
    let (sender, receiver) = oneshot::channel();
    let result = lead(Start::without_flight(), inner, request, sender).await;
    let Ok(LeaderAnswer::Response(Ok(own))) = receiver.await else { panic!("expected a response") };
    (own.response, result)
}

/// Returns a response with this body and these headers.
fn with_headers<R>(body: R, lines: &[(&str, &str)]) -> Response<R> {
    let mut response = Response::new(body);
    *response.headers_mut() = headers_of(lines);
    response
}

fn text(body: &'static str, lines: &[(&str, &str)]) -> Response<Full<Bytes>> {
    with_headers(Full::from(body), lines)
}

async fn data(response: Reply) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

fn is_uncacheable(result: &WorkResult<StoredResponse>) -> bool {
    matches!(result, WorkResult::Uncacheable { evicts: false, .. })
}

#[tokio::test]
async fn shared_response_lacks_headers_about_the_request() {
    let mut response = text("hello", &[("x-request-id", "7")]);
    response.extensions_mut().insert(Outcome::Led);
    let (own, result) = lead_with(Method::GET, response).await;
    assert_eq!(own.headers()["x-request-id"], "7");
    assert_eq!(own.extensions().get(), Some(&Outcome::Led));
    assert_eq!(data(own).await, "hello");
    let WorkResult::Value { value, fresh, stale, .. } = result else { panic!("{result:?}") };
    assert_eq!((fresh.as_secs(), stale.as_secs()), (20, 3));
    let response = replay(&context().config, value, None);
    assert!(response.headers().is_empty());
    assert_eq!(data(response).await, "hello");
}

#[tokio::test(start_paused = true)]
async fn empty_frames_use_neither_memory_nor_the_thread() {
    let mut empty = TestBody::of(["1234"], End::Pause);
    empty.frames.extend((0..1_000_000).map(|_| Frame::data(Bytes::new())));
    let (own, result) = lead_with(Method::GET, Response::new(empty)).await;
    assert!(is_uncacheable(&result), "{result:?}");
    assert_eq!(own.into_body().frame().await.unwrap().unwrap().into_data().unwrap(), "1234");
}

#[tokio::test]
async fn trailers_are_shared() {
    let (own, result) = lead_with(Method::GET, Response::new(TestBody::of(["a"], End::Trailers))).await;
    let WorkResult::Value { value, .. } = result else { panic!("{result:?}") };
    assert_eq!(own.into_body().collect().await.unwrap().trailers(), Some(&trailers()));
    let shared = replay(&context().config, value, None);
    assert_eq!(shared.into_body().collect().await.unwrap().trailers(), Some(&trailers()));
}

#[tokio::test]
async fn uncacheable_response_is_forwarded_before_its_body() {
    let response = with_headers(TestBody::of([], End::Pause), &[("set-cookie", "a=b")]);
    let (own, result) = lead_with(Method::GET, response).await;
    assert_eq!(own.headers()["set-cookie"], "a=b");
    assert!(is_uncacheable(&result), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn body_with_a_declared_length_above_the_limit_is_not_recorded() {
    let start = Instant::now();
    let declared = with_headers(TestBody::of([], End::Pause), &[("content-length", "9")]);
    let (_, result) = lead_with(Method::GET, declared).await;
    assert!(is_uncacheable(&result), "{result:?}");
    assert_eq!(start.elapsed(), Duration::ZERO);

    let (own, result) = lead_with(Method::GET, Response::new(Full::<Bytes>::from("123456789"))).await;
    assert!(is_uncacheable(&result), "{result:?}");
    assert_eq!(own.body().size_hint().exact(), Some(9));
    assert_eq!(data(own).await, "123456789");
}

/// Fails if the client of the leader receives a length that is not that of the body.
#[tokio::test]
async fn transfer_encoding_overrides_content_length() {
    let response = text("hello", &[("content-length", "0"), ("transfer-encoding", "chunked")]);
    let (own, result) = lead_with(Method::GET, response).await;
    assert!(matches!(result, WorkResult::Value { .. }), "{result:?}");
    assert!(!own.headers().contains_key("content-length"));
    assert_eq!(data(own).await, "hello");
}

#[tokio::test(start_paused = true)]
async fn body_above_the_limit_is_forwarded_as_a_whole() {
    let start = Instant::now();
    let (own, result) = lead_with(Method::GET, Response::new(TestBody::of(["1234", "56789", "0"], End::Pause))).await;
    assert!(is_uncacheable(&result), "{result:?}");
    assert_eq!(start.elapsed(), Duration::ZERO);
    let mut body = own.into_body();
    for expected in ["1234", "56789", "0"] {
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn body_that_pauses_for_too_long_is_forwarded() {
    let start = Instant::now();
    let (own, result) = lead_with(Method::GET, Response::new(TestBody::of(["1234"], End::Pause))).await;
    assert!(is_uncacheable(&result), "{result:?}");
    assert_eq!(start.elapsed(), Duration::from_secs(5), "the idle timeout");
    assert_eq!(own.into_body().frame().await.unwrap().unwrap().into_data().unwrap(), "1234");
}

#[tokio::test]
async fn body_that_breaks_off_is_a_failure() {
    let (own, result) = lead_with(Method::GET, Response::new(TestBody::of(["1234"], End::Error))).await;
    assert!(matches!(result, WorkResult::Failed(None)), "{result:?}");
    assert_eq!(own.into_body().collect().await.unwrap_err().to_string(), "gone");
}

#[tokio::test]
async fn body_with_a_wrong_length_is_a_failure() {
    for length in ["4", "6"] {
        let (own, result) = lead_with(Method::GET, text("12345", &[("content-length", length)])).await;
        assert!(matches!(result, WorkResult::Failed(None)), "{result:?}");
        assert_eq!(own.body().size_hint().exact(), None, "a server would declare it");
        assert_eq!(data(own).await, "12345");
    }
}

#[tokio::test]
async fn response_with_two_lengths_is_not_shared() {
    let response = text("12345", &[("content-length", "5"), ("content-length", "6")]);
    assert!(is_uncacheable(&lead_with(Method::GET, response).await.1));
}

#[tokio::test]
async fn response_to_head_keeps_its_content_length() {
    let (_, result) = lead_with(Method::HEAD, text("", &[("content-length", "4096")])).await;
    let WorkResult::Value { value, .. } = result else { panic!("{result:?}") };
    assert_eq!(replay(&context().config, value, None).headers()["content-length"], "4096");
}

#[tokio::test]
async fn server_error_is_a_failure_with_a_response_for_waiting_requests() {
    let mut response = text("oops", &[("retry-after", "1")]);
    *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    let (own, result) = lead_with(Method::GET, response).await;
    assert_eq!(data(own).await, "oops");
    let WorkResult::Failed(Some(stored)) = result else { panic!("{result:?}") };
    assert_eq!(stored.freshness().fresh_for(), Duration::ZERO);
    assert_eq!(replay(&context().config, stored, None).status(), 500);
}

#[tokio::test]
async fn response_about_one_request_deletes_nothing() {
    for (status, line) in [(502, "no-store"), (400, "max-age=60"), (429, "max-age=60")] {
        let mut response = text("oops", &[("cache-control", line)]);
        *response.status_mut() = StatusCode::from_u16(status).unwrap();
        let (_, result) = lead_with(Method::GET, response).await;
        assert!(is_uncacheable(&result), "{status}: {result:?}");
    }
}

#[tokio::test]
async fn error_is_returned_only_to_the_client_of_the_leader() {
    let inner = service_fn(|_: Request<()>| async { Err::<Response<Full<Bytes>>, _>("no") });
    let (sender, receiver) = oneshot::channel();
    let result = lead(Start::without_flight(), inner, Request::new(()), sender).await;
    assert!(matches!(result, WorkResult::Failed(None)), "{result:?}");
    assert!(matches!(receiver.await, Ok(LeaderAnswer::Response(Err(error))) if error.downcast_ref() == Some(&"no")));
}

#[tokio::test]
async fn response_is_cached_if_the_client_has_left() {
    let inner = service_fn(|_: Request<()>| async { Ok::<_, Infallible>(Response::new(Full::<Bytes>::from("hello"))) });
    let (sender, receiver) = oneshot::channel();
    drop(receiver);
    let result = lead(Start::without_flight(), inner, Request::new(()), sender).await;
    assert!(matches!(result, WorkResult::Value { .. }), "{result:?}");
}

#[test]
fn cached_response_has_an_age() {
    let age_of = |age, source| {
        let (head, ()) = Response::new(()).into_parts();
        let freshness =
            Freshness { age: Duration::from_millis(age), lifetime: Duration::from_secs(90), ..Freshness::default() };
        let stored = StoredResponse::new(&head, freshness, &[], None, Bytes::new(), None);
        let response = stored_to_response(&context().config, stored, source);
        response.headers().get(AGE).map(|age| age.to_str().unwrap().to_owned())
    };
    let age = Duration::from_millis(2900);
    assert_eq!(age_of(0, Source::Hit { age }).unwrap(), "2");
    assert_eq!(age_of(40_200, Source::Hit { age }).unwrap(), "43");
    assert_eq!(age_of(0, Source::Hit { age: Duration::ZERO }).unwrap(), "0");
    assert_eq!(age_of(40_000, Source::JoinedHere).unwrap(), "40");
    assert_eq!(age_of(0, Source::JoinedElsewhere), None);
}

/// Fails if the handler finds no outcome, or if it finds `Led` although coordination failed.
#[cfg(feature = "axum")]
#[tokio::test(start_paused = true)]
async fn inner_service_finds_the_outcome_in_the_extensions() {
    use crate::{engine::Uncoordinated, middleware::BypassReason};
    for (alone, expected) in
        [(None, Outcome::Led), (Some(Uncoordinated::Unavailable), Outcome::Bypassed(BypassReason::BackendUnavailable))]
    {
        let inner = service_fn(async |request: Request<()>| {
            let mut response = Response::new(Full::<Bytes>::default());
            response.extensions_mut().extend(request.extensions().clone());
            Ok::<_, Infallible>(response)
        });
        let (sender, receiver) = oneshot::channel();
        lead(Start { uncoordinated: alone, ..Start::without_flight() }, inner, Request::new(()), sender).await;
        let Ok(LeaderAnswer::Response(Ok(own))) = receiver.await else { panic!("expected a response") };
        assert_eq!(own.response.extensions().get(), Some(&expected));
    }
}
