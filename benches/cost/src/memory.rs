//! The memory that the layer needs for a request that waits for another one. It is measured on Linux only.

use std::{convert::Infallible, fs, future::pending, time::Duration};

use http::{Request, Response};
use tokio::{runtime::Runtime, time::sleep};
use tower::{Layer, Service, ServiceExt, service_fn};

use crate::{Body, cacheable};

const REQUESTS: u32 = 50_000;

async fn hang(_request: Request<Body>) -> Result<Response<Body>, Infallible> {
    pending().await
}

fn resident_bytes() -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim_end_matches("kB").trim().parse::<f64>().ok()? * 1024.0)
}

/// Returns the bytes per request. The requests never end, so that later ones cannot reuse their memory.
fn waiting<S>(runtime: &Runtime, service: S) -> Option<f64>
where
    S: Service<Request<Body>, Error = Infallible, Response: Send, Future: Send> + Clone + Send + 'static,
{
    let before = resident_bytes()?;
    for _ in 0..REQUESTS {
        runtime.spawn(service.clone().oneshot(cacheable()));
    }
    runtime.block_on(async { sleep(Duration::from_secs(2)).await });
    Some((resident_bytes()? - before) / f64::from(REQUESTS))
}

pub fn compare(runtime: &Runtime) {
    let inner = service_fn(hang);
    let current = current::SingleflightLayer::new(current::backend::Memory::new(), "cost").layer(inner);
    let baseline = baseline::SingleflightLayer::new(baseline::backend::Memory::new(), "cost").layer(inner);
    let bytes = (waiting(runtime, inner), waiting(runtime, current), waiting(runtime, baseline));
    if let (Some(bare), Some(current), Some(baseline)) = bytes {
        let (current, baseline) = (current - bare, baseline - bare);
        println!("memory that the layer adds to a waiting request");
        println!("waiting  {current:>7.0} B    baseline {baseline:>7.0} B    {:.2} x", current / baseline);
    }
}
