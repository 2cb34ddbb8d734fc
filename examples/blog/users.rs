//! Users and their profiles.

use axum::{
    Form,
    extract::{FromRequestParts, Path, State},
    http::{StatusCode, header::AUTHORIZATION, request::Parts},
};
use serde::Deserialize;
use sqlx::{query, query_scalar};

use crate::{
    database::{Database, Reader},
    page::{Reply, changed, shown},
};

/// The name in `Authorization: Bearer NAME`. It stands for the user that your authentication has verified.
pub struct User(pub String);

impl<S: Sync> FromRequestParts<S> for User {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let name = request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        name.map(|name| Self(name.to_owned())).ok_or((StatusCode::UNAUTHORIZED, "send `Authorization: Bearer NAME`\n"))
    }
}

#[derive(Deserialize)]
pub struct Profile {
    bio: String,
}

pub async fn profile(reader: Reader, Path(name): Path<String>) -> Reply {
    let sql = "SELECT json_build_object('name', name, 'bio', bio, 'articles', (SELECT count(*) FROM articles WHERE author = name))::text
               FROM users WHERE name = $1";
    let json = query_scalar(sql).bind(&name).fetch_one(reader.pool()).await?;
    shown(json, [format!("user:{name}"), format!("articles-by:{name}")])
}

pub async fn own_profile(reader: Reader, User(name): User) -> Reply {
    profile(reader, Path(name)).await
}

/// Registers the user, or changes their profile.
pub async fn save(State(database): State<Database>, User(name): User, Form(profile): Form<Profile>) -> Reply {
    let sql = "INSERT INTO users VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET bio = $2";
    query(sql).bind(&name).bind(profile.bio).execute(database.pool()).await?;
    changed([format!("user:{name}")])
}
