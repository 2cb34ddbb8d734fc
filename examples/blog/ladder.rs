//! The layer, on each step of the ladder of invalidation.

use std::{num::NonZeroUsize, time::Duration};

use axum::{
    Router,
    http::header::AUTHORIZATION,
    middleware::{map_request, map_response},
    response::Response,
};
use clap::ValueEnum;
use tower_singleflight::{CacheTags, Identity, Invalidation, PurgeTags, SingleflightLayer, backend::Redis};

use crate::{database::Database, tags_and_rules};

pub const TTL: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Step {
    /// Each request runs its query.
    NoLayer,
    /// A write invalidates only its own URI, so lists and related pages stay old.
    Ttl,
    /// Each write outdates all pages.
    Everything,
    /// A write outdates the routes that its rule names.
    Rules,
    /// A write outdates the pages that show what it has changed.
    Tags,
    /// For a standby: routes that rely on tags read from the primary, and rules cover the others.
    TagsAndRules,
}

/// Puts the layer in front of the routes. `adjust` lets a benchmark change its settings.
pub fn cache(
    routes: Router<Database>,
    step: Step,
    settle: Option<Duration>,
    max_executions: Option<NonZeroUsize>,
    redis: Redis,
    adjust: impl FnOnce(SingleflightLayer) -> SingleflightLayer,
) -> Router<Database> {
    let invalidation = match step {
        Step::NoLayer => return routes,
        Step::Ttl => Invalidation::new().own_uri(),
        // With tags, the default still covers a new handler that returns none.
        Step::Everything | Step::Tags => Invalidation::new(),
        Step::Rules => rules(),
        Step::TagsAndRules => tags_and_rules::invalidation(),
    };
    let layer = SingleflightLayer::new(redis, "pages")
        .ttl(TTL)
        .identity(Identity::new().partition_by(|request| request.headers.get(AUTHORIZATION).cloned()))
        .invalidation(invalidation)
        .cache_status(true);
    let layer = match settle {
        Some(window) => layer.settle(window),
        None => layer,
    };
    let layer = match max_executions {
        Some(limit) => layer.max_executions(limit.get()),
        None => layer,
    };

    let routes = match step {
        Step::Tags => routes,
        Step::TagsAndRules => routes.route_layer(map_request(tags_and_rules::choose_server)),
        _ => routes.layer(map_response(without_tags)),
    };
    routes.layer(adjust(layer))
}

/// Deleting an article and changing a profile have no rule: they are rare and change most routes, so they outdate everything.
fn rules() -> Invalidation {
    Invalidation::new()
        .route("POST /articles", ["/articles", "/search", "/topics", "/profiles/{name}", "/user"])
        .route("PUT /articles/{slug}", ["/articles", "/articles/{slug}", "/search", "/topics"])
        .route("/articles/{slug}/favorite", ["/articles", "/articles/{slug}"])
        .route("/articles/{slug}/comments", ["/articles/{slug}/comments"])
        .route("/articles/{slug}/comments/{id}", ["/articles/{slug}/comments"])
        .route("/articles/{slug}/reports", [])
}

/// The lower steps stand for a service whose handlers know nothing of the cache.
pub async fn without_tags(mut response: Response) -> Response {
    response.extensions_mut().remove::<CacheTags>();
    response.extensions_mut().remove::<PurgeTags>();
    response
}
