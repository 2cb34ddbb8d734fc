//! One more execution for requests that arrive after others have given up.

use std::time::Duration;

use axum::{
    Extension, Router,
    body::{Body, Bytes, to_bytes},
    routing::get,
};
use fakes::{Database, job::answers};
use http::{Request, StatusCode, header::CONTENT_LENGTH};
use http_body_util::Channel;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tower::ServiceExt;
use tower_singleflight::{Limits, RecentWrite, SingleflightLayer};

use crate::rig::{Endpoint, MOMENT, RECOVERY, Server, group, takes};

const SECOND: Duration = Duration::from_secs(1);
const QUICK: Duration = Duration::from_millis(10);
const FAILS: Duration = Duration::ZERO;
const FAILS_LATE: Duration = Duration::from_millis(2500);
const HANGS: Duration = Duration::from_secs(3600);

/// Keeps work running after its client has left, so that a retry meets it.
fn keeping(layer: SingleflightLayer) -> SingleflightLayer {
    layer.scope(|call| call)
}

/// Three replicas. Each page is the number of its execution.
struct Fleet {
    apps: Vec<Router>,
    layers: Vec<SingleflightLayer>,
    database: Database,
}

impl Fleet {
    /// The executions take these `times` in turn, and then the last one.
    async fn new(
        server: &impl Endpoint,
        times: &'static [Duration],
        set: fn(SingleflightLayer) -> SingleflightLayer,
    ) -> Self {
        let database = Database::default();
        let queried = database.clone();
        let handler = async move |write: Option<Extension<RecentWrite>>| {
            let execution = queried.queries();
            let time = times[execution.min(times.len() - 1)];
            queried.read(time).await;
            let status =
                if [FAILS, FAILS_LATE].contains(&time) { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };
            (status, format!("{execution}{}", if write.is_some() { " after a write" } else { "" }))
        };
        let routes = Router::new().route("/{page}", get(handler));

        let mut layers = Vec::new();
        for _ in 0..3 {
            layers.push(set(SingleflightLayer::new(server.connect().await, "test").ttl(60 * SECOND)));
        }
        let apps = layers.iter().map(|layer| routes.clone().layer(layer.clone()).with_state(())).collect();
        Self { apps, layers, database }
    }

    /// Returns the page, or `None` if the client gives up.
    fn get(&self, replica: usize, page: usize, patience: Duration) -> JoinHandle<Option<String>> {
        let request = Request::get(format!("http://a.test/{page}")).body(Body::empty()).unwrap();
        let response = self.apps[replica].clone().oneshot(request);
        tokio::spawn(async move {
            let body = timeout(patience, response).await.ok()?.unwrap().into_body();
            Some(String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().into()).unwrap())
        })
    }

    /// Lets a client wait for a second in vain.
    async fn give_up(&self, replica: usize) {
        assert_eq!(self.get(replica, 0, SECOND).await.unwrap(), None);
        sleep(MOMENT).await;
    }
}

/// Fails if only the replica on which a client has given up can start the hedge, or if its result is not stored.
#[tokio::test(start_paused = true)]
async fn retry_escapes_a_hung_execution_on_any_replica() {
    for retried_on in [0, 1] {
        let server = Server::start();
        let fleet = Fleet::new(&server, &[HANGS, QUICK], keeping).await;
        fleet.give_up(0).await;

        for replica in [retried_on, 0, 1, 2] {
            assert_eq!(fleet.get(replica, 0, SECOND).await.unwrap().as_deref(), Some("1"), "on {replica}");
        }
        assert_eq!(fleet.database.queries(), 2);
    }
}

/// Fails if work that runs without a lease, because its page keeps failing, holds up all later requests of its replica.
#[tokio::test(start_paused = true)]
async fn retry_escapes_a_hung_execution_of_a_failing_page() {
    let server = Server::start();
    let fleet = Fleet::new(&server, &[FAILS, FAILS, FAILS, HANGS, HANGS, QUICK], |layer| layer).await;
    for _ in 0..4 {
        fleet.get(0, 0, SECOND).await.unwrap();
        sleep(MOMENT).await;
    }

    let _waiting = fleet.get(1, 0, HANGS);
    sleep(MOMENT).await;
    fleet.give_up(1).await;
    assert_eq!(fleet.database.queries(), 5);
    assert_eq!(fleet.get(1, 0, SECOND).await.unwrap().as_deref(), Some("5"));
}

