//! The responses of the handlers, with their tags.
//!
//! | tag | on the pages that show |
//! |---|---|
//! | `article:SLUG` | that article |
//! | `comments:SLUG` | its comments |
//! | `user:NAME` | the bio of that user |
//! | `articles` | which articles exist |
//! | `articles-by:NAME` | which articles that user has written |
//! | `favorites-of:NAME` | which articles that user likes |
//! | `topics` | which articles have a topic |
//! | `bodies` | which articles contain a word |

use axum::{
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use tower_singleflight::{CacheTags, PurgeTags};

use crate::database::QueryError;

pub type Reply = Result<Response, QueryError>;

/// Answers a read with the JSON that PostgreSQL has built.
pub fn shown(json: String, tags: impl IntoIterator<Item = String>) -> Reply {
    Ok((CacheTags::new(tags), [(CONTENT_TYPE, "application/json")], json).into_response())
}

/// Answers a write that has changed the pages with these tags.
pub fn changed(tags: impl IntoIterator<Item = String>) -> Reply {
    Ok((StatusCode::NO_CONTENT, PurgeTags::new(tags), ()).into_response())
}
