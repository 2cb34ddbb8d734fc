//! The response extensions with which handlers name tags.

/// Tags a response, so that a write with the same tag in [`PurgeTags`] purges it.
///
/// An axum handler returns it as a part of its response, and any other service inserts it into the response's extensions. Any string is
/// a tag, and clients never see it. A response with more than 500 tags is not shared.
///
/// The log warns if a response lacks the tag of a `Group` value that it uses, unless the `Group` is called in a spawned task.
///
/// ```
/// # #[cfg(feature = "axum")] {
/// use axum::response::IntoResponse;
/// use tower_singleflight::CacheTags;
///
/// async fn list() -> impl IntoResponse {
///     (CacheTags::new(["articles", "article:Café crème"]), "one article")
/// }
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct CacheTags(Vec<String>);

/// Purges the responses with these [tags](CacheTags) after a write with any status, before its client receives the response.
///
/// The purge reaches all replicas, and covers the responses with the same layer name: on all hosts, or under
/// [`own_uri`](crate::Invalidation::own_uri) on that of the request. A write that returns it counts as having a rule, so it no
/// longer invalidates everything. Return `PurgeTags::default()` from a write that changes no other page. It does not reach the
/// values of a `Group`, which need [`purge_tag`](crate::Handle::purge_tag).
///
/// A gRPC handler inserts it into the extensions of its reply. It then covers all hosts of that layer, provided that the method is a
/// [write](crate::GrpcSingleflightLayer::writes).
///
/// ```
/// # #[cfg(feature = "axum")] {
/// use axum::{extract::Path, response::IntoResponse};
/// use tower_singleflight::PurgeTags;
///
/// async fn update(Path(slug): Path<String>) -> impl IntoResponse {
///     (PurgeTags::new([format!("article:{slug}")]), "saved")
/// }
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct PurgeTags(Vec<String>);

macro_rules! tag_list {
    ($name:ident) => {
        impl $name {
            /// Returns a list of these tags. `default()` returns an empty one.
            pub fn new(tags: impl IntoIterator<Item: AsRef<str>>) -> Self {
                Self(tags.into_iter().map(|tag| tag.as_ref().to_owned()).collect())
            }

            /// Returns the tags.
            pub fn iter(&self) -> impl Iterator<Item = &str> {
                self.0.iter().map(String::as_str)
            }
        }

        /// Adds the tags to those that the response already has.
        #[cfg(feature = "axum")]
        impl axum::response::IntoResponseParts for $name {
            type Error = std::convert::Infallible;

            fn into_response_parts(
                self,
                mut response: axum::response::ResponseParts,
            ) -> Result<axum::response::ResponseParts, Self::Error> {
                response.extensions_mut().get_or_insert_default::<Self>().0.extend(self.0);
                Ok(response)
            }
        }

        #[cfg(feature = "axum")]
        impl axum::response::IntoResponse for $name {
            fn into_response(self) -> axum::response::Response {
                (self, ()).into_response()
            }
        }
    };
}

tag_list!(CacheTags);
tag_list!(PurgeTags);