/// Fails if a flight that has used up its hedge keeps all later requests waiting for that hedge alone.
#[tokio::test(start_paused = true)]
async fn retry_escapes_a_hung_hedge_once_the_first_execution_has_failed() {
    for hedged_on in [0, 1] {
        let server = Server::start();
        let fleet = Fleet::new(&server, &[FAILS_LATE, HANGS, QUICK], keeping).await;
        fleet.give_up(0).await;
        fleet.give_up(hedged_on).await;
        sleep(SECOND).await;
        assert_eq!(fleet.get(hedged_on, 0, SECOND).await.unwrap().as_deref(), Some("2"), "on {hedged_on}");
    }
}

/// Fails if a hung hedge inherits the lease of a body that has stalled, which leaves later requests without a hedge.
#[tokio::test(start_paused = true)]
async fn retry_escapes_a_hung_hedge_once_the_first_body_has_stalled() {
    let server = Server::start();
    let database = Database::default();
    let handler = async move || {
        let execution = database.queries();
        database.read(if execution == 1 { HANGS } else { QUICK }).await;
        let (mut sender, body) = Channel::<Bytes>::new(1);
        tokio::spawn(async move {
            sleep(if execution == 0 { HANGS } else { QUICK }).await;
            sender.send_data(execution.to_string().into()).await
        });
        ([(CONTENT_LENGTH, 1)], Body::new(body))
    };
    let mut fleet = Fleet::new(&server, &[QUICK], |layer| layer).await;
    let routes = Router::new().route("/{page}", get(handler));
    fleet.apps = fleet.layers.iter().map(|layer| routes.clone().layer(layer.clone()).with_state(())).collect();

    let _stalled = fleet.get(0, 0, HANGS);
    sleep(MOMENT).await;
    fleet.give_up(1).await;
    fleet.give_up(1).await;
    sleep(4 * SECOND).await;
    assert_eq!(fleet.get(2, 0, SECOND).await.unwrap().as_deref(), Some("2"));
}

/// Fails if work that has hung during an outage keeps the requests of its replica away from the cache after Redis is back.
#[tokio::test(start_paused = true)]
async fn retry_returns_to_redis_from_work_that_hung_in_an_outage() {
    let server = Server::start();
    let proxy = server.proxy();
    let fleet = Fleet::new(&proxy, &[HANGS, QUICK], |layer| layer).await;
    proxy.refuse(true);
    proxy.cut();
    let first = fleet.get(0, 0, SECOND);
    sleep(SECOND / 2).await;
    let patient = fleet.get(0, 0, HANGS);
    assert_eq!(first.await.unwrap(), None);

    proxy.refuse(false);
    sleep(RECOVERY).await;
    for replica in [1, 0] {
        assert_eq!(fleet.get(replica, 0, SECOND).await.unwrap().as_deref(), Some("1"), "on {replica}");
    }
    assert_eq!(takes(..MOMENT, patient).await.unwrap().as_deref(), Some("1"));
}

/// Fails if a retry that is faster than the news of its departure waits for its whole timeout.
#[tokio::test(start_paused = true)]
async fn immediate_retry_escapes_too() {
    for retried_on in [0, 1] {
        let server = Server::start();
        let fleet = Fleet::new(&server, &[HANGS, QUICK], |layer| layer).await;
        let _first = fleet.get(0, 0, SECOND);
        sleep(SECOND - MOMENT).await;
        assert_eq!(fleet.get(retried_on, 0, SECOND).await.unwrap().as_deref(), Some("1"));
    }
}

#[tokio::test(start_paused = true)]
async fn hung_hedge_delays_that_of_another_key_by_five_seconds() {
    let server = Server::start();
    let fleet = Fleet::new(&server, &[HANGS, HANGS, HANGS, QUICK], keeping).await;
    for page in [0, 0, 1] {
        assert_eq!(fleet.get(0, page, SECOND).await.unwrap(), None);
    }
    let page = takes(3 * SECOND..3 * SECOND + 5 * MOMENT, fleet.get(0, 1, HANGS)).await;
    assert_eq!(page.unwrap().as_deref(), Some("3"));
}

