//! The main job on a real Redis, in a few seconds. Three replicas in one process serve HTTP on sockets.

use std::{env, process::Command, thread};

use axum::{Router, middleware::map_response, response::Response, routing::get};
use fakes::job::{Job, answers, assert_all, callers};
use reqwest::{Client, Method};
use support::{
    Fleet, LONG, PATIENCE, Server,
    flights::followers,
    locks::{lock_keys, waiters},
    until,
};
use tokio::{net::TcpListener, task::JoinHandle};
use tower_singleflight::{Group, LockError, Mutex, Outcome, SingleflightLayer, backend::Redis};

const APP: &str = "smoke";

struct Replica {
    redis: Redis,
    url: String,
}

impl Replica {
    /// Starts a server whose `GET /` runs the job.
    async fn start(server: &Server, job: Job) -> Self {
        // A busy machine must not count as an outage.
        let builder = Redis::builder(APP).budget(PATIENCE).connect_timeout(PATIENCE).command_timeout(PATIENCE);
        let redis = builder.connect(&server.url()).await.unwrap();
        let show_outcome = async |response: Response| {
            ([("x-outcome", response.extensions().get::<Outcome>().unwrap().to_string())], response)
        };
        let app = Router::new()
            .route("/", get(move || job.run()).put(async || ()))
            .layer(SingleflightLayer::new(redis.clone(), "pages").ttl(LONG))
            .layer(map_response(show_outcome));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, app).into_future());
        Self { redis, url }
    }

    /// Sends a request on a new connection. Returns the outcome and the body of its 200.
    fn send(&self, method: Method) -> JoinHandle<[String; 2]> {
        let request = Client::builder().no_proxy().timeout(PATIENCE).build().unwrap().request(method, &self.url);
        tokio::spawn(async {
            let response = request.send().await.unwrap();
            assert_eq!(response.status(), 200);
            [response.headers()["x-outcome"].to_str().unwrap().to_owned(), response.text().await.unwrap()]
        })
    }
}

async fn start(job: &Job) -> Fleet<Replica> {
    Fleet::start(Server::start(), 3, async |server, _| Replica::start(server, job.clone()).await).await
}

/// Reads the page on each replica until it is a hit, and fails if it ever has another body.
async fn until_cached(fleet: &Fleet<Replica>, expected: &str) {
    for replica in &fleet.replicas {
        until("hit".to_owned(), async || {
            let [outcome, body] = replica.send(Method::GET).await.unwrap();
            assert_eq!(body, expected, "{outcome}");
            outcome
        })
        .await;
    }
}

/// Fails if replicas do not wait for each other's flight, or do not cache its response.
#[tokio::test]
async fn burst_runs_the_handler_once_across_replicas() {
    let job = Job::held();
    let fleet = start(&job).await;
    let requests: Vec<_> = fleet.replicas.iter().cycle().take(15).map(|replica| replica.send(Method::GET)).collect();
    until(2, async || followers(&fleet.server).await.len()).await;

    job.release();
    let replies = answers(requests).await;
    assert!(replies.iter().all(|[_, body]| body == "run 1"), "{replies:?}");
    assert!(replies.iter().any(|[outcome, _]| outcome == "joined elsewhere"), "{replies:?}");
    until_cached(&fleet, "run 1").await;
    assert_eq!(job.runs(), 1);
}

/// Fails if any replica serves the old page after the response to a write.
#[tokio::test]
async fn write_invalidates_on_all_replicas() {
    let fleet = start(&Job::quick()).await;
    until_cached(&fleet, "run 1").await;
    for (writer, next) in fleet.replicas.iter().zip(["run 2", "run 3", "run 4"]) {
        writer.send(Method::PUT).await.unwrap();
        until_cached(&fleet, next).await;
    }
}

/// Fails if a request fails or hangs without Redis, or if replicas do not use it again.
#[tokio::test]
async fn clients_are_served_while_redis_is_dead() {
    let mut fleet = start(&Job::quick()).await;
    until_cached(&fleet, "run 1").await;

    fleet.server.kill();
    for (replica, body) in fleet.replicas.iter().zip(["run 2", "run 3", "run 4"]) {
        assert_eq!(replica.send(Method::GET).await.unwrap(), ["bypassed: backend unavailable", body]);
    }

    fleet.server.restart().await;
    for replica in &fleet.replicas {
        until(true, async || replica.send(Method::GET).await.unwrap()[0] == "hit").await;
    }
}

/// Fails if callers on different replicas run their own work.
#[tokio::test]
async fn group_runs_work_once_across_replicas() {
    let job = Job::held();
    let fleet = start(&job).await;
    let groups = fleet.replicas.iter().map(|replica| Group::new(replica.redis.clone(), "values"));
    let calls: Vec<_> = groups.flat_map(|group| callers(&group, 10, "key", &job)).collect();
    until(2, async || followers(&fleet.server).await.len()).await;

    job.release();
    assert_all(&answers(calls).await, "run 1");
    assert_eq!(job.runs(), 1);
}

/// Fails if two replicas hold a lock, or if a waiting one is not woken before the end of the lease.
#[tokio::test]
async fn mutex_has_one_holder_across_replicas() {
    let fleet = start(&Job::quick()).await;
    let [a, b, c] = [0, 1, 2].map(|at| Mutex::new(fleet.replicas[at].redis.clone(), "stock").ttl(LONG));
    let first = a.lock().await.unwrap();
    let fence = first.fence().await.unwrap();
    let waiting = tokio::spawn(async move { b.lock().await.unwrap() });
    until(1, async || waiters(&fleet.server, &lock_keys(APP, "stock")[0]).await).await;

    first.unlock().await.unwrap();
    let second = answers([waiting]).await.remove(0);
    assert!(second.fence().await.unwrap() > fence);
    assert!(matches!(c.try_lock().await, Err(LockError::Taken(_))));
}

/// Fails if the tests need the user's locale to be installed.
#[test]
fn server_starts_if_the_machine_lacks_the_locale() {
    const MISSING: &str = "xx_XX.UTF-8";

    if env::var("LC_ALL").is_ok_and(|locale| locale == MISSING) {
        return assert_eq!(Server::start_with(&[]).ask::<String>(&["PING"]), "PONG");
    }

    // Only a new process can safely have another environment.
    let mut test = Command::new(env::current_exe().unwrap());
    let output = test.args(["--exact", thread::current().name().unwrap()]).env("LC_ALL", MISSING).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}");
}
