//! The operations that are counted. Each checks its outcome, so that one that skips its work cannot pass for a cheap one.

use std::{convert::Infallible, fmt::Debug, future::ready, pin::Pin, sync::Arc};

use http::{Response, StatusCode};
use http_body_util::BodyExt;
use serde::{Serialize, de::DeserializeOwned};
use tower::{Service, ServiceExt};

use super::{
    inputs::{Handler, Request, names, products, read, text, write},
    meter::Meter,
    rows::{Kind, Operation},
};
use crate::cache::{Group, Store};

/// Sends a request, and returns the status and the length of its response.
pub type Client = Box<dyn Fn(Request) -> Pin<Box<dyn Future<Output = (StatusCode, usize)>>>>;

pub fn client<S, B>(service: S) -> Client
where
    S: Service<Request, Response = Response<B>, Error: Debug> + Clone + 'static,
    B: BodyExt<Error: Debug>,
{
    Box::new(move |request| {
        let response = service.clone().oneshot(request);
        Box::pin(async {
            let (head, body) = response.await.expect("the service answers").into_parts();
            (head.status, body.collect().await.expect("the body is complete").to_bytes().len())
        })
    })
}

pub async fn run(operation: Operation, size: usize, store: &Store, meter: &mut Meter) {
    match operation {
        Operation::Hit(kind) => hit(kind, size, store, meter).await,
        Operation::Miss(kind) => miss(kind, size, store, meter).await,
        Operation::Write(kind) => {
            let writes = async |send: &Client| {
                meter.count(|it| write(kind, it), async |it| assert_eq!(send(it).await.0, StatusCode::OK)).await;
            };
            invalidates(kind, size, read(kind, size, 0), store, writes).await;
        }
        Operation::InvalidateUri => {
            let uri = |number| format!("http://a.test/{number:0size$}");
            let page = http::Request::get(uri(0)).body(Default::default()).expect("the request is valid");
            let handle = store.handle(Kind::Page, size);
            let writes = async |_: &Client| {
                meter.count(uri, async |uri| handle.invalidate(uri).await.expect("the store answers")).await;
            };
            invalidates(Kind::Page, size, page, store, writes).await;
        }
        Operation::PurgeTags => {
            let handle = store.handle(Kind::Tags, size);
            let purge = async |tags| handle.purge_tags(tags).await.expect("the store answers");
            let writes = async |_: &Client| meter.count(|_| names("/items0/", size), purge).await;
            invalidates(Kind::Tags, size, read(Kind::Tags, size, 0), store, writes).await;
        }
        Operation::RunMiss => run_miss(store.group(), Arc::new(text(size)), store, meter).await,
        Operation::RunMissOfRows => run_miss(store.group(), Arc::new(products(size)), store, meter).await,
        Operation::RunMissWithPostcard => run_miss(store.binary_group(), Arc::new(text(size)), store, meter).await,
        Operation::RunHit | Operation::Get | Operation::Put | Operation::Invalidate | Operation::WriteOne => {
            one_value(operation, size, store, meter).await;
        }
        Operation::RunManyHits | Operation::RunManyMisses | Operation::WriteMany => {
            many_values(operation, size as u64, store, meter).await;
        }
        Operation::Lock => meter.count(|it| format!("{it:0size$}"), async |it| store.lock_and_unlock(it).await).await,
    }
}

async fn hit(kind: Kind, size: usize, store: &Store, meter: &mut Meter) {
    let handler = Handler::new(kind, size);
    let send = store.client(kind, size, handler.clone());
    let (first, expected) = match kind {
        Kind::Head => (Kind::Page, (StatusCode::OK, 0)),
        Kind::Range => (Kind::Page, (StatusCode::PARTIAL_CONTENT, 100)),
        Kind::Conditional => (Kind::Page, (StatusCode::NOT_MODIFIED, 0)),
        _ => (kind, (StatusCode::OK, handler.body_len())),
    };
    // The first response may only teach the layer what its key needs.
    for _ in 0..2 {
        send(read(first, size, 0)).await;
        store.drain().await;
    }

    let calls = handler.calls();
    let request = read(kind, size, 0);
    meter.count(|_| request.clone(), async |request| assert_eq!(send(request).await, expected)).await;
    assert_eq!(handler.calls(), calls);
}

