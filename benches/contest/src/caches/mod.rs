//! The configuration of each contender. README.md gives the reasons.

pub mod defaults;
pub mod hitbox;
pub mod purge;
pub mod singleflight;
pub mod tower_http_cache;
pub mod varnish;

use std::time::Duration;

type Routes = axum::Router<blog::database::Database>;

/// The time after a write within which each contender expects the standby to have applied it.
const SETTLE: Duration = Duration::from_secs(1);

/// How long a request waits for Redis. It is the default of tower-singleflight.
const REDIS_TIMEOUT: Duration = Duration::from_millis(250);

/// The size of a cache in the process, which holds all pages.
const LOCAL_ENTRIES: u64 = 10_000;
