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
mod harm;
#[path = "../common/histories.rs"]
mod histories;
mod http;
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
