//! The least that a hand-written cache does: a `HashMap`, or plain commands on Redis. It has the methods that the rows call on the crate.
//!
//! It coalesces nothing, and knows no tags, rules or variants. A purge deletes one key for each tag.

#![expect(clippy::disallowed_methods, reason = "such a cache reads the clock of the system")]

use std::{
    any::Any,
    cell::RefCell,
    collections::HashMap,
    convert::Infallible,
    fmt::Display,
    hash::Hash,
    marker::PhantomData,
    rc::Rc,
    str,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection, cmd, pipe};
use serde::{Serialize, de::DeserializeOwned};
use tower::{ServiceExt, service_fn};

use crate::interfaces::{
    inputs::{Handler, Payload, Request},
    operations::{Client, client},
    rows::Kind,
};

const TTL: Duration = Duration::from_secs(3600);

type Map = HashMap<Vec<u8>, (Instant, Box<dyn Any>)>;

#[derive(Clone)]
pub enum Store {
    Memory(Rc<RefCell<Map>>),
    Redis(MultiplexedConnection),
}

impl Store {
    pub async fn open(url: Option<&String>) -> Self {
        let Some(url) = url else { return Self::Memory(Rc::default()) };
        let patient = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let client = redis::Client::open(url.as_str()).expect("the address is valid");
        Self::Redis(client.get_multiplexed_async_connection_with_config(&patient).await.expect("redis answers"))
    }

    pub async fn drain(&self) {}

    async fn get<T: Clone + 'static>(&self, keys: &[Vec<u8>], decode: fn(Bytes) -> T) -> Vec<Option<T>> {
        match self {
            Self::Memory(map) => {
                let map = map.borrow();
                let now = Instant::now();
                keys.iter().map(|key| map.get(key).filter(|(end, _)| *end > now)?.1.downcast_ref().cloned()).collect()
            }
            Self::Redis(redis) => {
                let found: Vec<Option<Bytes>> =
                    cmd("MGET").arg(keys).query_async(&mut redis.clone()).await.expect("redis answers");
                found.into_iter().map(|bytes| bytes.map(decode)).collect()
            }
        }
    }

    async fn set<T: 'static>(&self, entries: impl IntoIterator<Item = (Vec<u8>, T)>, encode: fn(&T) -> Vec<u8>) {
        match self {
            Self::Memory(map) => {
                let end = Instant::now() + TTL;
                map.borrow_mut().extend(entries.into_iter().map(|(key, value)| (key, (end, Box::new(value) as _))));
            }
            Self::Redis(redis) => {
                let mut commands = pipe();
                for (key, value) in entries {
                    commands.set_ex(key, encode(&value), TTL.as_secs());
                }
                commands.exec_async(&mut redis.clone()).await.expect("redis answers");
            }
        }
    }

    async fn delete(&self, keys: &[Vec<u8>]) -> Result<(), Infallible> {
        match self {
            Self::Memory(map) => keys.iter().for_each(|key| drop(map.borrow_mut().remove(key))),
            Self::Redis(redis) => cmd("DEL").arg(keys).exec_async(&mut redis.clone()).await.expect("redis answers"),
        }
        Ok(())
    }

    pub fn client(&self, kind: Kind, _size: usize, handler: Handler) -> Client {
        let store = self.clone();
        client(service_fn(move |request| store.clone().serve(kind, request, handler.clone())))
    }

    async fn serve(self, kind: Kind, request: Request, handler: Handler) -> Result<Response<Payload>, Infallible> {
        let path = request.uri().path_and_query().map_or("", |it| it.as_str());
        let header = |name| request.headers().get(name).map_or(&[][..], |value| value.as_bytes());
        if let Some(service) = path.strip_suffix("/Set") {
            self.delete(&[[service.as_bytes(), b"/Get", &request.body().data].concat()]).await?;
            return handler.oneshot(request).await;
        }
        if request.method() == Method::PUT {
            self.delete(&[path.into()]).await?;
            return handler.oneshot(request).await;
        }

        let key = [path.as_bytes(), header("authorization"), header("idempotency-key"), &request.body().data].concat();
        let keys = [key];
        let Some(mut response) = self.get(&keys, decode_response).await.remove(0) else {
            let response = handler.oneshot(request).await?;
            self.set(keys.map(|key| (key, response.clone())), encode_response).await;
            return Ok(response);
        };

        let (status, range) = match kind {
            Kind::Head if request.method() == Method::HEAD => (StatusCode::OK, 0..0),
            Kind::Range if header("range") == b"bytes=100-199" => (StatusCode::PARTIAL_CONTENT, 100..200),
            Kind::Conditional if response.headers()["etag"] == header("if-none-match") => {
                (StatusCode::NOT_MODIFIED, 0..0)
            }
            _ => return Ok(response),
        };
        *response.status_mut() = status;
        Ok(response.map(|body| Payload::new(body.data.slice(range))))
    }

    pub fn handle(&self, _: Kind, _size: usize) -> &Self {
        self
    }

    pub async fn invalidate(&self, uri: String) -> Result<(), Infallible> {
        self.delete(&[uri.trim_start_matches("http://a.test").into()]).await
    }

    pub async fn purge_tags(&self, tags: Vec<String>) -> Result<(), Infallible> {
        self.delete(&Vec::from_iter(tags.into_iter().map(String::into_bytes))).await
    }

    pub fn group<T>(&self) -> Group<T> {
        Group(self.clone(), PhantomData)
    }

    /// Its only row is in memory, where this cache encodes nothing.
    pub fn binary_group<T>(&self) -> Group<T> {
        self.group()
    }

    pub async fn lock_and_unlock(&self, name: String) {
        let key = name.into_bytes();
        match self {
            Self::Memory(_) => self.set([(key.clone(), ())], |()| Vec::new()).await,
            Self::Redis(redis) => {
                let mut lock = cmd("SET");
                lock.arg(&key).arg(&["token", "NX", "EX", "60"]);
                assert!(lock.query_async::<bool>(&mut redis.clone()).await.expect("redis answers"));
            }
        }
        let Ok(()) = self.delete(&[key]).await;
    }
}

