//! The way of a request: check it, mark its key, and run the handler or replay its response.

use std::{
    fmt,
    future::poll_fn,
    mem,
    panic::resume_unwind,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, request, response};
use http_body::Body;
use tokio::{
    runtime::Handle as Runtime,
    task::{JoinError, JoinHandle},
    time::{Instant, timeout},
};
use tower::{Service, ServiceExt};

use super::{
    lease::{KeyLease, Keys},
    problem::Problem,
    record::{decode, encode},
    request::{Fingerprint, IDEMPOTENCY_KEY, IdempotencyKey, parse_key},
    transaction::Harmless,
    unread::discard,
};
use crate::{
    backend::{
        Fence,
        attempts::{Ending, Reply},
    },
    engine::{InCaller, LOOK, STALLED, Stopped, work_is_gone, yield_to_shutdown},
    key::Key,
    middleware::{
        body::{
            request_body::{PartialBody, RequestBody},
            response_body::ResponseBody,
        },
        config::scope::Call,
        request::{effect::Effect, route_name::KeptRoute, target::original_path},
        response::semantics::ResponseSemantics,
        writes::outliving::OuterWrites,
    },
    monitor::{ExecutionResult, RequestOutcome, in_current_span},
};

static REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

/// The time after which a waiting duplicate asks again. A dead replica sends no notice, and a notice can be lost.
const CHECK: Duration = Duration::from_secs(1);

/// A write that outlives its client by this time is reported, because it probably hangs.
const SLOW_DETACHED_WRITE: Duration = Duration::from_secs(5);

/// A body that stands still for this time is not buffered any further.
const STALLED_BODY: Duration = Duration::from_secs(30);

/// The body of a response from [`Idempotency`], if the inner service returns `B`.
pub type IdempotentBody<B> = ResponseBody<RequestBody<B>>;

type ScopeOf = dyn Fn(&request::Parts) -> Option<Bytes> + Send + Sync;

#[derive(Clone)]
pub(super) struct Config {
    pub(super) keys: Keys,
    pub(super) scope: Arc<ScopeOf>,
    pub(super) is_exempt: Arc<dyn Fn(&response::Parts) -> bool + Send + Sync>,
    pub(super) harmless: Harmless,
    pub(super) requires_key: bool,
    pub(super) reruns: bool,
    pub(super) wait_timeout: Duration,
    pub(super) max_request_body: usize,
    pub(super) max_response_body: usize,
}

/// The service that [`IdempotencyLayer`](super::IdempotencyLayer) makes. The inner service receives [`RequestBody`].
///
/// It is always ready: the inner service becomes ready when it is called. The handler of a request with a key runs in its caller's task.
/// If the future of the request is dropped or no longer polled, the handler continues in a task of its own.
#[derive(Clone)]
pub struct Idempotency<S> {
    pub(super) inner: S,
    pub(super) config: Arc<Config>,
}

impl<S: fmt::Debug> fmt::Debug for Idempotency<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Idempotency").field("inner", &self.inner).field("keys", &self.config.keys).finish()
    }
}

impl<S, B, R> Service<Request<B>> for Idempotency<S>
where
    S: Service<Request<RequestBody<B>>, Response = Response<R>, Future: Send, Error: Send> + Clone + Send + 'static,
    B: Body<Data = Bytes, Error: Send> + Send + 'static,
    R: Body<Data = Bytes, Error: Send> + Send + 'static,
{
    type Response = Response<IdempotentBody<R>>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method = request.method();
        let needs_key = self.config.requires_key && matches!(*method, Method::POST | Method::PATCH);
        // A layer that is applied twice, such as to a router and to one of its routes, would wait for itself.
        let outer = request.extensions().get::<IdempotencyKey>();
        let applies = !method.is_safe() && outer.is_none_or(|key| key.layer != self.config.keys.name);
        if applies && (needs_key || request.headers().contains_key(&IDEMPOTENCY_KEY)) {
            return Box::pin(serve(Arc::clone(&self.config), self.inner.clone(), request));
        }

        if applies {
            let mut monitored = self.config.keys.monitor.request(|| original_path(&request));
            monitored.set(|| RequestOutcome::Bypassed(Problem::MISSING_KEY.name));
        }
        let response = self.inner.clone().oneshot(request.map(RequestBody::untouched));
        Box::pin(async move { Ok(response.await?.map(|body| ResponseBody::untouched(RequestBody::untouched(body)))) })
    }
}

