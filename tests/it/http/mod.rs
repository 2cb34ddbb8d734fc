//! The layer for HTTP.

mod after_revalidation;
#[cfg(feature = "axum")]
mod attackers;
mod axum;
mod body_key;
mod body_key_http1;
mod body_readers;
mod conditions;
mod executions;
mod flight;
mod framing;
mod graphql;
mod identity;
mod invalidation;
mod isolation;
mod large;
mod limits;
mod no_cache;
mod not_modified;
pub(crate) mod origin;
mod outdated;
mod ranges;
mod request_ids;
mod revalidate;
mod settings;
mod slow_origin;
mod stream;
mod stream_followers;
pub(crate) mod support;
mod tags;
mod task_locals;
mod tower;
mod two_layers;
mod unshared;
mod vary;
mod warm_up;
mod withdrawn;
