//! Articles, their lists, and what readers do with them.

use axum::{
    Form,
    extract::{Path, Query, State},
};
use serde::Deserialize;
use sqlx::{query, query_as, query_scalar};

use crate::{
    database::{Database, Reader},
    page::{Reply, changed, shown},
    users::User,
};

#[derive(Deserialize)]
pub struct Filter {
    author: Option<String>,
    topic: Option<String>,
    favorited_by: Option<String>,
    limit: Option<u32>,
    offset: Option<u32>,
}

#[derive(Deserialize)]
pub struct Search {
    q: String,
}

#[derive(Deserialize)]
pub struct NewArticle {
    slug: String,
    topic: String,
    body: String,
}

#[derive(Deserialize)]
pub struct Edit {
    topic: String,
    body: String,
}

/// Shows a page of the articles that match, newest first, and their total.
pub async fn list(reader: Reader, Query(filter): Query<Filter>) -> Reply {
    let sql = "WITH matching AS NOT MATERIALIZED (
                   SELECT * FROM shown_articles
                   WHERE ($1 IS NULL OR author = $1) AND ($2 IS NULL OR topic = $2) AND ($3 IS NULL OR $3 = ANY (favorited_by))
               ), page AS (SELECT * FROM matching ORDER BY id DESC LIMIT $4 OFFSET $5)
               SELECT json_build_object('total', count(*), 'articles', ARRAY(SELECT page FROM page ORDER BY id DESC))::text,
                   ARRAY(SELECT 'article:' || slug FROM page UNION SELECT 'user:' || author FROM page)
               FROM matching";
    let (json, mut tags): (String, Vec<String>) = query_as(sql)
        .bind(&filter.author)
        .bind(&filter.topic)
        .bind(&filter.favorited_by)
        .bind(i64::from(filter.limit.unwrap_or(20).min(100)))
        .bind(i64::from(filter.offset.unwrap_or(0)))
        .fetch_one(reader.pool())
        .await?;

    // A list also changes when an article that it does not show enters or leaves its filter.
    tags.push(filter.author.map_or("articles".into(), |name| format!("articles-by:{name}")));
    tags.extend(filter.topic.map(|_| "topics".into()));
    tags.extend(filter.favorited_by.map(|name| format!("favorites-of:{name}")));
    shown(json, tags)
}

/// Shows the number of articles for each topic.
pub async fn topics(reader: Reader) -> Reply {
    let sql = "SELECT coalesce(jsonb_object_agg(topic, count), '{}')::text
               FROM (SELECT topic, count(*) FROM articles GROUP BY topic) AS topics";
    shown(query_scalar(sql).fetch_one(reader.pool()).await?, ["articles".into(), "topics".into()])
}

/// Shows the slugs of the newest 20 articles that contain all words, and the total.
///
/// It has no index on purpose: parsing every article makes it the expensive query of the goodput benchmark.
pub async fn search(reader: Reader, Query(search): Query<Search>) -> Reply {
    let sql = "SELECT json_build_object('total', count(*), 'slugs', coalesce((array_agg(slug ORDER BY id DESC))[:20], '{}'))::text
               FROM articles WHERE to_tsvector('english', body) @@ plainto_tsquery('english', $1)";
    shown(query_scalar(sql).bind(search.q).fetch_one(reader.pool()).await?, ["articles".into(), "bodies".into()])
}

pub async fn read(reader: Reader, Path(slug): Path<String>) -> Reply {
    let sql = "SELECT to_json(shown_articles)::text, author FROM shown_articles WHERE slug = $1";
    let (json, author): (String, String) = query_as(sql).bind(&slug).fetch_one(reader.pool()).await?;
    shown(json, [format!("article:{slug}"), format!("user:{author}")])
}

pub async fn create(State(database): State<Database>, User(name): User, Form(article): Form<NewArticle>) -> Reply {
    let sql = "INSERT INTO articles (slug, author, topic, body) VALUES ($1, $2, $3, $4)";
    query(sql).bind(article.slug).bind(&name).bind(article.topic).bind(article.body).execute(database.pool()).await?;
    // A 404 is not cached, so the pages of the new article need no purge.
    changed(["articles".into(), format!("articles-by:{name}")])
}

pub async fn update(
    State(database): State<Database>,
    Path(slug): Path<String>,
    User(name): User,
    Form(edit): Form<Edit>,
) -> Reply {
    let sql = "UPDATE articles SET topic = $3, body = $4 WHERE slug = $1 AND author = $2 RETURNING id";
    query(sql).bind(&slug).bind(name).bind(edit.topic).bind(edit.body).fetch_one(database.pool()).await?;
    changed([format!("article:{slug}"), "topics".into(), "bodies".into()])
}

pub async fn delete(State(database): State<Database>, Path(slug): Path<String>, User(name): User) -> Reply {
    let sql = "DELETE FROM articles WHERE slug = $1 AND author = $2 RETURNING id";
    query(sql).bind(&slug).bind(&name).fetch_one(database.pool()).await?;
    changed([format!("article:{slug}"), format!("comments:{slug}"), "articles".into(), format!("articles-by:{name}")])
}

pub async fn favorite(State(database): State<Database>, Path(slug): Path<String>, User(name): User) -> Reply {
    let sql = "INSERT INTO favorites VALUES ($1, $2) ON CONFLICT DO NOTHING";
    query(sql).bind(&slug).bind(&name).execute(database.pool()).await?;
    changed([format!("article:{slug}"), format!("favorites-of:{name}")])
}

pub async fn unfavorite(State(database): State<Database>, Path(slug): Path<String>, User(name): User) -> Reply {
    let sql = "DELETE FROM favorites WHERE slug = $1 AND reader = $2 RETURNING slug";
    query(sql).bind(&slug).bind(&name).fetch_one(database.pool()).await?;
    changed([format!("article:{slug}"), format!("favorites-of:{name}")])
}

/// Reports an article to the moderators, which changes no page.
pub async fn report(State(database): State<Database>, Path(slug): Path<String>, User(name): User) -> Reply {
    query("INSERT INTO reports VALUES ($1, $2)").bind(slug).bind(name).execute(database.pool()).await?;
    changed([])
}
