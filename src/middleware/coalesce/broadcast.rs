//! Shares a body with the waiting requests of all replicas while it is produced.
//!
//! Requests can join as long as the flight lasts. After the recording for the cache has ended, the flight ends as soon as somebody waits
//! who does not take the stream: a strict caller, a request that came after a purge, or a replica that declines the offer. Those who read the
//! body by then do not depend on the flight.
//!
//! A request joins only a body that is fresh, moving, and expected to finish. So the flight also ends with the lifetime that the response
//! declares, when its handler falls silent, and when the process begins to stop.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use http::{HeaderMap, request::Parts};
use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};

use super::storing::Storing;
use crate::{
    backend::{Fence, FreshTime, Lifetimes, Tags, Validity},
    engine::{Announce, Announcement, Served, Start, Uncoordinated, Window},
    key::Key,
    middleware::{
        body::{
            recorder::{Recorded, Recording},
            spool::{
                Hold,
                reader::{Next, Reader},
            },
        },
        config::Config,
        context::Context,
        response::stored::StoredResponse,
        stream::Outlet,
        warm_up::request::WarmUpRequest,
    },
    monitor::{StreamEvent, WorkTrace, stream},
    semantics::grpc::{message::MessagePrefix, response::ResponseClass},
};

/// The time after which waiting requests receive a body while it is produced. Most bodies are complete before, and until then one that
/// breaks off costs them nothing.
const FOLLOW_AFTER: Duration = Duration::from_millis(500);

/// The time in which all waiting requests and replicas must have taken the stream.
const GATHER: Duration = Duration::from_millis(750);

/// The same after a purge or an expiry, when those who came later wait in vain. A replica that needs longer is still served.
const GATHER_PURGED: Duration = Duration::from_millis(100);

/// The time after its expiry in which a body can still reach those who have waited for it.
const LATE: Duration = Duration::from_millis(250);

/// The time after a purge or its expiry in which a page can show that it has not stalled. Later requests wait in vain meanwhile.
const LAST_CHANCE: Duration = Duration::from_millis(100);

/// The time between two looks for somebody who waits in vain.
const LOOK: Duration = Duration::from_secs(1);

/// When waiting requests begin to receive a body that cannot be recorded at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Following {
    /// They only receive a complete recording.
    Never,
    /// When it exceeds a limit of the cache, has taken [`FOLLOW_AFTER`], or is purged.
    Soon,
    Immediately,
    /// When its gRPC status has shown that they may.
    AfterStatus,
}

/// The circumstances in which a leader has sent its request.
pub(super) struct LeaderStart {
    pub(super) announce: Announce,
    pub(super) fence: Option<Fence>,
    pub(super) uncoordinated: Option<Uncoordinated>,
    window: Window,
    pub(super) trace: Option<WorkTrace>,
    pub(super) started: Instant,
    /// The request has waited before, perhaps for a body that stalled.
    has_waited: bool,
    /// No client reads the body: this is a refresh or a warm-up.
    pub(super) is_for_cache: bool,
    /// The request is a call of a gRPC method whose stream is shared.
    pub(super) is_stream_call: bool,
}

impl LeaderStart {
    /// Returns the start of a request that is sent now.
    pub(super) fn new(config: &Config, start: Start<StoredResponse>, head: &Parts, submitted: Instant) -> Self {
        let Start { announce, fence, uncoordinated, window, trace, refreshes, .. } = start;
        let is_for_cache = refreshes || WarmUpRequest::of(&head.extensions).is_some();
        let is_stream_call = config.is_stream_call(head);
        let started = Instant::now();
        Self {
            announce,
            fence,
            uncoordinated,
            window,
            trace,
            started,
            has_waited: started - submitted >= FOLLOW_AFTER,
            is_for_cache,
            is_stream_call,
        }
    }

    /// Returns for how long the new response is fresh, if a write has expired it or makes it provisional.
    pub(super) fn provisional_time(&self, context: &Context, response: &StoredResponse) -> Option<Duration> {
        let freshness = response.freshness();
        let lifetimes =
            Lifetimes { fresh: freshness.fresh_for(), stale: freshness.stale_for(), keep: context.kept_for(freshness) };
        let fresh = context.engine.fresh_time(&self.window, response.tags(), lifetimes, self.started);
        fresh.is_provisional.then_some(fresh.length)
    }