/// Writes a line for each header, an empty line, and the body.
fn encode_response(response: &Response<Payload>) -> Vec<u8> {
    let mut parts = Vec::new();
    for (name, value) in response.headers() {
        parts.extend([name.as_ref(), &b":"[..], value.as_bytes(), b"\n"]);
    }
    parts.extend([&b"\n"[..], &response.body().data]);
    parts.concat()
}

fn decode_response(bytes: Bytes) -> Response<Payload> {
    let mut head = Response::builder();
    let mut start = 1;
    for line in bytes.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty()) {
        let (name, value) = str::from_utf8(line).ok().and_then(|line| line.split_once(':')).expect("a header");
        head = head.header(name, value);
        start += line.len() + 1;
    }
    head.body(Payload::new(bytes.slice(start..))).expect("the response is valid")
}

pub struct Group<T>(Store, PhantomData<T>);

fn key_of(id: impl Display) -> Vec<u8> {
    format!("cost:{id}").into_bytes()
}

impl<T: Serialize + DeserializeOwned + Clone + 'static> Group<T> {
    fn encode(value: &T) -> Vec<u8> {
        serde_json::to_vec(value).expect("the value is JSON")
    }

    fn decode(bytes: Bytes) -> T {
        serde_json::from_slice(&bytes).expect("the value is JSON")
    }

    pub async fn get(&self, id: impl Display) -> Result<Option<T>, Infallible> {
        Ok(self.0.get(&[key_of(id)], Self::decode).await.remove(0))
    }

    pub async fn put(&self, id: impl Display, value: &T) -> Result<(), Infallible> {
        self.0.set([(key_of(id), value.clone())], Self::encode).await;
        Ok(())
    }

    pub async fn invalidate(&self, id: impl Display) -> Result<(), Infallible> {
        self.0.delete(&[key_of(id)]).await
    }

    pub async fn run<E>(&self, id: impl Display, work: impl AsyncFnOnce() -> Result<T, E>) -> Result<T, E> {
        if let Ok(Some(value)) = self.get(&id).await {
            return Ok(value);
        }
        let value = work().await?;
        let Ok(()) = self.put(id, &value).await;
        Ok(value)
    }

    pub async fn run_many<Id: Display + Hash + Eq, E>(
        &self,
        ids: Vec<Id>,
        load: impl AsyncFnOnce(Vec<Id>) -> Result<Vec<(Id, T)>, E>,
    ) -> Result<HashMap<Id, T>, E> {
        let found = self.0.get(&Vec::from_iter(ids.iter().map(key_of)), Self::decode).await;
        let mut values = HashMap::with_capacity(ids.len());
        let mut missing = Vec::new();
        for (id, value) in ids.into_iter().zip(found) {
            match value {
                Some(value) => drop(values.insert(id, value)),
                None => missing.push(id),
            }
        }

        if !missing.is_empty() {
            let loaded = load(missing).await?;
            self.0.set(loaded.iter().map(|(id, value)| (key_of(id), value.clone())), Self::encode).await;
            values.extend(loaded);
        }
        Ok(values)
    }

    pub async fn write<R>(&self, id: impl Display, write: impl Future<Output = R>) -> R {
        self.write_many([id], write).await
    }

    pub async fn write_many<R>(&self, ids: impl IntoIterator<Item: Display>, write: impl Future<Output = R>) -> R {
        let result = write.await;
        let Ok(()) = self.0.delete(&Vec::from_iter(ids.into_iter().map(key_of))).await;
        result
    }
}