/// A request that has passed all checks that need no store.
struct Admitted<B: Body> {
    request: Request<RequestBody<B>>,
    names: IdempotencyKey,
    key: Key,
    fingerprint: Fingerprint,
    route: KeptRoute,
    /// Outer middleware may still roll back what the handler writes.
    may_roll_back: bool,
}

/// The task that waits for a handler. If the handler outlives its client, the layers outside learn of its end, and the log of a late one.
struct HandlerTask<R: Send + 'static, E: Send + 'static> {
    config: Arc<Config>,
    outer: OuterWrites,
    /// `None` once it has ended.
    running: Option<(HandlerResult<R, E>, KeptRoute)>,
}

type HandlerResult<R, E> = JoinHandle<Result<Response<R>, E>>;

impl<R: Send + 'static, E: Send + 'static> HandlerTask<R, E> {
    async fn join(mut self) -> Result<Result<Response<R>, E>, JoinError> {
        let (task, _) = self.running.as_mut().expect("a task is joined once");
        let result = task.await;
        self.running = None;
        result
    }
}

impl<R: Send + 'static, E: Send + 'static> Drop for HandlerTask<R, E> {
    fn drop(&mut self) {
        let (Some((mut task, route)), Ok(runtime)) = (self.running.take(), Runtime::try_current()) else { return };
        let config = Arc::clone(&self.config);
        let outer = mem::take(&mut self.outer);
        let attached = outer.attach();
        let watch = async move {
            let early = timeout(SLOW_DETACHED_WRITE, &mut task).await.ok();
            if early.is_none() {
                config.keys.monitor.warn(&format!(
                    "a write to {:?} still runs {SLOW_DETACHED_WRITE:?} after its client left or timed out, and keeps what it holds, \
                     such as a database connection; a timeout outside the layer does not end it: put a timeout inside the layer, \
                     around the work before the commit",
                    route.name()
                ));
            }
            let result = match early {
                Some(result) => result,
                None => task.await,
            };
            let head = result.ok().and_then(Result::ok).map(|response| response.into_parts().0);
            outer.invalidate(head).await;
            drop(attached);
        };
        self.config.keys.unfinished.spawn_on(watch, &runtime);
    }
}

/// What the store has decided about a request.
enum Turn {
    Run { lease: Box<KeyLease>, fence: Fence, is_rerun: bool },
    Replay(Bytes, RequestOutcome),
    Unknown(Fence),
    Refuse(Problem),
}

async fn serve<S, B, R>(
    config: Arc<Config>,
    inner: S,
    request: Request<B>,
) -> Result<Response<IdempotentBody<R>>, S::Error>
where
    S: Service<Request<RequestBody<B>>, Response = Response<R>, Future: Send, Error: Send> + Send + 'static,
    B: Body<Data = Bytes, Error: Send> + Send + 'static,
    R: Body<Data = Bytes, Error: Send> + Send + 'static,
{
    let mut monitored = config.keys.monitor.request(|| original_path(&request));
    let mut conclude = |outcome| {
        monitored.set(|| outcome);
        monitored.record();
    };
    let Admitted { mut request, names, key, fingerprint, route, may_roll_back } = match admit(&config, request).await {
        Ok(admitted) => admitted,
        Err(problem) => {
            conclude(RequestOutcome::Refused(problem.name));
            return Ok(problem.into_response());
        }
    };

    let (problem, unknown) = match take_turn(&config, &key, &names.key, fingerprint).await {
        Turn::Run { lease, fence, is_rerun } => {
            conclude(RequestOutcome::Led);
            request.extensions_mut().insert(IdempotencyKey { fence, is_rerun, ..names });
            let effect = request.extensions().get::<Effect>().cloned();
            let outer = request.extensions().get::<OuterWrites>().cloned().unwrap_or_default();
            let mut handler: Call<_> = Box::pin(run(Arc::clone(&config), *lease, inner, request, may_roll_back));
            if let Some(effect) = effect {
                handler = effect.in_scopes(handler);
            }

            let (handler, poller) = InCaller::new(in_current_span(handler));
            let task = config.keys.unfinished.spawn(watch_over(handler, config.keys.lease_ttl));
            let mut result = pin!(HandlerTask { config, outer, running: Some((task, route)) }.join());
            let result = poll_fn(|cx| {
                let _ = poller.poll(cx);
                result.as_mut().poll(cx)
            });
            let error = match result.await {
                Ok(result) => return result,
                Err(error) => error,
            };
            // The task is only cancelled when the runtime shuts down.
            yield_to_shutdown().await;
            resume_unwind(error.try_into_panic().unwrap_or_else(|error| Box::new(error)));
        }
        Turn::Replay(record, outcome) => match decode(&record) {
            Some(mut response) => {
                conclude(outcome);
                if matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS) {
                    config.keys.monitor.warn(
                        "a 401 or 429 is replayed, so no retry with its key can succeed: if such requests have no effect, name \
                         these statuses in `exempt`",
                    );
                }
                response.headers_mut().insert(&REPLAYED, HeaderValue::from_static("true"));
                return Ok(response);
            }
            None => {
                config.keys.monitor.warn("a stored response cannot be read: check that nothing else writes its keys");
                (Problem::OUTCOME_UNKNOWN, None)
            }
        },
        Turn::Unknown(fence) => {
            config.keys.warn_of_unknown(&names.key);
            (Problem::OUTCOME_UNKNOWN, Some(IdempotencyKey { fence, ..names }))
        }
        Turn::Refuse(problem) => (problem, None),
    };

    conclude(RequestOutcome::Refused(problem.name));
    let mut response = problem.into_response();
    if let Some(names) = unknown {
        response.extensions_mut().insert(names);
    }
    Ok(response)
}

