//! The stale window of a page counts from its first expiry, however many follow.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{Router, body::Body, extract::Request, response::Response};
use http_body_util::BodyExt;
use support::MS;
use tokio::time::{Instant, advance, sleep};
use tower::ServiceExt;
use tower_singleflight::{Invalidation, SingleflightLayer, backend::Memory};

use crate::rig::{Endpoint, MOMENT, Server};

const STALE: Duration = Duration::from_secs(10);

/// A write with this status expires its pages.
const OK: u16 = 200;

/// A write with this status has an unknown outcome.
const FAILED: u16 = 500;

/// The paths of a write and of the page that it expires: by its key, as a variant, and by the tag of a rule.
const TARGETS: [(&str, &str); 3] = [("/key", "/key"), ("/variant", "/variant"), ("/rule", "/list")];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Reader {
    InMemory,
    Running,
    /// It starts after the writes.
    Late,
    /// It starts after the writes, and skips them because the list of purges is long.
    Skipping,
}

const READERS: [Reader; 4] = [Reader::InMemory, Reader::Running, Reader::Late, Reader::Skipping];

/// A service whose pages show the number of writes so far.
struct Shop {
    server: Server,
    reader: Reader,
    writes: Arc<AtomicU64>,
    app: Router,
}

impl Shop {
    async fn start(reader: Reader) -> Self {
        let server = Server::start();
        let layer = match reader {
            Reader::InMemory => SingleflightLayer::new(Memory::new(), "shop"),
            _ => SingleflightLayer::new(server.connect().await, "shop"),
        };
        if reader == Reader::Skipping {
            layer.handle().purge_tags((0..1000).map(|number| number.to_string())).await.unwrap();
        }
        let writes = Arc::default();
        Self { server, reader, app: app(layer, Arc::clone(&writes)), writes }
    }

    /// Sends writes, each with its status and followed by a pause in milliseconds.
    async fn write(&self, path: &str, writes: &[(u16, u32)]) {
        for &(status, pause) in writes {
            self.writes.fetch_add(1, Relaxed);
            let request = Request::put(path).header("x-status", status).body(Body::empty()).unwrap();
            assert_eq!(self.app.clone().oneshot(request).await.unwrap().status(), status);
            sleep(pause * MS).await;
        }
    }

    async fn serves_current(&self, path: &str) -> bool {
        let app = match self.reader {
            Reader::InMemory | Reader::Running => self.app.clone(),
            _ => app(SingleflightLayer::new(self.server.connect().await, "shop"), Arc::clone(&self.writes)),
        };
        self.is_current_on(&app, path).await
    }

    async fn is_current_on(&self, app: &Router, path: &str) -> bool {
        let response = app.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
        let page = response.collect().await.unwrap().to_bytes();
        sleep(3 * MOMENT).await;
        page == self.writes.load(Relaxed).to_string()
    }
}

fn app(layer: SingleflightLayer, writes: Arc<AtomicU64>) -> Router {
    let handler = async move |request: Request| {
        let status = request.headers().get("x-status").map_or(OK, |status| status.to_str().unwrap().parse().unwrap());
        let mut response = Response::builder().status(status);
        if request.uri() == "/variant" {
            response = response.header("vary", "accept-language");
        }
        response.body(Body::from(writes.load(Relaxed).to_string())).unwrap()
    };
    let invalidation = Invalidation::new().own_uri().route("/rule", ["/list"]).expiring();
    Router::new()
        .fallback(handler)
        .layer(layer.ttl(100 * STALE).stale_while_revalidate(STALE).invalidation(invalidation))
}

/// Fails if a later write restarts the stale window, whatever the kinds and the number of the writes.
#[tokio::test(start_paused = true)]
async fn page_stays_outdated_after_further_expiries() {
    let histories: [&[(u16, u32)]; 6] = [
        &[(OK, 10_100), (OK, 0)],
        &[(OK, 10_100), (FAILED, 0)],
        &[(FAILED, 11_100), (OK, 0)],
        &[(OK, 510); 20],
        &[(FAILED, 1110); 10],
        &[(FAILED, 555); 20],
    ];
    let mut revived = Vec::new();
    for reader in READERS {
        let shop = Shop::start(reader).await;
        for (written, page) in TARGETS {
            assert!(shop.serves_current(page).await);
            for (index, writes) in histories.iter().enumerate() {
                shop.write(written, writes).await;
                if !shop.serves_current(page).await {
                    revived.push((reader, page, index));
                }

                // Replaces a provisional page, which would end by itself.
                sleep(6000 * MS).await;
                shop.serves_current(page).await;
            }
        }
    }
    assert_eq!(revived, []);
}

