//! The primary with its content, and the lagging standby.

use std::time::Duration;

use sqlx::raw_sql;
use support::{MS, postgres::Postgres, wait::Polling};
use tokio::time::Instant;

use crate::standby::Progress;

/// How long after its commit the standby applies a write.
pub const LAG: Duration = Duration::from_millis(300);

/// The standby inherits these.
const SETTINGS: [&str; 3] = [
    // Further processes and compiled queries only add overhead if all cores are busy.
    "max_parallel_workers_per_gather = 0",
    "jit = off",
    // A delayed standby is never up to date, so it would soon cancel each query that conflicts with a write.
    "max_standby_streaming_delay = -1",
];

const UNDO_WRITES: &str = "
    DELETE FROM comments WHERE id > (SELECT max(last_comment) FROM seeded);
    UPDATE articles SET body = seeded.body FROM seeded WHERE articles.slug = seeded.slug AND articles.body <> seeded.body";

#[derive(Clone, Copy, PartialEq)]
pub enum Schema {
    /// The blog's own, whose expensive queries have no index.
    Plain,
    Indexed,
}

pub struct Databases {
    pub progress: Progress,
    pub standby: Postgres,
    pub primary: Postgres,
}

impl Databases {
    pub async fn start(schema: Schema) -> Self {
        let primary = Postgres::start(100);
        let mut connection = primary.connect().await;
        for setting in SETTINGS {
            raw_sql(sqlx::AssertSqlSafe(format!("ALTER SYSTEM SET {setting}"))).execute(&mut connection).await.unwrap();
        }
        let tables = include_str!("../../../examples/blog/schema.sql");
        let indexes = if schema == Schema::Indexed { include_str!("indexes.sql") } else { "" };
        for sql in ["SELECT pg_reload_conf()", tables, include_str!("seed.sql"), indexes, "VACUUM (FREEZE, ANALYZE)"] {
            raw_sql(sql).execute(&mut connection).await.unwrap();
        }

        let standby = primary.standby(LAG);
        Self { progress: Progress::watch(&primary, &standby).await, standby, primary }
    }

    /// Restores the content, so that no contender has longer pages than another.
    pub async fn reset(&self) {
        let mut connection = self.primary.connect().await;
        for sql in [UNDO_WRITES, "VACUUM"] {
            raw_sql(sql).execute(&mut connection).await.unwrap();
        }
        self.await_standby().await;
    }

    /// Waits until the standby has applied all writes so far.
    pub async fn await_standby(&self) {
        let now = Instant::now();
        let polling = Polling { timeout: Duration::from_secs(60), max_interval: 20 * MS };
        polling.until(true, async || self.progress.applied_until() > now).await;
    }
}