/// Returns the result of a handler that its caller polls. The handler also renews the lease, so it moves into a task if that caller
/// stalls for a quarter of the lease at most.
async fn watch_over<R: Send + 'static>(handler: InCaller<R>, lease: Duration) -> R {
    let interval = LOOK.min(lease / 4 / STALLED);
    loop {
        match timeout(interval, poll_fn(|cx| handler.poll(cx))).await {
            Ok(Ok(result)) => return result,
            Ok(Err(Stopped::Panicked(panic))) => resume_unwind(panic),
            Ok(Err(_)) => work_is_gone().await,
            Err(_) => handler.look(STALLED),
        }
    }
}

async fn admit<B>(config: &Config, request: Request<B>) -> Result<Admitted<B>, Problem>
where
    B: Body<Data = Bytes, Error: Send> + Send + 'static,
{
    let (mut head, body) = request.into_parts();
    let names = match names(config, &head) {
        Ok(names) => names,
        Err(problem) => {
            discard(&head, body);
            return Err(problem);
        }
    };

    let mut body = buffer(body, config.max_request_body).await;
    let content = match whole(&mut body, config.max_request_body) {
        Ok((content, _)) => content,
        Err(problem) => {
            discard(&head, RequestBody::from(body));
            return Err(problem);
        }
    };

    let key = config.keys.key(&names.scope, &names.key);
    let fingerprint = Fingerprint::new(&key, &head, &content);
    let route = KeptRoute::of(&head, ResponseSemantics::Http);
    let may_roll_back = config.harmless.may_roll_back(&mut head, &names.scope, &*config.scope, &config.keys.monitor);
    Ok(Admitted { request: Request::from_parts(head, body.into()), names, key, fingerprint, route, may_roll_back })
}

fn names(config: &Config, head: &request::Parts) -> Result<IdempotencyKey, Problem> {
    if !head.headers.contains_key(&IDEMPOTENCY_KEY) {
        return Err(Problem::MISSING_KEY);
    }
    let key = parse_key(&head.headers).ok_or(Problem::MALFORMED_KEY)?;
    let Some(scope) = (config.scope)(head).filter(|scope| !scope.is_empty()) else {
        config.keys.monitor.warn("a request has an idempotency key and no scope: authenticate it outside this layer");
        return Err(Problem::MISSING_SCOPE);
    };
    Ok(IdempotencyKey { layer: Arc::clone(&config.keys.name), scope, key, fence: Fence::NONE, is_rerun: false })
}

