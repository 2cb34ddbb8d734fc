//! Finds out whether a server has everything that this crate needs, and names what it lacks.

use std::time::Duration;

use redis::Value;
use tokio::time::Instant;

use super::{
    begin::BeginKind,
    error::Failure,
    script,
    server::Server,
    topology::slot::{Slot, slot_of},
};
use crate::{
    backend::{Begin, Begun, ErrorKind, Fence, Lifetimes, Owner, Record, Tags},
    key::Key,
    protocol::records::Guess,
};

impl Server {
    /// Tries the commands of the scripts, and caches a record, with a random key whose slot is `owned`.
    pub(super) async fn check(&self, owned: impl Fn(Slot) -> bool) -> Result<(), Failure> {
        self.connected().await?;
        let key = loop {
            let key = Key::builder("check").part(rand::random::<u128>().to_be_bytes()).finish();
            if owned(slot_of(&self.local.names.state(&key))) {
                break key;
            }
        };

        let server = self.tested();
        let (record, state) = self.local.names.record_and_state(&key);

        let args = [self.local.names.channel().as_bytes()];
        let keys = [&*record, &*state];
        let call = script::CHECK.call(&keys, &args);
        if let reply @ Value::Array(_) = server.commands.run(&call).await? {
            let (lacking, error): (String, String) =
                redis::from_redis_value_ref(&reply).map_err(|_| Failure::unexpected_reply(&reply))?;
            return Err(Failure::in_script(&lacking, &error));
        }

        let cached = server.check_flight(&key).await;
        // Nothing uses this key again.
        self.local.known.remove(key.digest());
        let removed = server.commands.command(redis::cmd("UNLINK").arg(record).arg(state)).await;
        cached.and(removed.map(drop))
    }

    /// Leads a flight, stores its result, and reads that both with a script and without one.
    async fn check_flight(&self, key: &Key) -> Result<(), Failure> {
        let owner = Owner(rand::random());
        let lease = Duration::from_secs(60);
        let begin = Begin { owner, lease, followed: Fence::NONE, refreshes: Fence::NONE, expects_record: false };
        let lost = || {
            Failure::new(
                ErrorKind::Refused,
                "redis did not return a record that it had just stored; raise maxmemory if it is evicting",
            )
        };
        let Some(Begun::Lead { fence, .. }) =
            self.begin(key, begin, Guess::default(), false, BeginKind::Plain).await?.begun
        else {
            return Err(lost());
        };

        let lifetimes = Lifetimes { fresh: lease, ..Lifetimes::default() };
        let record =
            Record { lifetimes, cost: Duration::ZERO, trace: None, tags: Tags::default(), payload: "check".into() };
        self.complete(key, owner, fence, &record, Instant::now()).await?;

        let answer = self.begin(key, begin, Guess::default(), true, BeginKind::Plain).await?;
        if answer.read.is_some() && self.get(key).await?.is_some() { Ok(()) } else { Err(lost()) }
    }
}