/// Fails if many expiries make a replica forget the pause before them, so that it takes the stale window for over.
#[tokio::test(start_paused = true)]
async fn hot_page_is_served_stale_after_frequent_or_bunched_expiries() {
    for reader in READERS {
        let shop = Shop::start(reader).await;
        // Skipped purges may hide a stamp, which would make the first page provisional.
        sleep(Duration::from_secs(70)).await;
        for (written, page) in TARGETS {
            assert!(shop.serves_current(page).await);
            for (quiet, count, pause) in
                [(30, 1, 0), (20, 20, 1), (0, 20, 400), (15, 2, 4000), (11, 12, 1), (11, 6, 1500)]
            {
                sleep(Duration::from_secs(quiet)).await;
                shop.write(written, &vec![(OK, pause); count]).await;
                assert!(!shop.serves_current(page).await, "{reader:?} waits for {page} after {count} × {pause} ms");
                assert!(shop.serves_current(page).await, "{reader:?} does not refresh {page}");
            }
        }
    }
}

/// Fails if an expiry takes itself for the first one because Redis has evicted the times of the earlier ones.
#[tokio::test(start_paused = true)]
async fn page_stays_outdated_after_its_state_is_evicted() {
    let shop = Shop::start(Reader::Running).await;
    assert!(shop.serves_current("/key").await);
    shop.write("/key", &[(OK, 10_100)]).await;

    for state in shop.server.keys().iter().filter(|name| name.ends_with(":s")) {
        shop.server.call(&["UNLINK", state]);
    }
    shop.write("/key", &[(OK, 0)]).await;
    assert!(shop.serves_current("/key").await);
}

/// Fails if each failure extends the window by a round trip, because it stores the stale page again.
#[tokio::test(start_paused = true)]
async fn failures_do_not_extend_stale_if_error() {
    let server = Server::start();
    let proxy = server.proxy();
    let executions = Arc::new(AtomicU64::new(0));
    let handler = async move || {
        let status = if executions.fetch_add(1, Relaxed) == 0 { OK } else { 500 };
        Response::builder().status(status).body(Body::empty()).unwrap()
    };
    let layer = SingleflightLayer::new(proxy.connect().await, "test").ttl(MOMENT).stale_if_error(STALE);
    let app = Router::new().fallback(handler).layer(layer).with_state(());
    let is_served = async || {
        let request = Request::get("http://a.test/").body(Body::empty()).unwrap();
        app.clone().oneshot(request).await.unwrap().status() == OK
    };

    assert!(is_served().await);
    let stored = Instant::now();
    proxy.delay(100 * MS);
    let mut last_served = stored;
    while is_served().await {
        last_served = Instant::now();
    }
    let age = last_served - stored;
    assert!((STALE / 2..STALE + 200 * MS).contains(&age), "served at the age of {age:?}");
}

/// Fails if a replica sets its estimate of Redis's clock by a message that has waited for it, which would restart the stale window.
#[tokio::test(start_paused = true)]
async fn pause_of_a_replica_does_not_extend_a_stale_window() {
    for earlier_writes in [&[(OK, 100)][..], &[]] {
        let shop = Shop::start(Reader::Running).await;
        assert!(shop.serves_current("/key").await);
        let proxy = shop.server.proxy();
        let paused = app(SingleflightLayer::new(proxy.connect().await, "shop"), Arc::clone(&shop.writes));
        shop.write("/rule", earlier_writes).await;
        assert!(shop.is_current_on(&paused, "/list").await);

        proxy.delay(100 * MS);
        shop.write("/rule", &[(OK, 10)]).await;
        proxy.delay(Duration::ZERO);
        advance(STALE).await;
        sleep(MOMENT).await;
        assert!(shop.is_current_on(&paused, "/list").await, "after {earlier_writes:?}");
    }
}
