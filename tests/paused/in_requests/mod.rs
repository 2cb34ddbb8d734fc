//! A read's handler runs only inside a request, and so sees the tenant that outer middleware has put into a task-local value.

mod departures;
mod drivers;
mod parking;
mod permits;
mod refreshes;
mod stalls;

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Path,
    response::IntoResponse,
    routing::get,
};
use http::Request;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};
use tower::ServiceExt;
use tower_singleflight::{
    SingleflightLayer,
    backend::{Memory, MemoryOrRedis},
};

use crate::rig::{Endpoint, MOMENT, Server};

const SECOND: Duration = Duration::from_secs(1);
const HANGS: Duration = Duration::from_secs(3600);

tokio::task_local! {
    static TENANT: &'static str;
}

fn tenant() -> &'static str {
    TENANT.try_get().unwrap_or("nobody")
}

/// Runs a test with two replicas on `Memory`, and then with two on Redis.
async fn on_both(test: impl AsyncFn([MemoryOrRedis; 2])) {
    let memory = Memory::new();
    test([memory.replica().into(), memory.into()]).await;

    let server = Server::start();
    test([server.connect().await.into(), server.connect().await.into()]).await;
}

/// Two replicas with the routes `/{page}` and `/other/{page}`.
struct Shop {
    apps: [Router; 2],
    started: Arc<AtomicUsize>,
    /// Each handler holds a clone, as it would hold a connection.
    connection: Arc<()>,
}

impl Shop {
    /// The handler receives its page and the number of its execution, from 0.
    fn new<F: Future<Output: IntoResponse> + Send + 'static>(
        backends: [MemoryOrRedis; 2],
        set: impl Fn(SingleflightLayer) -> SingleflightLayer,
        handler: impl Fn(String, usize) -> F + Clone + Send + Sync + 'static,
    ) -> Self {
        let started = Arc::new(AtomicUsize::new(0));
        let connection = Arc::new(());
        let (count, pool) = (Arc::clone(&started), Arc::downgrade(&connection));
        let page = get(async move |Path(page)| {
            let _connection = pool.upgrade();
            handler(page, count.fetch_add(1, Ordering::Relaxed)).await
        });

        let routes = Router::new().route("/{page}", page.clone()).route("/other/{page}", page);
        let layer = |backend| set(SingleflightLayer::new(backend, "shop").ttl(60 * SECOND));
        let apps = backends.map(|backend| routes.clone().layer(layer(backend)).with_state(()));
        Self { apps, started, connection }
    }

    /// Each execution takes `time`.
    fn slow(backends: [MemoryOrRedis; 2], time: Duration) -> Self {
        Self::new(backends, |layer| layer, move |_, execution| page_after(time, execution))
    }

    /// Returns a request that advances only while the test polls it.
    fn request(&self, replica: usize, path: &str) -> Pin<Box<dyn Future<Output = String> + Send>> {
        let request = Request::get(format!("http://shop.test/{path}")).body(Body::empty()).unwrap();
        let response = TENANT.scope("acme", self.apps[replica].clone().oneshot(request));
        Box::pin(async {
            let body = to_bytes(response.await.unwrap().into_body(), usize::MAX).await;
            String::from_utf8(body.unwrap().into()).unwrap()
        })
    }

    /// Returns the page, or `None` if the client gives up.
    fn get(&self, replica: usize, path: &str, patience: Duration) -> JoinHandle<Option<String>> {
        let page = self.request(replica, path);
        tokio::spawn(async move { timeout(patience, page).await.ok() })
    }

    /// Lets a client wait in vain.
    async fn give_up(&self, replica: usize, path: &str, patience: Duration) {
        assert_eq!(self.get(replica, path, patience).await.unwrap(), None);
        sleep(MOMENT).await;
    }

    fn executions(&self) -> usize {
        self.started.load(Ordering::Relaxed)
    }

    /// Returns the number of handlers that have neither ended nor been dropped.
    fn held(&self) -> usize {
        Arc::strong_count(&self.connection) - 1
    }
}

async fn page_after(time: Duration, execution: usize) -> String {
    sleep(time).await;
    format!("{} {execution}", tenant())
}
