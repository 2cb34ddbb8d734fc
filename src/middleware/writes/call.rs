//! Invalidates after a gRPC write, before its client receives the status.

use std::sync::Arc;

use http::{HeaderMap, Response};
use http_body::Body;

use super::{
    ending::{End, ReadAhead},
    target::{Target, is_unknown_outcome},
};
use crate::{
    middleware::{body::frames::AnyBody, config::tag_extensions::PurgeTags},
    semantics::grpc::response::may_have_committed,
};

/// Returns a reply that purges the targets of its call before it ends.
pub(super) async fn purge_before_status(target: Arc<Target>, response: Response<AnyBody>) -> Response<AnyBody> {
    if let Some(tags) = response.extensions().get::<PurgeTags>() {
        target.reply_tags.get_or_init(|| tags.clone());
    }
    if is_unknown_outcome(response.status()) || may_have_committed(response.headers()) {
        target.doubt(&HeaderMap::new(), None).await;
        return response;
    }
    if !response.status().is_success() || is_failure(response.headers()) {
        return response;
    }
    // No trailers will follow.
    if response.headers().contains_key("grpc-status") || response.body().is_end_stream() {
        target.purge_by_rules().await;
        return response;
    }

    let context = Arc::clone(&target.context);
    response.map(|body| ReadAhead::new(body, None).ending_with(&context, async move |end| conclude(&target, end).await))
}

async fn conclude(target: &Arc<Target>, end: End) {
    // A stream that fails after some messages may have applied a part of its writes.
    if !matches!(&end, End::Complete { has_data: false, trailers: Some(trailers) } if is_failure(trailers)) {
        target.purge_by_rules().await;
    }
    match end {
        End::Complete { trailers, .. } if !trailers.as_ref().is_some_and(may_have_committed) => {
            target.wait_for_near_caches().await;
        }
        End::Complete { .. } | End::Broken => target.doubt(&HeaderMap::new(), None).await,
        // An upstream server learns of the cancellation later, and may commit until then.
        End::Abandoned => target.doubt_later(),
    }
}

fn is_failure(fields: &HeaderMap) -> bool {
    fields.get("grpc-status").is_some_and(|code| code != "0")
}
