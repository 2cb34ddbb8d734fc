//! The commands that need the release cd9abcca.

use std::convert::Infallible;

use axum::{BoxError, response::Response};

use crate::{Replica, commands::Command, reply};

impl Replica {
    pub async fn execute_since_cd9abcca(&self, command: Command) -> Result<Response, BoxError> {
        Ok(match command {
            Command::WriteMany(keys) => reply(self.group().write_many(&keys, async { Ok::<_, Infallible>(()) }).await?),
            other => return Err(format!("this release has no {other:?}").into()),
        })
    }
}