/// Asks the store, and waits while another attempt runs.
async fn take_turn(config: &Config, key: &Key, name: &str, fingerprint: Fingerprint) -> Turn {
    let arrival = Instant::now();
    let mut has_waited = false;
    // Armed before the store is asked, so that the end of the other attempt cannot slip in between.
    let mut watch = config.keys.store.watch(key);
    loop {
        let mut lease = KeyLease::new(&config.keys, key, name, fingerprint);
        match lease.begin(config.reruns).await {
            Ok(Reply::Owned { fence, is_rerun }) => return Turn::Run { lease: Box::new(lease), fence, is_rerun },
            Ok(Reply::Completed(record)) if has_waited => return Turn::Replay(record, RequestOutcome::Followed),
            Ok(Reply::Completed(record)) => return Turn::Replay(record, RequestOutcome::Hit),
            Ok(Reply::Unknown(fence)) => return Turn::Unknown(fence),
            Ok(Reply::Mismatch) => return Turn::Refuse(Problem::KEY_REUSED),
            Err(error) if !has_waited => {
                config.keys.monitor.warn_of("requests with an idempotency key receive 503", &error);
                return Turn::Refuse(Problem::UNAVAILABLE);
            }
            Ok(Reply::Running | Reply::Unused) | Err(_) => drop(lease),
        }

        let left = config.wait_timeout.saturating_sub(arrival.elapsed());
        if left.is_zero() {
            return Turn::Refuse(Problem::IN_PROGRESS);
        }
        let _ = timeout(left.min(CHECK), watch.next()).await;
        has_waited = true;
    }
}

/// Runs the handler, and stores its response. If it fails or panics, dropping the lease reports that the outcome is unknown.
async fn run<S, B, R>(
    config: Arc<Config>,
    mut lease: KeyLease,
    mut inner: S,
    request: Request<B>,
    may_roll_back: bool,
) -> Result<Response<IdempotentBody<R>>, S::Error>
where
    S: Service<Request<B>, Response = Response<R>>,
    R: Body<Data = Bytes>,
{
    let monitor = &config.keys.monitor;
    lease.renew_during(inner.ready()).await?;

    lease.start_handler();
    let mut execution = monitor.execution(|| original_path(&request), None);
    let response = lease.renew_during(inner.call(request)).await;
    let (head, body) = response.inspect_err(|_| execution.set(ExecutionResult::Failed))?.into_parts();

    let (body, mut ending) = if (config.is_exempt)(&head) {
        (RequestBody::untouched(body), Ending::Withdrawn)
    } else if head.status.is_server_error() || head.status == StatusCode::REQUEST_TIMEOUT {
        (RequestBody::untouched(body), Ending::Unknown)
    } else {
        let mut body = lease.renew_during(buffer(body, config.max_response_body)).await;
        let ending = match whole(&mut body, config.max_response_body) {
            Ok((content, trailers)) => {
                execution.set(ExecutionResult::Shared);
                Ending::Response(encode(&head, &content, trailers))
            }
            Err(Problem::BODY_TOO_LARGE) => {
                monitor.warn("a response is not stored, so its retries receive an error: raise `max_response_body`");
                Ending::Response(Problem::record_of_large(&head))
            }
            Err(_) => {
                monitor.warn("a response is not stored, because its body broke off or stalled");
                Ending::Unknown
            }
        };
        (body.into(), ending)
    };
    // Without effect after `Shared`.
    execution.set(ExecutionResult::Uncacheable);
    #[allow(clippy::drop_non_drop, reason = "with metrics, this ends the measured time")]
    drop(execution);

    if may_roll_back && !head.status.is_client_error() && matches!(ending, Ending::Response(_)) {
        // Nothing tells this layer whether the outer commit succeeds. The log has named the cause, and names the key at a retry.
        (ending, lease.name) = (Ending::Unknown, None);
    }
    lease.end(ending).await;
    Ok(Response::from_parts(head, ResponseBody::untouched(body)))
}

/// Reads a body to its end, unless it exceeds `limit` or stalls.
async fn buffer<B: Body<Data = Bytes>>(body: B, limit: usize) -> PartialBody<B> {
    let declared = body.size_hint().lower();
    PartialBody::read(body, |read| (read.length().max(declared) <= limit as u64).then_some(STALLED_BODY)).await
}

/// Returns the content and the trailers of a body that was read to its end.
fn whole<B: Body<Data = Bytes>>(
    body: &mut PartialBody<B>,
    limit: usize,
) -> Result<(Bytes, Option<&HeaderMap>), Problem> {
    if body.min_length() > limit as u64 {
        return Err(Problem::BODY_TOO_LARGE);
    }
    body.content_and_trailers().ok_or(Problem::INCOMPLETE_BODY)
}
