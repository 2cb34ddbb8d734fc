//! The service behind the layer. Each call runs one query, and then produces its body.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Response, StatusCode, header, response::Builder};
use http_body::{Body, Frame};
use rand::RngExt;
use tokio::time::{Sleep, sleep};
use tower_singleflight::Handle;

use crate::{
    clock::{self, Ms},
    feature::{Feature, Feature::*},
    history::{Execution, Fault, Finish},
    ladder,
    page::{Content, Page},
    scenario::{Scenario, one_of, random},
    traffic::{Action, Commit, Visit},
    world::{State, World},
};

/// The header that names the execution of a response. A body without a declared length ends with it as a trailer.
///
/// `verify` ignores a header with this name. Under another name, each page would seem to have a nonce.
pub const EXECUTION: &str = "x-runtime";

tokio::task_local! {
    /// Outer middleware derives this from the request. Each page belongs to a tenant of its own.
    pub static TENANT: Page;
}

/// Runs the handler for a request on a process. `cache` is the handle of its layer.
pub async fn handle(
    world: Arc<World>,
    process: usize,
    request: usize,
    cache: Option<Handle>,
) -> io::Result<Response<PageBody>> {
    let running = Running::start(world, process, request);
    running.read_tenant();
    if let Some(length) = running.suffer(HungExecution) {
        running.update(|execution| execution.has_hung = true);
        sleep(clock::duration(length)).await;
    }

    let reply = running.world.state().database.send(running.id, running.visit);
    let result = reply.await.expect("the database answers each query");
    running.update(|execution| execution.head_at = Some(clock::now()));
    running.read_tenant();

    let response = Response::builder().header(EXECUTION, running.id);
    if result.is_err() {
        return running.fail(response);
    }
    match running.visit.action {
        Action::Read(_) => Ok(running.read(response)),
        Action::Write(commit) => running.write(response, commit, cache).await,
    }
}

/// An execution, until its future or its body is dropped.
struct Running {
    world: Arc<World>,
    id: usize,
    visit: Visit,
}

impl Running {
    fn start(world: Arc<World>, process: usize, request: usize) -> Self {
        let mut state = world.state();
        let visit = world.visits[state.history.requests[request].visit];
        let id = state.history.executions.len();
        state.history.executions.push(Execution {
            request,
            page: visit.page,
            is_write: visit.is_write(),
            process,
            start: clock::now(),
            has_hung: false,
            has_lost_tenant: false,
            read_at: None,
            left_database: None,
            head_at: None,
            content: None,
            stalled_at: None,
            end: None,
        });
        drop(state);
        Self { world, id, visit }
    }

    fn update(&self, change: impl FnOnce(&mut Execution)) {
        change(&mut self.world.state().history.executions[self.id]);
    }

    fn read_tenant(&self) {
        self.update(|execution| execution.has_lost_tenant |= TENANT.try_get().ok() != Some(execution.page));
    }

    fn finish(&self, finish: Finish) {
        self.update(|execution| execution.end = execution.end.or(Some((clock::now(), finish))));
    }

    fn fail(self, response: Builder) -> io::Result<Response<PageBody>> {
        self.finish(Finish::Failed);
        Ok(without_body(response, StatusCode::INTERNAL_SERVER_ERROR))
    }

    async fn write(
        self,
        mut response: Builder,
        commit: Commit,
        cache: Option<Handle>,
    ) -> io::Result<Response<PageBody>> {
        response = ladder::purge_tags(&self.world.scenario, self.visit.page, response);
        if let (Page::Import, Some(cache)) = (self.visit.page, cache) {
            // After an error, the layer retries the purge.
            drop(cache.purge_all().await);
        }

        let status = match commit {
            Commit::Confirmed => StatusCode::NO_CONTENT,
            Commit::Later(_) => StatusCode::ACCEPTED,
            Commit::ThenStatus500 => return self.fail(response),
            Commit::ThenError => {
                self.finish(Finish::Failed);
                return Err(io::Error::other("the connection was reset after the commit"));
            }
        };
        self.finish(Finish::Whole);
        Ok(without_body(response, status))
    }

    fn read(self, mut response: Builder) -> Response<PageBody> {
        let scenario = &*self.world.scenario;
        let page = self.visit.page;
        let shape = Shape::of(scenario, page);
        let content = Content { rotation: self.rotation(), length: shape.length };
        self.update(|execution| execution.content = Some(content));

        response = match (page, scenario.max_age) {
            (Page::Account, _) => response.header(header::CACHE_CONTROL, "private"),
            (Page::Feed, _) => response.header(header::CONTENT_TYPE, "text/event-stream"),
            (_, Some(age)) => response.header(header::CACHE_CONTROL, format!("max-age={}", age / 1000)),
            (_, None) => response,
        };
        response = ladder::cache_tags(scenario, page, response);
        if shape.is_declared {
            response = response.header(header::CONTENT_LENGTH, shape.length);
        }

        let fault = [StalledBody, BrokenBody].into_iter().find(|fault| self.suffer(*fault).is_some());
        let source = Source { running: self, shape, content, sent: 0, pause: None, fault };
        response.body(PageBody(Some(source))).expect("the headers are valid")
    }

