//! The comments on an article.

use axum::{
    Form,
    extract::{Path, State},
};
use serde::Deserialize;
use sqlx::{query, query_as};

use crate::{
    database::{Database, Reader},
    page::{Reply, changed, shown},
    users::User,
};

#[derive(Deserialize)]
pub struct Comment {
    body: String,
}

/// Shows the latest 100 comments.
pub async fn list(reader: Reader, Path(slug): Path<String>) -> Reply {
    let sql = "WITH page AS (
                   SELECT id, author, bio AS author_bio, body FROM comments JOIN users ON name = author
                   WHERE slug = $1 ORDER BY id DESC LIMIT 100
               )
               SELECT to_json(ARRAY(SELECT page FROM page ORDER BY id DESC))::text, ARRAY(SELECT DISTINCT author FROM page)
               FROM articles WHERE slug = $1";
    let (json, authors): (String, Vec<String>) = query_as(sql).bind(&slug).fetch_one(reader.pool()).await?;

    let authors = authors.iter().map(|name| format!("user:{name}"));
    shown(json, authors.chain([format!("comments:{slug}")]))
}

pub async fn create(
    State(database): State<Database>,
    Path(slug): Path<String>,
    User(name): User,
    Form(comment): Form<Comment>,
) -> Reply {
    let sql = "INSERT INTO comments (slug, author, body) VALUES ($1, $2, $3)";
    query(sql).bind(&slug).bind(name).bind(comment.body).execute(database.pool()).await?;
    changed([format!("comments:{slug}")])
}

pub async fn delete(
    State(database): State<Database>,
    Path((slug, id)): Path<(String, i64)>,
    User(name): User,
) -> Reply {
    let sql = "DELETE FROM comments WHERE slug = $1 AND id = $2 AND author = $3 RETURNING id";
    query(sql).bind(&slug).bind(id).bind(name).fetch_one(database.pool()).await?;
    changed([format!("comments:{slug}")])
}
