//! The mark of a warm-up on its requests, through which the layer reports whether they were stored.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{Extensions, Response};
use http_body::Body;
use tokio::time::{Instant, sleep};

use crate::{
    engine::{Call, CallKind, Work, WorkResult},
    middleware::{
        body::reply_body::Reply,
        config::Config,
        outcome::BypassReason,
        response::{caching::refusal, stored::StoredResponse},
    },
    sync::lock,
};

/// The time for which a warm-up waits for a store that does not answer. A new process may still connect to it.
const PATIENCE: Duration = Duration::from_secs(5);

/// The time between two requests to such a store.
const PAUSE: Duration = Duration::from_millis(100);

/// The mark of a request that fills the cache, and the result. It is in the extensions of the request.
#[derive(Clone, Debug, Default)]
pub(crate) struct WarmUpRequest {
    result: Arc<Mutex<Option<Cached>>>,
    /// The first failure of the store since its last answer, for all requests of a warm-up.
    unavailable_since: Arc<Mutex<Option<Instant>>>,
}

/// A response is cached, or not for this reason.
pub(crate) type Cached = Result<(), String>;

impl WarmUpRequest {
    /// Returns the mark of a request, if it has one.
    pub(crate) fn of(extensions: &Extensions) -> Option<Self> {
        extensions.get().cloned()
    }

    /// Returns the mark of another request of this warm-up.
    pub(crate) fn another(&self) -> Self {
        Self { result: Arc::default(), ..self.clone() }
    }

    /// Returns the result, if the request was coalesced.
    pub(crate) fn result(&self) -> Option<Cached> {
        lock(&self.result).clone()
    }

    fn set(&self, result: Cached) {
        *lock(&self.result) = Some(result);
        *lock(&self.unavailable_since) = None;
    }

    /// Lets the request wait until its response is stored. It does not run if that is not possible, or if it would only refresh a
    /// stale response: all of these would be refreshed at once.
    pub(crate) fn restrict(work: Work<StoredResponse>, call: &mut Call) -> Work<StoredResponse> {
        call.kind = CallKind::WarmUp;
        call.stays_in_requests = false;
        call.options.wait_timeout = None;
        Box::new(|start| match start.refreshes {
            true => Box::pin(async { WorkResult::Declined }),
            false => work(start),
        })
    }

    /// Waits if the store did not answer. Returns whether the request should try again.
    pub(crate) async fn waits_after(&self, reason: BypassReason) -> bool {
        let since = || *lock(&self.unavailable_since).get_or_insert_with(Instant::now);
        let waits = reason == BypassReason::BackendUnavailable && since().elapsed() < PATIENCE;
        if waits {
            sleep(PAUSE).await;
        }
        waits
    }

    /// Sets the result for a response that was shared.
    pub(crate) fn shared(&self, response: &StoredResponse) {
        let status = response.status();
        let freshness = response.freshness();
        let is_cached = !freshness.fresh_for().is_zero() || !freshness.stale_for().is_zero();
        self.set(match is_cached {
            true => Ok(()),
            false if status.is_client_error() || status.is_server_error() => Err(format!("its status is {status}")),
            false => Err("its lifetime is zero: set a TTL, or look at its `Cache-Control`".to_owned()),
        });
    }

    /// Sets the result for a response that only its own client may receive.
    pub(crate) fn not_shared(&self, config: &Config, response: &Reply) {
        let (mut head, ()) = Response::new(()).into_parts();
        (head.status, head.headers) = (response.status(), response.headers().clone());
        self.set(Err(match refusal(&config.cache, &head) {
            (_, Some(header)) => format!("its response is for one client, because of the header `{header}`"),
            ("status", None) => format!("its status is {}", head.status),
            _ if response.body().size_hint().lower() > config.limits.max_body => {
                "its body is longer than `Limits::max_body`".to_owned()
            }
            _ => "its body is too long or too slow, or `share` excludes it".to_owned(),
        }));
    }
}
