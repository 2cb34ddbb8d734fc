//! A request that receives a body while another request produces it, on this replica or on another one.

use std::{sync::Arc, time::Duration};

use http::HeaderMap;
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep, timeout};

use super::{
    broadcast::PartialResponse,
    respond::stored_to_response,
    submission::{LeaderAnswer, Submission},
};
use crate::{
    backend::FreshTime,
    engine::{
        Announcement, Answer, Call, Joined, OwnRefresh, Source, Start, Uncoordinated, WaiterHandle, Work, with_permit,
    },
    key::Key,
    middleware::{
        body::{
            follower::{Follower, Interruption, Patience, Rerun},
            reply_body::{Reply, ReplyBody},
            spool::reader::Reader,
        },
        context::Context,
        response::stored::StoredResponse,
        stream::StreamHead,
    },
    semantics::{grpc::message::is_grpc, shareable::is_stream},
};

/// How often a body continues with another execution. A handler whose body always fails at one place must not run once per client.
const MAX_RERUNS: u8 = 2;

/// The pause before a request joins again, after the stream of its flight has turned out to be gone.
const PAUSE: Duration = Duration::from_millis(50);

/// A stream that a request reads, with its own work in case that breaks off.
pub(super) struct Stream {
    pub(super) head: StoredResponse,
    reader: Reader,
    source: Source,
    work: Work<StoredResponse>,
    waiter: Option<WaiterHandle<StoredResponse>>,
}

/// The earlier streams of one request.
#[derive(Clone, Copy, Default)]
pub(super) struct Reruns {
    count: u8,
    last_cause: Option<Interruption>,
}

/// Why an announced stream cannot be read.
enum Unreadable {
    Gone,
    /// This layer does not know its format, or may not share it.
    Refused,
}

/// Opens the stream in an answer. If it is gone, joins again until there is another stream or another answer.
#[expect(clippy::result_large_err, reason = "the error is the usual result, which a box would make slower")]
pub(super) async fn open_stream(
    context: &Context,
    key: &Key,
    call: &Call,
    mut answered: Joined<StoredResponse>,
) -> Result<Stream, Joined<StoredResponse>> {
    let since = Instant::now();
    loop {
        let (Answer::Announced(announcement, work), waiter) = answered else { return Err(answered) };
        let leader = announcement.offer().map(|offer| offer.fence);
        // A healthy leader needs time to answer, however long the request has waited.
        let patience = call.after(since.elapsed()).patience().map(|left| left.max(context.engine.budget()));
        let opened = timeout(patience.unwrap_or(Duration::MAX), open(context, key, announcement)).await;
        let uncoordinated = match opened.unwrap_or(Err(Unreadable::Gone)) {
            Ok((head, reader, source)) => return Ok(Stream { head, reader, source, work, waiter }),
            Err(Unreadable::Refused) => Some(Uncoordinated::Uncacheable),
            // The lease of a leader that has vanished would have ended by now.
            Err(Unreadable::Gone) => (since.elapsed() > call.options.lease_ttl + Duration::from_secs(1))
                .then_some(Uncoordinated::Unavailable),
        };
        if let Some(reason) = uncoordinated {
            return Err((Answer::Uncoordinated(work, reason, None), None));
        }

        drop(waiter);
        sleep(PAUSE).await;
        let mut call = call.after(since.elapsed());
        if let (Some(leader), Some(Duration::ZERO)) = (leader, call.patience()) {
            call.silent_leader = leader;
        }
        answered = context.engine.coalesce(key.clone(), work, &call).await;
    }
}

