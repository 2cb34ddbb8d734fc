//! [`LivePage`], a live admin dashboard for operators.
//!
//! ```
//! # #[cfg(all(feature = "redis", feature = "axum"))]
//! # mod example {
//! # use std::time::Duration;
//! use axum::{Router, extract::Request, middleware::{Next, from_fn}, response::Response, routing::get};
//! use tower_singleflight::{SingleflightLayer, admin::LivePage, backend::Redis};
//!
//! # async fn product() {}
//! async fn require_login(request: Request, next: Next) -> Response {
//!     // Return 401 unless the session belongs to a colleague.
//!     next.run(request).await
//! }
//!
//! # async fn app() -> Result<Router, Box<dyn std::error::Error>> {
//! let redis = Redis::connect("redis://127.0.0.1/", "shop").await?;
//! let catalog = SingleflightLayer::new(redis.clone(), "catalog").ttl(Duration::from_secs(5));
//! let page = Router::new().nest_service("/singleflight", LivePage::new(redis)).layer(from_fn(require_login));
//! let app = Router::new().route("/products/{id}", get(product)).layer(catalog).merge(page);
//! # Ok(app) }
//! # }
//! ```
//!
//! The page covers all replicas that share the backend. It shows the executions in flight, the requests waiting for them, and the
//! reasons why responses are not shared. It can also look up a path in the cache, and purge paths, tags or everything. The
//! [observability guide](crate::docs::observability#the-live-page) describes it.
//!
//! **The page has no authentication.** Anyone who can open it sees the paths that clients request, and can purge everything. Put
//! it behind your own authentication, as in the example above.
//!
//! To purge everything, confirm with the application name. Locks and the results of strict jobs are kept. A purge that
//! cannot reach Redis is retried in the background. Cross-site requests cannot purge.
//!
//! The page is a tower service on a single path, so it also works in tonic or hyper. Each replica with the `admin`
//! feature appears under its host name or `HOSTNAME`, and remembers up to 2048 paths per layer, without query strings.
//! Only while the page is open, replicas send reports of a few kilobytes through Redis, at most twice a second.

mod overview;
mod page;
mod query;

pub use self::page::{LivePage, PageBody, PageFuture};