    /// Returns a number that is equal for executions that produce the same bytes.
    fn rotation(&self) -> u64 {
        let page = self.visit.page;
        let State { history, .. } = &*self.world.state();
        let read_at = history.executions[self.id].read_at.expect("the query has run");
        let writes = history.changes.iter().filter(|change| change.page == page && change.visible <= read_at).count();
        let version = writes + usize::from(self.world.scenario.shows_job(page, read_at));
        let varies = self.world.scenario.has(VaryingBodies) || page == Page::Feed || page.is_personal();

        let mut hasher = DefaultHasher::new();
        page.hash(&mut hasher);
        // Steps of a prime give each result of a page its own bytes. Hashes would collide within the period of the bodies.
        let steps = if varies { self.id } else { version };
        hasher.finish() / 2 + 104_729 * steps as u64
    }

    /// Returns the length of a fault if it hits this execution. It hits the first read of the most popular article after its episode has
    /// begun. A fault of a body prefers a download.
    fn suffer(&self, feature: Feature) -> Option<Ms> {
        let scenario = &*self.world.scenario;
        let now = clock::now();
        let span = &scenario.episode(feature).filter(|episode| episode.span.start <= now)?.span;
        let target = if scenario.has(Downloads) && feature != HungExecution { Page::File(0) } else { Page::Article(0) };

        let faults = &mut self.world.state().history.faults;
        if self.visit.page != target || self.visit.is_write() || faults.iter().any(|fault| fault.feature == feature) {
            return None;
        }
        let length = span.end - span.start;
        faults.push(Fault { feature, span: now..now + length, process: None });
        Some(length)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.finish(Finish::Cancelled);
        if self.world.scenario.has(CancelledQueries) && self.world.state().database.cancel(self.id) {
            self.update(|execution| execution.left_database = Some(clock::now()));
        }
    }
}

fn without_body(response: Builder, status: StatusCode) -> Response<PageBody> {
    response.status(status).body(PageBody(None)).expect("the headers are valid")
}

/// How the body of a page is produced.
#[derive(Clone, Copy)]
struct Shape {
    length: usize,
    chunk: usize,
    /// The time between two chunks.
    gap: Ms,
    is_declared: bool,
}

impl Shape {
    fn of(scenario: &Scenario, page: Page) -> Self {
        match page {
            Page::File(_) | Page::Export(_) => {
                let random = &mut random(scenario.seed, page);
                let length = random.random_range(1_100_000..2_000_000);
                let gap = if matches!(page, Page::File(_)) { one_of(random, &[0, 20, 100]) } else { 0 };
                Self { length, chunk: 64 << 10, gap, is_declared: random.random_bool(0.5) }
            }
            Page::Feed => Self { length: 2000, chunk: 100, gap: 200, is_declared: false },
            Page::Cold(_) | Page::Search(_) | Page::Account | Page::Inbox => {
                Self { length: 300, chunk: 300, gap: 0, is_declared: true }
            }
            _ => Self { length: scenario.page_bytes, chunk: scenario.page_bytes / 2, gap: 0, is_declared: true },
        }
    }
}

/// Returns how long the handler takes after its head to show whether the body of a page fits the default `max_body`.
pub fn recording_time(scenario: &Scenario, page: Page) -> Ms {
    let Shape { chunk, gap, is_declared, .. } = Shape::of(scenario, page);
    if is_declared || page == Page::Feed { 0 } else { gap * ((1 << 20) / chunk) as Ms }
}

/// A body that is produced as it is read.
pub struct PageBody(Option<Source>);

struct Source {
    running: Running,
    shape: Shape,
    content: Content,
    sent: usize,
    pause: Option<Pin<Box<Sleep>>>,
    fault: Option<Feature>,
}

impl Body for PageBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Some(source) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(source.poll_frame(cx));

        let is_last = |frame: &Frame<Bytes>| {
            frame.is_trailers() || source.shape.is_declared && source.sent == source.shape.length
        };
        let finish = frame.as_ref().map_or(Some(Finish::BodyBroke), |frame| is_last(frame).then_some(Finish::Whole));
        if let Some(finish) = finish {
            source.running.finish(finish);
            self.0 = None;
        }
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

impl Source {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Frame<Bytes>>> {
        if self.sent == self.shape.length {
            return Poll::Ready(Ok(Frame::trailers(HeaderMap::from_iter([(
                HeaderName::from_static(EXECUTION),
                self.running.id.into(),
            )]))));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }

        match self.fault.filter(|_| 2 * self.sent >= self.shape.length) {
            Some(BrokenBody) => return Poll::Ready(Err(io::Error::other("the body broke off"))),
            Some(_) => {
                self.running.update(|execution| execution.stalled_at = execution.stalled_at.or(Some(clock::now())));
                return Poll::Pending;
            }
            None => {}
        }

        let chunk = self.content.slice(self.sent, self.shape.chunk);
        self.sent += chunk.len();
        self.pause = (self.shape.gap > 0).then(|| Box::pin(sleep(clock::duration(self.shape.gap))));
        Poll::Ready(Ok(Frame::data(chunk)))
    }
}