async fn open(
    context: &Context,
    key: &Key,
    announcement: Announcement,
) -> Result<(StoredResponse, Reader, Source), Unreadable> {
    let (head, reader, source) = match announcement.offer() {
        None => {
            let partial =
                announcement.value.downcast_ref::<PartialResponse>().expect("a leader announces nothing else");
            if partial.is_overdue() {
                return Err(Unreadable::Gone);
            }
            (partial.head(), partial.hold.reader(), Source::JoinedHere)
        }
        Some(offer) => {
            let mut head =
                StreamHead::decode(&offer.payload, context.config.keys.shares_streams).ok_or(Unreadable::Refused)?;
            let transport = context.engine.transport().ok_or(Unreadable::Refused)?;
            let (reader, source) = match context.shared.outlets.reader(&head) {
                Some(reader) => (reader, Source::JoinedHere),
                None => {
                    let window = context.config.limits.join_window;
                    let reader = context.shared.mirrors.follow((transport, key), &head, context.space(), window).await;
                    (reader.ok_or(Unreadable::Gone)?, Source::JoinedElsewhere)
                }
            };
            // An offer does not say how much of its fresh time is left.
            head.response
                .set_fresh_time(FreshTime { length: Duration::ZERO, is_provisional: offer.tags.is_provisional() });
            (head.response, reader, source)
        }
    };
    if reader.is_stopped() { Err(Unreadable::Gone) } else { Ok((head, reader, source)) }
}

impl Stream {
    /// Returns the response with the body of this stream.
    pub(super) fn follow(self, context: Arc<Context>, submission: Submission, reruns: Reruns) -> Reply {
        let Self { head, reader, source, work, waiter } = self;
        let response = stored_to_response(&context.config, head.clone(), source);
        // Silence is normal in an event stream. A handler that pauses in every execution must not run more than twice for that.
        let has_paused = reruns.last_cause == Some(Interruption::Paused);
        let is_impatient = !has_paused && !is_stream(head.headers()) && !is_grpc(head.headers());
        let patience = is_impatient.then(|| Patience::new(context.config.limits.body_timeout));
        let rerun: Rerun = Box::new(move |cause, range| {
            let reruns = Reruns { count: reruns.count + 1, last_cause: Some(cause) };
            Box::pin(
                async move { Some(rerun(context, submission, work, range, reruns).await?.map(BodyExt::boxed_unsync)) },
            )
        });
        let follower = Follower::new(head, reader, waiter, (reruns.count < MAX_RERUNS).then_some(rerun), patience);
        response.map(|_| ReplyBody::following(follower))
    }
}

/// Joins the next flight, so that all clients of a broken stream share one execution. A request for a `range` runs on its own.
async fn rerun(
    context: Arc<Context>,
    mut submission: Submission,
    work: Work<StoredResponse>,
    range: Option<HeaderMap>,
    reruns: Reruns,
) -> Option<Reply> {
    // A body is polled outside all middleware, so this request has lost its task-local values, and must not take over another's work.
    let mut call = Call { waited: Duration::ZERO, stays_in_requests: false, ..submission.call.clone() };
    // The client has its head, so a refusal would not be a quick 503, but the loss of its body.
    if call.options.refuses_late {
        call.options.wait_timeout = None;
    }
    let answered = if range.is_some_and(|range| submission.request.ask_for_range(range)) {
        (Answer::Uncoordinated(work, Uncoordinated::Uncacheable, None), None)
    } else {
        context.engine.coalesce(submission.key.clone(), work, &call).await
    };
    let (answer, waiter) = match open_stream(&context, &submission.key, &call, answered).await {
        Ok(stream) => {
            return submission.request.selects(&stream.head)?.then(|| stream.follow(context, submission, reruns));
        }
        Err(answered) => answered,
    };

    // For the same reason, it leaves a refresh to the next request.
    drop(call.own_refresh.as_ref().and_then(OwnRefresh::take));

    let own = match answer {
        Answer::Value(stored, source) => match (source, submission.own_answer.take()) {
            (Source::Led | Source::Uncoordinated(_), Some(own)) => own,
            _ => {
                return submission
                    .request
                    .selects(&stored)?
                    .then(|| stored_to_response(&context.config, stored, source));
            }
        },
        Answer::Running(_) | Answer::NotShared => submission.own_answer.wait().await?,
        Answer::Uncoordinated(work, ..) => {
            tokio::spawn(async move { with_permit(&call, || work(Start::without_flight())).await.is_ok() });
            submission.own_answer.wait().await?
        }
        _ => return None,
    };
    let mut response = match own {
        LeaderAnswer::Response(response) => response.ok()?.response,
        LeaderAnswer::Delegated(sent) => sent.response().await.ok()?,
    };
    response.body_mut().set_waiter(waiter);
    Some(response)
}
