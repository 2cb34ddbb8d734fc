//! Sends one request and reads its response, as the task of a connection does. The world decides when its client gives up, because that
//! also happens while the replica is frozen.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, header};
use http_body::Body;
use http_body_util::{BodyExt, Empty, combinators::UnsyncBoxBody};
use tokio::time::sleep;
use tower::{BoxError, ServiceExt, util::BoxCloneService};

use crate::{
    clock,
    feature::Feature::WriteExtensions,
    handler::{EXECUTION, TENANT},
    history::{End, Head},
    page::{Content, Page},
    traffic::{Action, Pace, Visit},
    world::World,
};

pub type AnyBody = UnsyncBoxBody<Bytes, BoxError>;

/// The handler, with or without the layer.
pub type Service = BoxCloneService<Request<Empty<Bytes>>, Response<AnyBody>, io::Error>;

/// The extension that tells the handler which request it serves.
#[derive(Clone, Copy)]
pub struct RequestId(usize);

/// The header that replaces [`RequestId`] on writes, because the layer invalidates twice after a write with an unknown extension.
const REQUEST_ID: &str = "x-request-id";

/// Returns the index of a request in the history.
pub fn request_id<B>(request: &Request<B>) -> usize {
    let in_header = || request.headers().get(REQUEST_ID)?.to_str().ok()?.parse().ok();
    let in_extension = request.extensions().get().map(|&RequestId(id)| id);
    in_extension.or_else(in_header).expect("the layer keeps extensions and headers")
}

pub struct Client {
    pub world: Arc<World>,
    pub id: usize,
    pub visit: Visit,
}

impl Client {
    pub async fn run(self, service: Service) {
        let end = match TENANT.scope(self.visit.page, service.oneshot(self.request())).await {
            Ok(response) => self.receive(response).await,
            Err(_) => End::Error,
        };
        self.world.state().end(self.id, end);
    }

    fn request(&self) -> Request<Empty<Bytes>> {
        let method = if self.visit.is_write() { Method::PUT } else { Method::GET };
        let accept = if self.visit.page == Page::Feed { "text/event-stream" } else { "*/*" };
        let request = Request::builder().method(method).uri(self.visit.page.to_string());
        let mut request = request.header(header::HOST, "world.test").header(header::ACCEPT, accept);
        if self.visit.is_write() && !self.world.scenario.has(WriteExtensions) {
            request = request.header(REQUEST_ID, self.id);
        } else {
            request = request.extension(RequestId(self.id));
        }
        if self.visit.page == Page::Inbox {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.id));
        }
        request.body(Empty::new()).expect("the request is valid")
    }

    async fn receive(&self, response: Response<AnyBody>) -> End {
        let execution = execution_in(response.headers());
        let outcome = response.extensions().get().copied();
        let head = Head { at: clock::now(), status: response.status().as_u16(), execution, outcome };
        self.world.state().history.requests[self.id].head = Some(head);

        match (self.visit.action, self.content_of(execution)) {
            (Action::Read(pace), Some(content)) => self.read(response, content, pace).await,
            (Action::Read(_), None) => End::Whole,
            // Like hyper, this asks whether the body is empty, and then drops it without a poll.
            (Action::Write(_), _) if response.body().is_end_stream() => End::Whole,
            (Action::Write(_), _) => End::Corrupt,
        }
    }

    async fn read(&self, response: Response<AnyBody>, content: Content, pace: Pace) -> End {
        let mut lacks_trailers = !response.headers().contains_key(header::CONTENT_LENGTH);
        let mut body = response.into_body();
        let mut received = 0;
        loop {
            self.set_waiting(true);
            let data = match body.frame().await.map(|frame| frame.map(http_body::Frame::into_data)) {
                None if received == content.length && !lacks_trailers => return End::Whole,
                Some(Ok(Ok(data))) if content.has(received, &data) => data,
                // A body that has resumed ends with the trailers of another execution.
                Some(Ok(Err(frame)))
                    if self.content_of(frame.trailers_ref().and_then(execution_in)) == Some(content) =>
                {
                    lacks_trailers = false;
                    continue;
                }
                Some(Err(_)) => return End::Cut,
                _ => return End::Corrupt,
            };

            let busy = match pace {
                Pace::Slow(time) => time * data.len() as u64 / content.length as u64,
                Pace::Pauses(time) if received == 0 => time,
                Pace::Leaves => return End::Whole,
                Pace::Fast | Pace::Pauses(_) => 0,
            };
            received += data.len();
            if busy > 0 {
                self.set_waiting(false);
                sleep(clock::duration(busy)).await;
            }
        }
    }

    fn content_of(&self, execution: Option<usize>) -> Option<Content> {
        self.world.state().history.executions[execution?].content
    }

    fn set_waiting(&self, is_waiting: bool) {
        self.world.state().open.entry(self.id).and_modify(|since| *since = is_waiting.then(clock::now));
    }
}

fn execution_in(headers: &HeaderMap) -> Option<usize> {
    headers.get(EXECUTION)?.to_str().ok()?.parse().ok()
}
