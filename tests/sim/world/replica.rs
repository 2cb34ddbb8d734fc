//! One process of the service, with the real layer on the real backend `Redis`.
//!
//! Each has a paused runtime of its own. So freezing it stops all its tasks and timers, and killing it drops them.

use std::{sync::Arc, time::Duration};

use http::{Request, Response};
use http_body_util::BodyExt;
use simulated_redis::stepped::Network;
use tokio::{
    runtime::{Builder, Runtime},
    task::{AbortHandle, JoinHandle},
    time::{Instant, advance, sleep},
};
use tower::{BoxError, Layer, ServiceExt, service_fn, util::BoxCloneService};
use tower_singleflight::{
    Handle, HttpCaching, Limits, Overload, RequestKey, SingleflightLayer,
    backend::{Backend, Memory, Redis},
};

use crate::{
    blocking::BlockingTurns,
    client::{AnyBody, Client, RequestId, Service, request_id},
    clock::{self, Ms, duration},
    feature::Feature::*,
    handler::{TENANT, handle},
    ladder,
    scenario::Scenario,
    world::World,
};

pub struct Replica {
    /// `None` once the process has let go of its service.
    app: Option<App>,
    runtime: Runtime,
    turns: BlockingTurns,
    /// The time of the world on the clock of the runtime.
    time: Ms,
}

struct App {
    service: Service,
    backend: Option<Redis>,
}

impl Replica {
    /// Starts a process. Without a network to Redis, it has no layer.
    pub fn start(world: &Arc<World>, process: usize, network: Option<&Network>) -> Self {
        let mut builder = Builder::new_current_thread();
        let turns = BlockingTurns::install(&mut builder);
        let runtime = builder.enable_time().start_paused(true).build().expect("a runtime without IO starts");

        let app = runtime.block_on(async { App::new(world, process, network) });
        Self { app: Some(app), runtime, turns, time: clock::now() }
    }

    /// Accepts a request. Aborting the task disconnects its client.
    pub fn accept(&self, client: Client) -> AbortHandle {
        let service = self.app.as_ref().expect("the process serves").service.clone();
        self.runtime.spawn(client.run(service)).abort_handle()
    }

    /// Runs all tasks until they are idle. After a freeze, its clock jumps to the present first.
    pub fn step(&mut self) {
        let frozen = clock::now() - self.time;
        self.time = clock::now() + 1;
        self.runtime.block_on(async {
            if frozen > 0 {
                advance(duration(frozen)).await;
            }
            sleep(duration(1)).await;
            debug_assert_eq!(Instant::now().into_std(), std::time::Instant::now() + duration(1));
        });
    }

    pub fn begin_shutdown(&self) {
        if let Some(backend) = self.app.as_ref().and_then(|app| app.backend.as_ref()) {
            backend.begin_shutdown();
        }
    }

    /// Begins the last step of a graceful shutdown.
    pub fn drain(&self, limit: Ms) -> JoinHandle<()> {
        let backend = self.app.as_ref().and_then(|app| app.backend.clone());
        self.runtime.spawn(async move {
            if let Some(backend) = backend {
                backend.drain(duration(limit)).await;
            }
        })
    }

    /// Drops the service and the backend, and returns the number of tasks that still exist after a long time.
    pub fn leftover_tasks(mut self) -> usize {
        let app = self.app.take();
        self.runtime.block_on(async {
            drop(app);
            sleep(Duration::from_secs(600)).await;
        });
        self.runtime.metrics().num_alive_tasks()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.turns.end();
    }
}

impl App {
    fn new(world: &Arc<World>, process: usize, network: Option<&Network>) -> Self {
        let handler = |cache: Option<Handle>| {
            let world = Arc::clone(world);
            service_fn(move |request: Request<_>| {
                handle(Arc::clone(&world), process, request_id(&request), cache.clone())
            })
        };
        let Some(network) = network else {
            return Self { service: BoxCloneService::new(handler(None).map_response(boxed)), backend: None };
        };

        let scenario = &world.scenario;
        let backend = (!scenario.has(InMemory)).then(|| backend(scenario, network.clone(), process));
        let layer = backend.clone().map_or_else(|| layer(scenario, Memory::new()), |redis| layer(scenario, redis));
        let service = layer.layer(handler(Some(layer.handle()))).map_response(boxed);
        Self { service: BoxCloneService::new(service), backend }
    }
}

fn backend(scenario: &Scenario, network: Network, process: usize) -> Redis {
    Redis::builder("world")
        .near_cache(if scenario.has(NearCache) { 16 << 20 } else { 0 })
        .near_cache_lag(duration(scenario.near_cache_lag))
        .outage_cache(duration(scenario.outage_ttl), 16 << 20)
        .simulated_network(move || network.connect(process))
        .connect_lazy("redis://redis.test/")
        .expect("the address is valid")
}

fn layer(scenario: &Scenario, backend: impl Backend) -> SingleflightLayer {
    let mut limits = Limits::new();
    if let Some(timeout) = scenario.wait_timeout {
        limits = limits.wait_timeout(duration(timeout));
    }
    if scenario.has(Shedding) {
        limits = limits.overload(Overload::Refuse { retry_after: duration(1000) });
    }
    if let Some(bytes) = scenario.max_spooled {
        limits = limits.max_body(256 << 10).max_buffered(4 << 20).max_spooled(bytes);
    }
    if scenario.has(NoDisk) {
        limits = limits.spool_dir("/dev/null/missing");
    }

    let mut layer = SingleflightLayer::new(backend, "world")
        // With the id of the executable in its keys, a seed would not repeat its run after a rebuild.
        .build_id("world")
        .ignore_extensions([std::any::type_name::<RequestId>()])
        .ttl(duration(scenario.ttl))
        .stale_while_revalidate(duration(scenario.stale_while_revalidate))
        .stale_if_error(duration(scenario.stale_if_error))
        .settle(duration(scenario.settle))
        .verify(scenario.verify as f64 / 100.0)
        .share_streams(scenario.has(EventStreams))
        .invalidation(ladder::invalidation(scenario))
        .limits(limits);
    // Redis invalidates the key of a URI in another way than the default key, which is a variant of it.
    if scenario.seed.is_multiple_of(2) {
        layer = layer.key(trust_vary);
    }
    if scenario.has(Scope) {
        layer = layer.scope(|call| TENANT.scope(TENANT.get(), call));
    }
    if scenario.has(MaxAge) {
        layer = layer.http_caching(HttpCaching::new());
    }
    if scenario.has(MaxExecutions) {
        layer = layer.max_executions(scenario.pool).limit_bypassed(scenario.has(LimitBypassed));
    }
    layer
}

fn trust_vary(key: RequestKey<'_>) -> RequestKey<'_> {
    key.trust_vary()
}

fn boxed<B>(response: Response<B>) -> Response<AnyBody>
where
    B: http_body::Body<Data = bytes::Bytes, Error: Into<BoxError>> + Send + 'static,
{
    response.map(|body| body.map_err(Into::into).boxed_unsync())
}