    /// Returns whether a write has removed or expired the response, so that a request that joins now would wait in vain.
    fn is_purged(&self, context: &Context, response: &StoredResponse) -> bool {
        let tags = self.window.tags(response.tags().to_vec());
        !context.engine.judge_storing(&self.window, &tags, &Lifetimes::default(), self.started).is_usable()
            || !context.engine.judge_joining(&self.window, &tags).is_usable()
    }
}

/// A response whose body is still being produced, for the requests of this replica.
pub(super) struct PartialResponse {
    /// Has no body.
    head: StoredResponse,
    received: Instant,
    deadline: Option<Instant>,
    pub(super) hold: Hold,
}

impl PartialResponse {
    /// Returns whether its flight should have ended by now. A request that has only just joined it may be newer than that.
    pub(super) fn is_overdue(&self) -> bool {
        has_passed(self.deadline)
    }

    /// Returns the head, with its present age.
    pub(super) fn head(&self) -> StoredResponse {
        self.head.aged(self.received.elapsed())
    }
}

/// How the flight of a body has ended.
pub(super) struct SharedBody {
    pub(super) recorded: Recorded,
    pub(super) reach: Reach,
}

/// Who has received a body that cannot be cached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// It was not offered, or cannot get to other replicas.
    Limited,
    /// Another replica has not taken the offer. All its clients may have left.
    AllButAReplica,
    All,
}

/// Records the rest of a body unless that has `ended`, and lets others follow it. Returns when no further request may join.
///
/// `lifetime` is the one that the headers declare.
///
/// Returns `None` if the flight has ended before the recording. Those who read the body keep it, and later requests need not wait for its
/// end.
pub(super) async fn share_body(
    storing: &Storing<'_>,
    mut recording: Recording<'_>,
    ended: Option<Recorded>,
    following: Following,
    (head, lifetime): (&StoredResponse, Option<Duration>),
    start: &LeaderStart,
) -> Option<SharedBody> {
    let unshared = |recorded| Some(SharedBody { recorded, reach: Reach::Limited });
    let is_over = |recorded: &Recorded| {
        matches!(recorded, Recorded::Complete(_) | Recorded::Broken)
            || following == Following::Never
            || start.is_for_cache
    };

    let since = Instant::now();
    let ended = match (ended, following) {
        (None, Following::Never | Following::AfterStatus) => Some(recording.finish().await),
        (None, Following::Soon) => {
            // After a purge, later requests wait in vain until the flight ends.
            let purged = async {
                storing.context.engine.until_verdict(|| start.is_purged(storing.context, head)).await;
                sleep(LAST_CHANCE).await;
            };
            tokio::select! {
                biased;
                recorded = timeout(FOLLOW_AFTER, recording.finish()) => recorded.ok(),
                () = purged => None,
            }
        }
        (ended, _) => ended,
    };
    let mut ended = match ended {
        Some(recorded) if is_over(&recorded) => return unshared(recorded),
        ended => ended,
    };

    let freshness = head.freshness();
    let is_stream = following == Following::Immediately;
    let mut broadcast = Broadcast {
        context: storing.context,
        key: storing.key,
        start,
        head,
        received: since,
        // The application may have chosen a longer time than the headers.
        fresh: lifetime
            .filter(|_| !is_stream)
            .map(|lifetime| lifetime.max(freshness.lifetime).saturating_sub(freshness.age)),
        first_offer: if following == Following::AfterStatus {
            storing.context.config.limits.body_timeout
        } else {
            FOLLOW_AFTER
        },
        is_stream,
        hold: recording.hold(),
        outlet: None,
    };
    // Whoever has taken the head of a page is lost with it, unless it can be reproduced. Waiting costs little if the end is known to be near.
    // They wait only once, because this handler may always pause.
    if ended.is_none() && following == Following::Soon && recording.has_length() && !start.has_waited {
        tokio::select! {
            biased;
            recorded = recording.finish() => match recorded {
                Recorded::OverLimit => {
                    stream(StreamEvent::Stalled);
                    return None;
                }
                recorded => ended = Some(recorded),
            },
            is_offered = broadcast.until_moving() => if !is_offered {
                return None;
            },
        }
    }
    if !is_stream {
        broadcast.hold.spool().report_stall();
    }
    let recorded = match ended {
        Some(recorded) => recorded,
        None => tokio::select! {
            biased;
            recorded = recording.finish() => recorded,
            () = broadcast.until_outdated() => return None,
        },
    };
    if is_over(&recorded) {
        return unshared(recorded);
    }

    // From here on, the body is produced as fast as its clients read it.
    drop(recording);
    storing.context.release_permit();
    if following == Following::AfterStatus {
        let time_left = storing.context.config.limits.body_timeout.saturating_sub(since.elapsed());
        if timeout(time_left, broadcast.has_shareable_status()).await != Ok(true) {
            return unshared(recorded);
        }
    }
    let reach = broadcast.until_closed().await;
    let recorded = if broadcast.hold.spool().is_stopped() { Recorded::Broken } else { recorded };
    Some(SharedBody { recorded, reach })
}

