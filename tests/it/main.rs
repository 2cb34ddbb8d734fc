//! Behaviour on `Memory`, on a paused clock, without a network.

mod architecture;
mod early_refresh;
mod group;
mod group_codec;
mod group_codec_failures;
mod group_cycles;
mod group_errors;
mod group_slow;
mod group_tags;
mod group_writes;
mod grpc;
mod grpc_deadlines;
mod grpc_failures;
mod grpc_settings;
mod grpc_streams;
mod grpc_support;
mod grpc_tonic;
mod harm;
#[path = "../common/histories.rs"]
mod histories;
mod http_after_revalidation;
#[cfg(feature = "axum")]
mod http_attackers;
mod http_axum;
mod http_body_key;
mod http_body_key_http1;
mod http_body_readers;
mod http_conditions;
mod http_executions;
mod http_flight;
mod http_framing;
mod http_graphql;
mod http_identity;
mod http_invalidation;
mod http_isolation;
mod http_large;
mod http_limits;
mod http_no_cache;
mod http_not_modified;
mod http_origin;
mod http_outdated;
mod http_ranges;
mod http_request_ids;
mod http_revalidate;
mod http_settings;
mod http_slow_origin;
mod http_stream;
mod http_stream_followers;
mod http_support;
mod http_tags;
mod http_task_locals;
mod http_tower;
mod http_two_layers;
mod http_unshared;
mod http_vary;
mod http_warm_up;
mod http_withdrawn;
mod identity_headers;
mod live_page;
#[cfg(feature = "contract")]
#[path = "../common/lock_histories.rs"]
mod lock_histories;
#[cfg(feature = "contract")]
mod locks;
#[path = "../common/log.rs"]
mod log;
#[cfg(feature = "contract")]
#[cfg(feature = "json")]
mod max_executions;
mod memory;
mod monitoring;
mod never_silent;
mod settings;
mod shadow;
mod slow_backend;
mod spans;
mod stacks;
#[path = "../common/tag_histories.rs"]
mod tag_histories;
