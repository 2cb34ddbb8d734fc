//! PostgreSQL, and the responses to its errors.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use sqlx::PgPool;

#[derive(Clone)]
pub struct Database {
    pool: PgPool,
    queries: Arc<AtomicU64>,
}

impl Database {
    /// Connects, and creates the tables that are missing.
    pub async fn connect(url: &str) -> sqlx::Result<Self> {
        let pool = PgPool::connect(url).await?;
        sqlx::raw_sql(include_str!("schema.sql")).execute(&pool).await?;
        Ok(Self { pool, queries: Arc::default() })
    }

    /// Returns the pool for one query, which it counts.
    pub fn pool(&self) -> &PgPool {
        self.queries.fetch_add(1, Ordering::Relaxed);
        &self.pool
    }

    pub fn queries(&self) -> u64 {
        self.queries.load(Ordering::Relaxed)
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
