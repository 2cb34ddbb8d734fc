//! The log of the examples that are servers.

use std::io::stderr;

use tower_singleflight::Mode;
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

/// Writes warnings, or what `RUST_LOG` selects, to the standard error stream. The summaries of shadow mode have the level `INFO`.
pub fn write(mode: Mode) {
    let level = if mode == Mode::Shadow { LevelFilter::INFO } else { LevelFilter::WARN };
    let filter = EnvFilter::builder().with_default_directive(level.into()).from_env_lossy();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr).init();
}