/// Fails if the callers of the hung leader go on waiting for it.
#[tokio::test(start_paused = true)]
async fn result_of_a_hedge_serves_all_who_wait() {
    let server = Server::start();
    let fleet = Fleet::new(&server, &[HANGS, QUICK], |layer| layer).await;
    let leader = fleet.get(0, 0, HANGS);
    sleep(MOMENT).await;
    let mut patient = vec![leader, fleet.get(0, 0, HANGS), fleet.get(1, 0, HANGS)];
    fleet.give_up(1).await;

    patient.push(fleet.get(2, 0, HANGS));
    let pages = takes(QUICK..QUICK + 2 * MOMENT, answers(patient)).await;
    assert_eq!(pages, [(); 4].map(|()| Some("1".to_owned())));
}

/// Fails if a leader that only learns that there is a result, because that is too large for a message, keeps its callers waiting.
#[tokio::test(start_paused = true)]
async fn large_result_of_a_hedge_reaches_the_callers_of_the_leader() {
    let server = Server::start();
    let database = Database::default();
    let handler = async move || {
        database.read(if database.queries() == 0 { HANGS } else { QUICK }).await;
        "a".repeat(500_000)
    };
    let mut fleet = Fleet::new(&server, &[QUICK], |layer| layer).await;
    let routes = Router::new().route("/{page}", get(handler));
    fleet.apps = fleet.layers.iter().map(|layer| routes.clone().layer(layer.clone()).with_state(())).collect();

    let _leader = fleet.get(0, 0, HANGS);
    sleep(MOMENT).await;
    let patient = fleet.get(0, 0, HANGS);
    fleet.give_up(1).await;
    let pages = takes(..SECOND / 4, answers([patient, fleet.get(1, 0, HANGS)])).await;
    assert!(pages.iter().all(|page| page.as_ref().unwrap().len() == 500_000));
}

/// Fails if the client whose request has become the hedge must wait for it.
#[tokio::test(start_paused = true)]
async fn retry_receives_the_first_result() {
    const TIMES: [Duration; 2] = [Duration::from_secs(2), HANGS];
    for retried_on in [0, 1] {
        let server = Server::start();
        let fleet = Fleet::new(&server, &TIMES, keeping).await;
        fleet.give_up(0).await;
        assert_eq!(fleet.get(retried_on, 0, 2 * SECOND).await.unwrap().as_deref(), Some("0"));
        assert_eq!(fleet.database.queries(), 2);
    }
}

/// Fails if each replica starts a hedge, if a hedge has another one, or if it takes the lease from the first execution.
#[tokio::test(start_paused = true)]
async fn slow_work_has_one_hedge_and_can_still_win() {
    const TIMES: [Duration; 2] = [Duration::from_secs(6), HANGS];
    for first in [0, 1] {
        let server = Server::start();
        let fleet = Fleet::new(&server, &TIMES, keeping).await;
        let start = Instant::now();
        for replica in [0, first, 2, 1, 0] {
            fleet.give_up(replica).await;
        }

        let pages = answers([0, 1, 2].map(|replica| fleet.get(replica, 0, HANGS))).await;
        assert_eq!(pages, [(); 3].map(|()| Some("0".to_owned())));
        assert_eq!((start.elapsed().as_secs(), fleet.database.queries()), (6, 2));
    }
}

/// Fails if time alone starts a hedge, or a client who has left before the others arrive early in the flight.
#[tokio::test(start_paused = true)]
async fn slow_work_with_patient_callers_runs_once() {
    const TIMES: [Duration; 1] = [Duration::from_secs(5)];
    let server = Server::start();
    let fleet = Fleet::new(&server, &TIMES, keeping).await;
    let mut requests = Vec::new();
    for number in 0..12 {
        requests.push(fleet.get(number % 3, 0, HANGS));
        sleep(SECOND / 3).await;
    }

    assert_eq!(fleet.get(0, 1, SECOND / 10).await.unwrap(), None);
    requests.extend([0, 1].map(|replica| fleet.get(replica, 1, HANGS)));
    assert!(answers(requests).await.iter().all(Option::is_some));
    assert_eq!(fleet.database.queries(), 2);
}

