//! PostgreSQL, and the responses to its errors.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use sqlx::PgPool;
use tower_singleflight::RecentWrite;

#[derive(Clone)]
pub struct Database {
    primary: PgPool,
    standby: Option<Standby>,
    queries: Arc<AtomicU64>,
}

#[derive(Clone)]
pub struct Standby {
    pub pool: PgPool,
    /// Whether pages that were written recently are read from the primary instead.
    pub primary_after_write: bool,
}

impl Database {
    /// Connects, and creates the tables that are missing.
    pub async fn connect(url: &str, standby: Option<Standby>) -> sqlx::Result<Self> {
        let primary = PgPool::connect(url).await?;
        sqlx::raw_sql(include_str!("schema.sql")).execute(&primary).await?;
        Ok(Self { primary, standby, queries: Arc::default() })
    }

    /// Returns the primary for one query, which it counts.
    pub fn pool(&self) -> &PgPool {
        self.queries.fetch_add(1, Ordering::Relaxed);
        &self.primary
    }

    pub fn queries(&self) -> u64 {
        self.queries.load(Ordering::Relaxed)
    }
}

/// Marks a request whose page may have been written recently, even without a `RecentWrite`.
#[derive(Clone)]
pub struct FromPrimary;

/// The server that a read uses: the standby if there is one, unless it may still lack a write to this page.
pub struct Reader {
    pool: PgPool,
    queries: Arc<AtomicU64>,
}

impl Reader {
    /// Returns the pool for one query, which it counts.
    pub fn pool(&self) -> &PgPool {
        self.queries.fetch_add(1, Ordering::Relaxed);
        &self.pool
    }
}

impl FromRequestParts<Database> for Reader {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, database: &Database) -> Result<Self, Infallible> {
        let is_recently_written = request.extensions.get::<RecentWrite>().is_some();
        let pool = match &database.standby {
            _ if request.extensions.get::<FromPrimary>().is_some() => &database.primary,
            Some(standby) if !(standby.primary_after_write && is_recently_written) => &standby.pool,
            _ => &database.primary,
        };
        Ok(Self { pool: pool.clone(), queries: Arc::clone(&database.queries) })
    }
}

/// A query that has failed, or has found no row.
pub struct QueryError(sqlx::Error);

impl From<sqlx::Error> for QueryError {
    fn from(error: sqlx::Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for QueryError {
    fn into_response(self) -> Response {
        let refusal = match self.0 {
            sqlx::Error::RowNotFound => (StatusCode::NOT_FOUND, "it does not exist, or is not yours to change\n"),
            sqlx::Error::Database(error) if error.is_foreign_key_violation() => {
                (StatusCode::NOT_FOUND, "the article or the user does not exist\n")
            }
            sqlx::Error::Database(error) if error.is_unique_violation() => {
                (StatusCode::CONFLICT, "it exists already\n")
            }
            error => {
                eprintln!("a query has failed: {error}");
                (StatusCode::INTERNAL_SERVER_ERROR, "the database has failed\n")
            }
        };
        refusal.into_response()
    }
}
