//! Shadow mode beside a service whose writes race with its reads. It must report the changes that nothing invalidates, and no others.

use std::{
    convert::Infallible,
    ops::AddAssign,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::{task::JoinSet, time::sleep};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{Invalidation, Mode, SingleflightLayer, backend::Memory};

use crate::net::Net;

const REQUESTS: u64 = 2000;
const PAGES: usize = 10;

#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// A write invalidates only its own page, instead of all.
    pub own_uri: bool,
    /// Messages to and from the store take time.
    pub has_network: bool,
    /// Each response depends on something outside the key.
    pub is_personal: bool,
}

#[derive(Debug, Default)]
pub struct Tally {
    /// The requests that would have received the response of another one.
    shared: u64,
    comparisons: u64,
    mismatches: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.shared += other.shared;
        self.comparisons += other.comparisons;
        self.mismatches += other.mismatches;
    }
}

impl Tally {
    pub fn assert_enough_comparisons(&self, _: &Plan) {
        assert!(self.shared > REQUESTS / 10 && 10 * self.comparisons >= 9 * self.shared, "{self:?}");
    }
}

/// Sends 200 requests a second to two replicas, of which 5 % write. A handler takes 50 ms, and uses the database at any time in those.
pub async fn run(plan: &Plan, seed: u64) -> Tally {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let net = Arc::new(Net::new(seed, false, false));
    let (store, versions) = (Memory::new(), Arc::<[AtomicU64; PAGES]>::default());
    let layers = [(); 2].map(|()| {
        let layer = if plan.has_network {
            SingleflightLayer::new(net.replica(&store), "test")
        } else {
            SingleflightLayer::new(store.replica(), "test")
        };
        let invalidation = if plan.own_uri { Invalidation::new().own_uri() } else { Invalidation::new() };
        layer.ttl(Duration::from_secs(60)).invalidation(invalidation).mode(Mode::Shadow)
    });

    let mut clients = JoinSet::new();
    for number in 0..REQUESTS {
        sleep(Duration::from_millis(net.below(10))).await;
        let (page, before, versions) = (net.below(PAGES as u64) as usize, net.below(51), Arc::clone(&versions));
        let visitor = if plan.is_personal { number } else { 0 };
        let handler = service_fn(move |request: Request<Full<Bytes>>| {
            let versions = Arc::clone(&versions);
            async move {
                sleep(Duration::from_millis(before)).await;
                let version = versions[page].fetch_add((request.method() == Method::PUT).into(), Relaxed);
                sleep(Duration::from_millis(50 - before)).await;
                Ok::<_, Infallible>(Response::new(Full::<Bytes>::from(format!("{version} for {visitor}"))))
            }
        });
        let method = if net.below(20) == 0 { Method::PUT } else { Method::GET };
        let request = Request::builder().method(method).uri(format!("http://a.test/{page}")).body(Full::default());
        let call = layers[net.below(2) as usize].layer(handler).oneshot(request.unwrap());
        clients.spawn(async { call.await.unwrap().into_body().collect().await.map(drop).unwrap() });
    }
    clients.join_all().await;
    sleep(Duration::from_secs(60)).await;

    let text = recorder.handle().render();
    let sum = |name: &str| -> u64 {
        let lines = text.lines().filter(|line| line.starts_with(&format!("singleflight_shadow_{name}_total")));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    };
    let tally = Tally {
        shared: sum("requests") - sum("executions"),
        comparisons: sum("comparisons"),
        mismatches: sum("mismatches"),
    };
    assert_eq!(tally.mismatches, if plan.is_personal { tally.comparisons } else { 0 }, "{tally:?}");
    tally
}
