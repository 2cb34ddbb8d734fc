//! The small service without the layer, and with groups that only run their work.

macro_rules! connect {
    ($url:expr) => {
        String::from($url)
    };
}

macro_rules! cached {
    ($router:ident, $backend:ident) => {{
        let _ = &$backend;
        $router
    }};
}

#[path = "../service.rs"]
mod service;

use std::{convert::Infallible, marker::PhantomData, time::Duration};

use service::main;

#[derive(Clone)]
struct Group<T>(PhantomData<T>);

impl<T> Group<T> {
    fn new<B>(_: B, _: &str) -> Self {
        Self(PhantomData)
    }

    fn ttl(self, _: Duration) -> Self {
        self
    }

    fn run<K, F>(&self, _: K, work: impl FnOnce() -> F) -> F {
        work()
    }

    fn run_borrowed<K, F>(&self, _: K, work: impl FnOnce() -> F) -> F {
        work()
    }

    fn write<K, F>(&self, _: K, write: F) -> F {
        write
    }

    async fn invalidate<K>(&self, _: K) -> Result<(), Infallible> {
        Ok(())
    }
}
