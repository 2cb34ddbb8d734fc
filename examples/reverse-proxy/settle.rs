//! The commands with which an operator settles an idempotency key whose outcome is unknown.

use std::time::Duration;

use clap::{Args, Subcommand, value_parser};
use http::{HeaderValue, Response, header::CONTENT_TYPE};
use tower::BoxError;
use tower_singleflight::{IdempotencyLayer, backend::Redis, idempotency::KeyState};

use crate::hop::NAME;

#[derive(Subcommand)]
pub enum Command {
    /// Print the state of an idempotency key, and exit.
    State(Key),
    /// Let the next retry of a write with an unknown outcome reach the upstream, because the write had no effect.
    Release(Key),
    /// Store the response for the retries of a write with an unknown outcome, because the write had its effect.
    Resolve {
        #[command(flatten)]
        key: Key,
        #[arg(value_parser = value_parser!(u16).range(200..600))]
        status: u16,
        #[arg(default_value = "")]
        body: String,
        #[arg(default_value = "application/json")]
        content_type: HeaderValue,
    },
}

#[derive(Args)]
pub struct Key {
    /// Value of the header that `--idempotency-scope` names.
    scope: String,
    /// Value of `Idempotency-Key`, without quotes.
    #[arg(id = "name", value_name = "KEY")]
    name: String,
}

impl Command {
    pub async fn run(&self, url: Option<&str>) -> Result<(), BoxError> {
        let url =
            url.ok_or("only keys in Redis can be settled: put the `--redis` of the proxies before the command")?;
        let redis = Redis::builder(NAME).budget(Duration::from_secs(10)).connect(url).await?;
        let keys = IdempotencyLayer::new(redis, NAME, |_| None::<&str>).handle();

        let previous = match self {
            Self::State(key) => {
                println!("{:?}", keys.state(&key.scope, &key.name).await?);
                return Ok(());
            }
            Self::Release(key) => keys.release(&key.scope, &key.name).await?,
            Self::Resolve { key, status, body, content_type } => {
                let response = Response::builder().status(*status).header(CONTENT_TYPE, content_type);
                keys.resolve(&key.scope, &key.name, response.body(body.clone())?).await?
            }
        };
        if previous != KeyState::Unknown {
            return Err(format!("nothing was changed, because the key is {previous:?} and not Unknown").into());
        }
        println!("settled");
        Ok(())
    }
}