#[tokio::test(start_paused = true)]
async fn slow_database_receives_one_hedge_per_replica_in_five_seconds() {
    const TIMES: [Duration; 1] = [Duration::from_secs(10)];
    let server = Server::start();
    let fleet = Fleet::new(&server, &TIMES, keeping).await;
    for round in 0..9 {
        answers((0..30).map(|page| fleet.get((round + page) % 3, page, SECOND)).collect::<Vec<_>>()).await;
    }
    assert!((31..=36).contains(&fleet.database.peak()), "{}", fleet.database.peak());
}

#[tokio::test(start_paused = true)]
async fn hedge_needs_a_free_permit() {
    type Set = fn(SingleflightLayer) -> SingleflightLayer;
    let limits: [(Set, _); 2] =
        [(|layer| keeping(layer).max_executions(1), None), (|layer| keeping(layer).max_executions(2), Some("1"))];
    for (limit, expected) in limits {
        for retried_on in [0, 1] {
            let server = Server::start();
            let fleet = Fleet::new(&server, &[HANGS, QUICK], limit).await;
            fleet.give_up(0).await;
            assert_eq!(fleet.get(retried_on, 0, SECOND).await.unwrap().as_deref(), expected);
        }
    }
}

/// Fails if abandoned work is cancelled because a hedge or a retry beside it has ended. Its query would run on without a permit.
#[tokio::test(start_paused = true)]
async fn abandoned_work_keeps_its_permit_after_another_execution_has_ended() {
    let cases: [(&[Duration], &[usize]); 2] =
        [(&[HANGS, SECOND], &[1, 1]), (&[FAILS, FAILS, HANGS, FAILS, SECOND], &[4])];
    for (times, bursts) in cases {
        let server = Server::start();
        let fleet =
            Fleet::new(&server, times, |layer| keeping(layer).max_executions(2).limits(Limits::new().max_detached(0)))
                .await;
        for &clients in bursts {
            answers((0..clients).map(|_| fleet.get(0, 0, 2 * SECOND)).collect::<Vec<_>>()).await;
            sleep(MOMENT).await;
        }

        let pages = answers([1, 2].map(|page| fleet.get(0, page, 3 * SECOND / 2))).await;
        assert_eq!(pages.iter().flatten().count(), 1, "{times:?}");
    }
}

/// Fails if a hedge on another replica reads from a lagging standby, and caches that for the whole TTL.
#[tokio::test(start_paused = true)]
async fn hedge_knows_the_recent_writes_to_its_key() {
    let server = Server::start();
    let fleet = Fleet::new(&server, &[HANGS, QUICK], |layer| keeping(layer).settle(10 * SECOND)).await;
    fleet.layers[2].handle().invalidate("http://a.test/0").await.unwrap();
    fleet.give_up(0).await;
    assert_eq!(fleet.get(1, 0, SECOND).await.unwrap().as_deref(), Some("1 after a write"));

    sleep(2 * SECOND).await;
    assert_eq!(fleet.get(1, 0, SECOND).await.unwrap().as_deref(), Some("2 after a write"));
}

/// Fails if a write during a hedge lets its result be stored.
#[tokio::test(start_paused = true)]
async fn write_supersedes_a_hedge() {
    let server = Server::start();
    let fleet = Fleet::new(&server, &[HANGS, SECOND, QUICK], keeping).await;
    fleet.give_up(0).await;
    let hedge = fleet.get(1, 0, HANGS);
    sleep(SECOND / 2).await;
    fleet.layers[2].handle().invalidate("http://a.test/0").await.unwrap();

    assert_eq!(hedge.await.unwrap().as_deref(), Some("1"));
    assert_eq!(fleet.get(2, 0, SECOND).await.unwrap().as_deref(), Some("2"));
}

#[tokio::test(start_paused = true)]
async fn work_of_a_group_has_no_hedge() {
    let server = Server::start();
    let group = group(server.connect().await);
    let database = Database::default();
    for _ in 0..3 {
        let database = database.clone();
        let work = async move || Ok::<_, std::convert::Infallible>(database.read(HANGS).await.to_string());
        assert!(timeout(SECOND, group.run("key", work)).await.is_err());
    }
    assert_eq!(database.queries(), 1);
}
