//! Behaviour on `Memory`, mostly on a paused clock.

mod architecture;
mod drain;
mod early_refresh;
mod fleet;
mod group;
mod group_codec;
mod group_codec_failures;
mod group_cycles;
mod group_errors;
mod group_faults;
mod group_keys;
mod group_settle;
mod group_slow;
mod group_tags;
mod group_writes;
mod grpc;
mod guides;
#[path = "../helpers/histories/mod.rs"]
mod histories;
mod http;
mod identity_headers;
mod leak_test;
mod limit_bypassed;
mod live_page;
mod locks;
mod long;
mod max_executions;
mod memory;
mod monitoring;
mod never_silent;
mod one_line;
mod outage_shares;
mod outgoing;
#[cfg(unix)]
mod production;
mod settings;
mod shadow;
mod shutdown;
mod spans;
mod stacks;
#[cfg(unix)]
mod test_command;
mod verify;