async fn miss(kind: Kind, size: usize, store: &Store, meter: &mut Meter) {
    let handler = Handler::new(kind, size);
    let send = store.client(kind, size, handler.clone());
    let request = |number| read(kind, size, number);
    let operation = async |request| {
        assert_eq!(send(request).await, (StatusCode::OK, handler.body_len()));
        // Storing belongs to the miss, and must not share a round trip with the next one by chance.
        store.drain().await;
    };
    meter.count(request, &operation).await;

    operation(request(meter.operations() - 1)).await;
    assert_eq!(handler.calls(), meter.operations());
}

/// Checks that `page` is cached before the `writes`, and not after them.
async fn invalidates(kind: Kind, size: usize, page: Request, store: &Store, writes: impl AsyncFnOnce(&Client)) {
    let handler = Handler::new(kind, size);
    let send = store.client(kind, size, handler.clone());
    for _ in 0..2 {
        send(page.clone()).await;
        store.drain().await;
    }
    assert_eq!(handler.calls(), 1);

    writes(&send).await;
    let calls = handler.calls();
    send(page).await;
    assert_eq!(handler.calls(), calls + 1);
}

async fn run_miss<T>(group: Group<Arc<T>>, value: Arc<T>, store: &Store, meter: &mut Meter)
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let operation = async |key: u64| {
        let loaded = Arc::clone(&value);
        let Ok(returned) = group.run(key, || ready(Ok::<_, Infallible>(loaded))).await;
        assert!(Arc::ptr_eq(&returned, &value));
        store.drain().await;
    };
    meter.count(|number| number as u64, operation).await;
    assert!(group.get(0_u64).await.expect("the store answers").is_some());
}

async fn one_value(operation: Operation, size: usize, store: &Store, meter: &mut Meter) {
    let group = store.group::<Arc<String>>();
    let value = Arc::new(text(size));
    let removes = matches!(operation, Operation::Invalidate | Operation::WriteOne);
    let key = "k".repeat(if removes { size } else { 1 });
    let key = key.as_str();
    let put = async |()| group.put(key, &value).await.expect("the store answers");
    let is_cached = async || group.get(key).await.expect("the store answers").is_some();
    if !matches!(operation, Operation::Put) {
        put(()).await;
    }

    match operation {
        Operation::RunHit => {
            meter.count(drop, async |()| assert!(group.run(key, || ready(Err(()))).await.is_ok())).await
        }
        Operation::Get => meter.count(drop, async |()| assert!(is_cached().await)).await,
        Operation::Put => meter.count(drop, put).await,
        Operation::WriteOne => meter.count(drop, async |()| assert!(group.write(key, commit()).await.is_ok())).await,
        _ => meter.count(drop, async |()| group.invalidate(key).await.expect("the store answers")).await,
    }
    assert_eq!(is_cached().await, !removes);
}

async fn commit() -> Result<(), Infallible> {
    Ok(())
}

async fn many_values(operation: Operation, count: u64, store: &Store, meter: &mut Meter) {
    let group = store.group::<u64>();
    let load = async |ids: Vec<u64>| {
        let load = |ids: Vec<u64>| ready(Ok::<Vec<_>, Infallible>(ids.into_iter().map(|id| (id, id)).collect()));
        let Ok(values) = group.run_many(ids, load).await;
        assert_eq!(values.len() as u64, count);
        store.drain().await;
    };
    let batch = |number: usize| Vec::from_iter((0..count).map(|id| number as u64 * count + id));
    if !matches!(operation, Operation::RunManyMisses) {
        load(batch(0)).await;
    }

    match operation {
        Operation::RunManyHits => {
            let hits = async |ids| assert!(group.run_many(ids, |_| ready(Err::<Vec<_>, _>(()))).await.is_ok());
            meter.count(|_| batch(0), hits).await;
        }
        Operation::RunManyMisses => meter.count(batch, load).await,
        _ => {
            let write = async |ids| assert!(group.write_many(ids, commit()).await.is_ok());
            meter.count(|_| batch(0), write).await;
        }
    }
    let last = group.get(count - 1).await.expect("the store answers");
    assert_eq!(last.is_some(), !matches!(operation, Operation::WriteMany));
}
