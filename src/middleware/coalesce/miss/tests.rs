use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use tokio::time::Instant;
use tower::service_fn;

use super::steps::{Miss, Step};
use crate::{
    backend::{Backend, Memory},
    engine::{Answer, Source, Start},
    key::Key,
    middleware::{
        body::reply_body::Reply,
        config::Config,
        context::Context,
        inner::InnerRequest,
        request::conditions::RequestConditions,
        response::{selection::Selection, semantics::ResponseSemantics, stored::StoredResponse},
    },
    semantics::{freshness::Freshness, headers::headers_of},
};

/// Returns the response of a request that a flight has sent, and that then receives a shared response for another language.
async fn beside_other_variant(source: Source, has_own_response: bool) -> Reply {
    let config = Config::new("test", ResponseSemantics::Http);
    let context = Arc::new(Context::new(Memory::new().into_any_backend(), config));
    let key = Key::builder("test").finish();
    let inner = service_fn(async |_| Ok::<_, Infallible>(Response::new(Full::<Bytes>::from("own"))));
    let request = InnerRequest::new(inner, Request::new(()).into_parts().0, ());
    let mut monitored = context.monitor.request(|| "/");
    let mut miss =
        Miss::new(&context, key.clone(), RequestConditions::default(), request, Instant::now(), &mut monitored);

    let (submission, work) = miss.submit(key.clone());
    if has_own_response {
        work(Start::without_flight()).await;
    } else {
        drop((submission.request.take(), work));
    }

    let (head, ()) = Response::builder().header("vary", "accept-language").body(()).unwrap().into_parts();
    let selection = Selection::of_response(&head.headers, None, &headers_of(&[("accept-language", "de")]));
    let german = StoredResponse::new(&head, Freshness::default(), &[], selection, "German".into(), None);
    match miss.receive(submission, (Answer::Value(german, source), None)).await {
        Step::Break(Ok(response)) => response,
        _ => panic!("a request that was sent cannot try another variant"),
    }
}

/// Fails if a step drops the request's own response, or awaits its channel a second time.
#[tokio::test]
async fn sent_request_receives_its_own_response_if_the_shared_one_does_not_fit() {
    for source in [Source::Led, Source::JoinedHere, Source::JoinedElsewhere] {
        let own = beside_other_variant(source, true).await;
        assert_eq!(own.into_body().collect().await.unwrap().to_bytes(), "own", "{source:?}");
        assert_eq!(beside_other_variant(source, false).await.status(), StatusCode::BAD_GATEWAY, "{source:?}");
    }
}
