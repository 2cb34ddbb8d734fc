//! Guarantee 3 on random scenarios: a request waits for at most three execution times, and the layer adds no execution.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{Empty, Full};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};
use tower::{Layer, ServiceExt, service_fn, util::BoxCloneService};
use tower_singleflight::{Group, SingleflightLayer, backend::Memory};

use crate::http::support::{Calls, join_all, millis, secs};

const SCENARIOS: u64 = 300;

/// How each execution ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Success,
    ServerError,
    NotFound,
    Private,
    Error,
    Panic,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Api {
    Layer,
    Group,
    GroupSharingErrors,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    api: Api,
    end: End,
    work: Duration,
    replicas: usize,
    requests: usize,
    /// The longest time between two arrivals.
    gap: Duration,
    ttl: Duration,
    /// The time between two invalidations.
    writes: Option<Duration>,
}

#[derive(Clone)]
struct Replica {
    layer: SingleflightLayer,
    group: Group<usize>,
}

impl Scenario {
    fn random(random: &mut StdRng) -> Self {
        let api = *[Api::Layer, Api::Layer, Api::Group, Api::GroupSharingErrors].choose(random).unwrap();
        let ends = [End::Success, End::Error, End::Panic, End::ServerError, End::NotFound, End::Private];
        let work = millis(*[20, 200, 300, 2000, 7000].choose(random).unwrap());
        Self {
            api,
            end: *ends[..if api == Api::Layer { 6 } else { 3 }].choose(random).unwrap(),
            work,
            replicas: random.random_range(1..=5),
            requests: *[3, 12, 80].choose(random).unwrap(),
            gap: *[Duration::ZERO, work / 10, work].choose(random).unwrap(),
            ttl: *[Duration::ZERO, secs(600)].choose(random).unwrap(),
            writes: random.random_bool(0.4).then(|| work.mul_f64(random.random_range(0.3..3.0))),
        }
    }

    /// Returns the executions, and the duration of the slowest request.
    async fn run(self, random: &mut StdRng) -> (usize, Duration) {
        let (memory, calls) = (Memory::new(), Calls::default());
        let replica = |_| Replica {
            layer: SingleflightLayer::new(memory.replica(), "test").ttl(self.ttl),
            group: Group::new(memory.replica(), "test").ttl(self.ttl),
        };
        let replicas: Vec<_> = (0..self.replicas).map(replica).collect();
        let writer = self.writes.map(|pause| tokio::spawn(replicas[0].clone().write(pause)));

        let mut requests = Vec::new();
        for _ in 0..self.requests {
            let request = replicas.choose(random).unwrap().clone().read(self, calls.clone());
            requests.push(tokio::spawn(async move {
                let start = Instant::now();
                let end = tokio::spawn(request).await.unwrap_or(End::Panic);
                assert_eq!(end, self.end, "{self:?}");
                start.elapsed()
            }));
            if !self.gap.is_zero() {
                sleep(self.gap.mul_f64(random.random())).await;
            }
        }

        let slowest = join_all(requests).await.into_iter().max().unwrap();
        if let Some(writer) = writer {
            writer.abort();
        }
        (calls.count(), slowest)
    }

    async fn work(self, calls: Calls) -> Result<usize, ()> {
        let call = calls.next();
        sleep(self.work).await;
        match self.end {
            End::Panic => std::panic::resume_unwind(Box::new(())),
            End::Error => Err(()),
            _ => Ok(call),
        }
    }
}

impl Replica {
    async fn read(self, scenario: Scenario, calls: Calls) -> End {
        let work = move || scenario.work(calls.clone());
        match scenario.api {
            Api::Group => self.group.run("key", work).await.map_or(End::Error, |_| End::Success),
            Api::GroupSharingErrors => {
                self.group.run_sharing_errors("key", work).await.map_or(End::Error, |_| End::Success)
            }
            Api::Layer => {
                let expected = match scenario.end {
                    End::ServerError => 503,
                    End::NotFound => 404,
                    End::Success | End::Private | End::Error | End::Panic => 200,
                };
                let status = self.send(Method::GET, expected, scenario.end == End::Private, work).await;
                status.map_or(End::Error, |status| if status == expected { scenario.end } else { End::Error })
            }
        }
    }

    async fn write(self, pause: Duration) {
        loop {
            sleep(pause).await;
            self.group.invalidate("key").await.unwrap();
            self.send(Method::PUT, 200, false, || async { Ok(0) }).await.unwrap();
        }
    }

    /// Returns the status of the response.
    async fn send<F: Future<Output = Result<usize, ()>> + Send + 'static>(
        &self,
        method: Method,
        status: u16,
        is_private: bool,
        work: impl Fn() -> F + Clone + Send + 'static,
    ) -> Result<u16, ()> {
        let inner = service_fn(move |_: Request<Empty<Bytes>>| {
            let work = work();
            let cache_control = if is_private { "private" } else { "public" };
            let response = Response::builder().status(status).header("cache-control", cache_control);
            async move { Ok::<_, ()>(response.body(Full::<Bytes>::from(work.await?.to_string())).unwrap()) }
        });
        let inner = BoxCloneService::new(inner);
        let request = Request::builder().method(method).uri("/page").header("host", "a.test").body(Empty::new());
        Ok(self.layer.layer(inner).oneshot(request.unwrap()).await?.status().as_u16())
    }
}

/// Fails if callers form a queue, on the leader's replica or on another one, or if rounds of different kinds add up.
#[tokio::test(start_paused = true)]
async fn request_waits_three_execution_times_at_most() {
    let mut harmed = Vec::new();
    for seed in 0..SCENARIOS {
        let mut random = StdRng::seed_from_u64(seed);
        let scenario = Scenario::random(&mut random);
        let (executions, slowest) = scenario.run(&mut random).await;

        let is_shared = scenario.end == End::Success && scenario.writes.is_none();
        let allowed =
            if is_shared && (scenario.gap.is_zero() || !scenario.ttl.is_zero()) { 1 } else { scenario.requests };
        // A burst lasts for three rounds, and a brief one. Writes must not turn it into a stampede.
        let is_shareable = matches!(scenario.end, End::Success | End::ServerError | End::NotFound);
        let allowed =
            if is_shareable && scenario.gap.is_zero() { allowed.min(4 + 3 * scenario.replicas) } else { allowed };
        if slowest > 3 * scenario.work + secs(1) || executions > allowed {
            harmed.push(format!("seed {seed}: {executions} executions, slowest {slowest:?}, {scenario:?}"));
        }
    }
    assert!(harmed.is_empty(), "{} scenarios:\n{}", harmed.len(), harmed.join("\n"));
}