struct Broadcast<'a> {
    context: &'a Context,
    key: &'a Key,
    start: &'a LeaderStart,
    head: &'a StoredResponse,
    received: Instant,
    /// The time after `received` for which its headers declare it fresh.
    fresh: Option<Duration>,
    /// The time after `received` by which it is offered, even if it has expired.
    first_offer: Duration,
    /// The application shares it as a stream, in which silence is normal.
    is_stream: bool,
    hold: Hold,
    outlet: Option<Outlet>,
}

/// The result of offering a body to all who wait.
#[derive(PartialEq, Eq)]
enum Gathered {
    /// They all read it, and later ones may too.
    All,
    /// Later requests must not receive it, or cannot be told about it.
    Closed,
    /// Another replica waits, and does not read it.
    ReplicaWaits,
}

impl Broadcast<'_> {
    fn tags(&self) -> Tags {
        self.start.window.tags(self.head.tags().to_vec())
    }

    /// Returns the verdict on keeping the body for this time.
    fn judge(&self, fresh: Duration) -> Validity {
        let lifetimes = Lifetimes { fresh, ..Lifetimes::default() };
        self.context.engine.judge_storing(&self.start.window, &self.tags(), &lifetimes, self.start.started)
    }

    fn is_purged(&self) -> bool {
        self.start.is_purged(self.context, self.head)
    }

    /// Returns whether no write concerns a request that joins now.
    fn is_current(&self) -> bool {
        self.context.engine.judge_joining(&self.start.window, &self.tags()).is_current()
    }

    /// Waits until it is time to offer the body again: after `pause`, or after a purge, for which later requests must not wait.
    async fn until_next_look(&self, pause: Duration) {
        let _ = timeout(pause, self.context.engine.until_verdict(|| self.is_purged())).await;
    }

    fn announce(&self) -> Served {
        let mut head = self.head.clone();
        if let Some(fresh) = self.start.provisional_time(self.context, self.head) {
            head.set_fresh_time(FreshTime::provisional(fresh));
        }
        let partial =
            PartialResponse { head, received: self.received, deadline: self.deadline(), hold: self.hold.clone() };
        (self.start.announce)(Some(Announcement::new(partial, self.head.tags(), &self.start.window)))
    }

    /// Offers the body, and waits until everybody has taken it, or until it has been stale for `stale`.
    async fn gather(&mut self, stale: Duration) -> Gathered {
        let limit = if self.is_purged() { GATHER_PURGED } else { GATHER };
        let served = self.announce();
        // The store keeps one offer per flight, and this one would replace that of the body which the flight shares.
        if !served.is_accepted() {
            return Gathered::Closed;
        }

        let here = timeout(limit, served.all());
        // Requests keep joining meanwhile, so a replica that does not answer must not hold an expired response open.
        let limit = limit.min(self.time_left(stale).saturating_add(LATE));
        let (here, elsewhere) = tokio::join!(here, timeout(limit, self.gather_replicas()));
        match elsewhere.unwrap_or(Gathered::ReplicaWaits) {
            _ if self.is_purged() => Gathered::Closed,
            Gathered::All if here.is_err() => Gathered::Closed,
            gathered => gathered,
        }
    }

    async fn gather_replicas(&mut self) -> Gathered {
        let engine = &self.context.engine;
        let Some(fence) = self.start.fence else { return Gathered::All };
        if engine.process_state().is_stopping() || has_passed(self.deadline()) {
            return Gathered::Closed;
        }
        if self.outlet.is_none() {
            let Some(transport) = engine.transport() else { return Gathered::ReplicaWaits };
            let trace = self.start.trace.as_ref().and_then(WorkTrace::id);
            let flight = (transport, self.key, fence);
            let limits = (Arc::clone(&self.context.shared.in_store), self.context.config.limits.body_timeout);
            let mut tags = self.tags();
            if self.start.provisional_time(self.context, self.head).is_some() {
                tags.set_provisional();
            }
            let outlets = &self.context.shared.outlets;
            self.outlet =
                Outlet::open(engine, outlets, flight, self.head, (tags, trace), self.hold.clone(), limits).await;
        }

        let Some(outlet) = &mut self.outlet else { return Gathered::Closed };
        let Some(offered) = outlet.offer(self.received.elapsed()).await else { return Gathered::Closed };
        outlet.all_served().await;
        if offered.is_current { Gathered::All } else { Gathered::Closed }
    }

    /// Waits for another chunk. Returns `false` if the flight must end without one, so that those who wait share another execution.
    async fn until_moving(&self) -> bool {
        let left = self.time_left(self.kept_stale());
        // A page without a lifetime has no time in which it could show that it moves.
        if left.is_zero() {
            return true;
        }

        let mut reader = self.hold.reader();
        reader.skip_to(u64::MAX);
        let end = async {
            self.until_next_look(left).await;
            sleep(LAST_CHANCE).await;
        };
        tokio::select! {
            biased;
            _ = reader.next(1) => true,
            () = end => false,
        }
    }

    /// Returns for how long the cache has a use for the response after it has expired. For so long it is worth its recording.
    fn kept_stale(&self) -> Duration {
        let freshness = self.head.freshness();
        let revalidation =
            if freshness.has_validator { self.context.config.cache.revalidation_window() } else { Duration::ZERO };
        freshness.stale_for().max(freshness.stale_if_error_for()).max(revalidation)
    }

    /// Keeps offering a body that may still be cached. Those who do not take it wait for that.
    async fn until_outdated(&mut self) {
        let (context, kept) = (self.context, self.kept_stale());
        loop {
            // The offer comes first, so that nobody who could take the body runs it again.
            self.gather(kept).await;
            let left = self.time_left(kept);
            if self.is_purged() || left.is_zero() {
                return;
            }
            tokio::select! {
                biased;
                // Only the end of the flight withdraws an offer, and without one, other replicas would wait for the whole recording.
                () = context.engine.process_state().until_stopping() => return,
                () = self.until_next_look(LOOK.min(left)) => {}
            }
        }
    }

    /// Returns the time after which nobody may take the body. Timers end the flight before, unless the process is paused.
    fn deadline(&self) -> Option<Instant> {
        let expiry = self.fresh.map(|fresh| fresh.saturating_add(self.kept_stale()).max(self.first_offer));
        let end = expiry.into_iter().chain(self.time_without_store()).min()?;
        self.received.checked_add(end.saturating_add(LATE))
    }

    /// Returns for how long after its head a body without a lease is shared. An invalidation on another replica would go unnoticed, also
    /// after the store is back.
    fn time_without_store(&self) -> Option<Duration> {
        (self.start.uncoordinated == Some(Uncoordinated::Unavailable))
            .then_some(self.context.config.limits.body_timeout)
    }

    /// Returns the time until the response has been stale for `stale`, by its own headers.
    fn time_left(&self, stale: Duration) -> Duration {
        self.fresh.map_or(Duration::MAX, |fresh| fresh.saturating_add(stale).saturating_sub(self.received.elapsed()))
    }

    /// Keeps offering a body that will not be cached.
    async fn until_closed(&mut self) -> Reach {
        let spool = Arc::clone(self.hold.spool());
        let mut window = pin!(sleep(self.join_window()));
        loop {
            // Requests keep joining while a replica does not answer.
            let is_stream = self.is_stream;
            let gathered = tokio::select! {
                biased;
                gathered = self.gather(Duration::ZERO) => gathered,
                () = spool.until_stalled(), if !is_stream => return Reach::All,
            };
            match gathered {
                Gathered::All if self.is_current() => {}
                Gathered::All | Gathered::Closed => return Reach::All,
                Gathered::ReplicaWaits if self.outlet.is_some() => return Reach::AllButAReplica,
                Gathered::ReplicaWaits => return Reach::Limited,
            }
            tokio::select! {
                biased;
                () = self.context.engine.process_state().until_stopping() => return Reach::All,
                () = spool.until_stalled(), if !self.is_stream => return Reach::All,
                () = &mut window => break,
                // The last reader may have left while another request was joining.
                () = spool.until_closing() => if !self.finds_reader().await {
                    return Reach::All;
                },
                // Later requests would wait in vain after an expiry too.
                _ = timeout(LOOK, self.context.engine.until_verdict(|| !self.is_current())) => {}
            }
        }

        // Requests that have just joined still wait for their confirmation.
        let _ = timeout(GATHER, self.announce().all()).await;
        Reach::All
    }

    /// Offers a closing body to the requests that have just joined. Returns whether it goes on for one of them.
    async fn finds_reader(&mut self) -> bool {
        if self.hold.spool().can_reopen() {
            self.gather(Duration::ZERO).await;
        }
        // More can have joined meanwhile. Each begins to read in its own task.
        let _ = timeout(GATHER, self.announce().all()).await;
        yield_now().await;
        self.hold.spool().can_reopen() && self.hold.spool().has_reader()
    }

    /// Returns for how long further requests may join.
    fn join_window(&self) -> Duration {
        let limits = &self.context.config.limits;
        let window = match (self.start.uncoordinated, self.time_without_store()) {
            (None, _) => limits.join_window,
            (_, Some(time)) => limits.join_window.min(time.saturating_sub(self.received.elapsed())),
            // Nothing can confirm later requests.
            (Some(_), None) => Duration::ZERO,
        };
        // A late request must not receive what the cache would no longer serve.
        let window = self.judge(window).limit().map_or(window, |limited| limited.fresh);
        let window = window.min(self.time_left(Duration::ZERO));
        // The flight would take the stream for work that hangs.
        window.min(limits.options.max_work.saturating_sub(self.start.started.elapsed() + 2 * GATHER))
    }

    /// Reads the reply to a unary call that is too large for the cache, and returns whether it is one message with the status `OK`.
    async fn has_shareable_status(&self) -> bool {
        let config = &self.context.config;
        let message = read_message(self.hold.reader(), config);
        let spool = self.hold.spool();
        let has_no_room = async {
            spool.until_closing().await;
            // It also closes at its end, after which the rest can be read without more room.
            if spool.is_complete() {
                pending::<()>().await;
            }
        };
        let trailers = tokio::select! {
            biased;
            trailers = message => trailers,
            () = has_no_room => None,
        };

        // An empty message stands for the one that was read.
        let classify = |trailers| config.semantics.classify(self.head, &[0; 5], Some(&trailers));
        trailers.map(classify) == Some(ResponseClass::Shareable)
    }
}

fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| deadline < Instant::now())
}

/// Returns the trailers of a body that consists of one message above `max_body`.
async fn read_message(mut reader: Reader, config: &Config) -> Option<HeaderMap> {
    let mut prefix = MessagePrefix::default();
    loop {
        let pause = config.semantics.idle_timeout(&config.limits, &prefix, reader.position());
        match timeout(pause, reader.next(usize::MAX)).await.ok()? {
            Next::Data(data) => prefix.push(&data),
            Next::Trailers(trailers) if prefix.message_length() == Some(reader.position()) => return Some(trailers),
            _ => return None,
        }
        if prefix.message_length().is_some_and(|length| length <= config.limits.max_body || reader.position() > length)
        {
            return None;
        }
    }
}
