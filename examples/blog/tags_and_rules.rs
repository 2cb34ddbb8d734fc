//! Tags behind a standby.
//!
//! A purge by tag causes no `RecentWrite`, because the tags of a page are known only after its query. So the routes that rely on tags
//! read from the primary, and rules keep the others on the standby.

use axum::extract::{MatchedPath, Request};
use tower_singleflight::Invalidation;

use crate::database::FromPrimary;

/// Every write that changes one of these routes has a rule.
const ON_STANDBY: [&str; 3] = ["/articles/{slug}/comments", "/profiles/{name}", "/user"];

/// Edits and favourites are left to their tags, which keep the lists that do not show the article.
pub fn invalidation() -> Invalidation {
    Invalidation::new()
        .route("POST /articles", ["/articles", "/search", "/topics", "/profiles/{name}", "/user"])
        .route("DELETE /articles/{slug}", ["/{*page}"])
        .route("PUT /user", ["/{*page}"])
        .route("/articles/{slug}/comments", ["/articles/{slug}/comments"])
        .route("/articles/{slug}/comments/{id}", ["/articles/{slug}/comments"])
}

pub async fn choose_server(route: MatchedPath, mut request: Request) -> Request {
    if !ON_STANDBY.contains(&route.as_str()) {
        request.extensions_mut().insert(FromPrimary);
    }
    request
}
