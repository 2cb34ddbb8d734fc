//! [`LivePage`], a live admin dashboard for operators.
//!
//! ```
//! # #[cfg(all(feature = "redis", feature = "axum"))]
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), axum::BoxError> {
//! use std::time::Duration;
//!
//! use axum::{Router, extract::Request, http::StatusCode, middleware::{Next, from_fn}, response::Response, routing::get};
//! use tower_singleflight::{SingleflightLayer, admin::LivePage, backend::Redis};
//!
//! /// Refuses everyone until you add your own check of the request's session.
//! fn is_operator(_request: &Request) -> bool {
//!     false
//! }
//!
//! async fn require_login(request: Request, next: Next) -> Result<Response, StatusCode> {
//!     if is_operator(&request) { Ok(next.run(request).await) } else { Err(StatusCode::UNAUTHORIZED) }
//! }
//!
//! # async fn product() {}
//! fn app(redis: Redis) -> Router {
//!     let catalog = SingleflightLayer::new(redis.clone(), "catalog").ttl(Duration::from_secs(5));
//!     let page = Router::new().nest_service("/singleflight", LivePage::new(redis)).route_layer(from_fn(require_login));
//!     Router::new().route("/products/{id}", get(product)).layer(catalog).merge(page)
//! }
//! # let app = app(Redis::connect_lazy("redis://127.0.0.1:1/", "shop")?);
//! # for (method, path, status) in [
//! #     ("GET", "/singleflight", 401),
//! #     ("GET", "/singleflight/?data", 401),
//! #     ("POST", "/singleflight", 401),
//! #     ("GET", "/products/7", 200),
//! #     ("GET", "/missing", 404),
//! # ] {
//! #     let request = Request::builder().method(method).uri(path).body(axum::body::Body::empty())?;
//! #     assert_eq!(tower::ServiceExt::oneshot(app.clone(), request).await?.status(), status, "{method} {path}");
//! # }
//! # Ok(()) }
//! # #[cfg(not(all(feature = "redis", feature = "axum")))]
//! # fn main() {}
//! ```
//!
//! The page covers all replicas that share the backend. It shows the work that they save, the executions in flight, the
//! requests waiting for them, the reasons why responses are not shared, and the findings of
//! [`verify`](crate::SingleflightLayer::verify) and [shadow mode](crate::middleware#shadow-mode). It can also look up a
//! path in the cache, and purge paths, tags or everything.
//!
//! **The page has no authentication.** Anyone who can open it sees the paths that clients request, and can purge
//! everything. Put it behind your own authentication, as in the example above. An internal port is not enough, because
//! a website can reach it through an employee's browser (DNS rebinding).
//!
//! It shows the [build](crate::SingleflightLayer::build_id) of each replica. A lookup finds the pages of this replica's build, whoever has
//! stored them, on the routes and for the kinds of clients that this replica has served.
//!
//! The purge of a path reaches every build, host, query and variant, as [`invalidate_path`](crate::Handle::invalidate_path) does. Under
//! [`own_uri`](crate::Invalidation::own_uri), a path that no rule targets is purged only for the entered query and the hosts that this
//! replica knows, and the page names them. Patterns and paths over 8 kB are refused.
//!
//! To purge everything, confirm with the application name. Locks and the results of strict jobs are kept. A purge that
//! cannot reach Redis is shown as pending, and is retried in the background. Cross-site requests cannot purge.
//!
//! A replica that has not answered for 3 s is shown as missing for five minutes, and its counts stay in the totals meanwhile.
//!
//! The page is a tower service on a single path, so it also works in tonic or hyper. Each replica with the `admin` feature
//! appears under its host name or `HOSTNAME`, with its process id if that name is shared. It remembers up to 2048 paths per
//! layer, without query strings. Only while the page is open, replicas send reports of a few kilobytes through Redis, at most
//! twice a second. The reports contain those paths.

mod overview;
mod page;
mod query;

pub use self::page::{LivePage, PageBody, PageFuture};
