//! Random histories of values with tags, on any backend, and the results that a list of all purges predicts.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use proptest::prelude::*;
use tower_singleflight::{Group, backend::Backend};

/// The number of replicas, keys and tags.
const REPLICAS: usize = 2;
const KEYS: u8 = 3;
const TAGS: u8 = 3;

/// A value: its number, and a bit for each of its tags.
type Value = (usize, u8);

/// The values that a purge concerns.
#[derive(Clone, Copy, Debug)]
pub enum Purge {
    /// A bit for each tag.
    Tags(u8),
    All,
}

#[derive(Clone, Debug)]
pub enum Op {
    Put {
        key: u8,
        tags: u8,
    },
    /// Work that runs if there is no value, and purges by another replica meanwhile.
    Run {
        key: u8,
        tags: u8,
        meanwhile: Vec<Purge>,
    },
    Get {
        key: u8,
    },
    Purge(Purge),
    /// The store loses the list of purges.
    Lose,
    /// The replica loses its connection for messages.
    Reconnect,
}

/// An operation of one replica.
type On = (usize, Op);

fn purge() -> impl Strategy<Value = Purge> {
    prop_oneof![5 => (1..1_u8 << TAGS).prop_map(Purge::Tags), 1 => Just(Purge::All)]
}

pub fn histories(length: usize) -> impl Strategy<Value = Vec<On>> {
    let tags = 0..1_u8 << TAGS;
    let op = prop_oneof![
        3 => (0..KEYS, tags.clone()).prop_map(|(key, tags)| Op::Put { key, tags }),
        6 => (0..KEYS, tags, prop::collection::vec(purge(), 0..3))
            .prop_map(|(key, tags, meanwhile)| Op::Run { key, tags, meanwhile }),
        6 => (0..KEYS).prop_map(|key| Op::Get { key }),
        4 => purge().prop_map(Op::Purge),
        1 => Just(Op::Lose),
        1 => Just(Op::Reconnect),
    ];
    prop::collection::vec((0..REPLICAS, op), 1..length)
}

/// Returns the value that each operation returns.
pub fn expected(history: &[On]) -> Vec<Option<Value>> {
    let mut stored: HashMap<u8, Value> = HashMap::new();
    let purge = |stored: &mut HashMap<u8, Value>, purge: Purge| match purge {
        Purge::Tags(tags) => stored.retain(|_, value| value.1 & tags == 0),
        Purge::All => stored.clear(),
    };
    let result = |(number, (_, op)): (usize, &On)| match op {
        Op::Put { key, tags } => {
            stored.insert(*key, (number, *tags));
            None
        }
        Op::Run { key, tags, meanwhile } => {
            if let Some(value) = stored.get(key) {
                return Some(*value);
            }
            stored.insert(*key, (number, *tags));
            meanwhile.iter().for_each(|purged| purge(&mut stored, *purged));
            Some((number, *tags))
        }
        Op::Get { key } => stored.get(key).copied(),
        Op::Purge(purged) => {
            purge(&mut stored, *purged);
            None
        }
        Op::Lose => {
            stored.clear();
            None
        }
        Op::Reconnect => None,
    };
    history.iter().enumerate().map(result).collect()
}

/// The operations that differ between backends.
pub trait Replicas<B> {
    fn backend(&self, replica: usize) -> &B;
    /// Waits until the replica has stored its results.
    async fn settle(&self, replica: usize);
    /// Waits until all messages have arrived. That of a purge of everything ends later work, if it arrives late.
    async fn deliver(&self);
    async fn lose(&self);
    async fn reconnect(&mut self, replica: usize);
}

/// Runs a history on a backend. `run` names its keys and tags.
pub async fn on_backend<B: Backend + Clone>(
    replicas: &mut impl Replicas<B>,
    run: u32,
    history: &[On],
) -> Vec<Option<Value>> {
    let group = |backend: &B| {
        let names =
            move |tags: u8| (0..TAGS).filter(move |tag| tags & 1 << tag != 0).map(move |tag| format!("{run} {tag}"));
        let tags = move |value: &Value| names(value.1).collect::<Vec<_>>();
        (Group::<Value>::new(backend.clone(), run.to_be_bytes()).ttl(Duration::from_secs(3600)).tags(tags), names)
    };
    let purge = async |replicas: &_, replica: usize, purge| {
        let (group, names) = group(Replicas::backend(replicas, replica));
        match purge {
            Purge::Tags(tags) => group.purge_tags(names(tags)).await.unwrap(),
            Purge::All => {
                group.purge_all().await.unwrap();
                Replicas::deliver(replicas).await;
            }
        }
    };
    let mut results = Vec::new();
    for (number, (replica, op)) in history.iter().enumerate() {
        let other = (replica + 1) % REPLICAS;
        let (group, _) = group(replicas.backend(*replica));
        let mut result = None;
        match op {
            Op::Put { key, tags } => {
                // The replica then knows all purges so far.
                group.get([*key]).await.unwrap();
                group.put([*key], &(number, *tags)).await.unwrap();
            }
            Op::Run { key, tags, meanwhile } => {
                let (started, has_started) = tokio::sync::oneshot::channel();
                let (finish, finished) = tokio::sync::oneshot::channel::<()>();
                let value = (number, *tags);
                let work = move || async move {
                    let _ = started.send(());
                    let _ = finished.await;
                    Ok::<_, Infallible>(value)
                };
                let key = *key;
                let call = tokio::spawn(async move { group.run([key], work).await.unwrap() });
                if has_started.await.is_ok() {
                    for purged in meanwhile {
                        purge(replicas, other, *purged).await;
                    }
                }
                let _ = finish.send(());
                result = Some(call.await.unwrap());
                replicas.settle(*replica).await;
            }
            Op::Get { key } => result = group.get([*key]).await.unwrap().map(|shared| shared.value),
            Op::Purge(purged) => purge(replicas, *replica, *purged).await,
            Op::Lose => {
                purge(replicas, *replica, Purge::Tags(1)).await;
                replicas.lose().await;
            }
            Op::Reconnect => replicas.reconnect(*replica).await,
        }
        results.push(result);
    }
    results
}
