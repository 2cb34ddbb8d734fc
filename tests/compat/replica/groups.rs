//! Builds the group of each [`Key`], and calls it.

use std::{rc::Rc, sync::Arc, time::Duration};

use tower_singleflight::{Group, KeyBuilder, Mode, group::GroupKey};

use crate::{
    DAY, DECADES, JITTER, Replica, SETTLE,
    commands::{Call, Key, Method, Value},
    limit,
};

impl Replica {
    pub fn group(&self) -> Group<Value> {
        let group = Group::new(self.redis.clone(), "values").ttl(DAY).lease_ttl(DAY).max_work(DAY);
        group.tags(|value: &Value| value.tags.clone())
    }

    pub fn settling_group(&self) -> Group<Value> {
        self.group().settle(SETTLE)
    }

    pub fn group_of(&self, key: &Key) -> Group<Value> {
        match key {
            Key::Version2(_) => self.group().version(2),
            Key::Stale(_) => self.group().stale_while_revalidate(DAY),
            Key::Shadow(_) => self.group().mode(Mode::Shadow),
            Key::Sampled(_) => self.group().mode(Mode::Shadow).shadow_sample(0.5),
            Key::Limited(name, _) => self.retain(self.group().max_executions(limit(name.clone()))),
            Key::Jittered(_) => self.group().ttl_jitter(JITTER),
            Key::ForErrors(_) => self.group().ttl(Duration::from_millis(1)).stale_if_error(DAY),
            Key::Settling(_) => self.settling_group(),
            Key::Lasting(_) => self.group().ttl(DECADES),
            _ => self.group(),
        }
    }

    pub async fn call(&self, Call { method, key, mut result }: Call) -> Result<Value, ()> {
        let group = self.group_of(&key);
        // Stands for a connection that the caller lends.
        let lent = &mut result;
        match method {
            Method::Run => {
                let work = Arc::clone(&self.work);
                group.run(&key, async move || work.run(result).await.ok_or(())).await
            }
            Method::RunBorrowed => group.run_borrowed(&key, || self.query(lent)).await,
            Method::Write => group.write(&key, self.query(lent)).await,
        }
    }

    async fn query(&self, result: &mut Option<Value>) -> Result<Value, ()> {
        self.work.run(result).await.take().ok_or(())
    }
}

impl GroupKey for Key {
    fn add_to(&self, key: KeyBuilder) -> KeyBuilder {
        match self {
            Self::Number(number) | Self::Version2(number) | Self::Stale(number) | Self::Lasting(number) => {
                number.add_to(key)
            }
            Self::Shadow(number) | Self::Sampled(number) | Self::Limited(_, number) => number.add_to(key),
            Self::Jittered(number) | Self::ForErrors(number) | Self::Settling(number) => number.add_to(key),
            Self::Negative(number) => number.add_to(key),
            Self::Text(text) => text.add_to(key),
            Self::Pair(text, number) => (text, number).add_to(key),
            Self::Optional(optional) => optional.add_to(key),
        }
    }
}

/// Stops compiling if one of these methods requires `Send` or `'static`. The check of the API does not compare bounds.
#[allow(dead_code, reason = "the compiler is the test")]
async fn work_may_be_local(group: &Group<u64>, local: &Rc<u64>) {
    let _: Result<u64, &Rc<u64>> = group.run_borrowed(1, || async { Err(local) }).await;
    let _: Result<&Rc<u64>, &Rc<u64>> = group.write(1, async { Ok(local) }).await;
}
