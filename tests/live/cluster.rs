//! Replicas on a Redis Cluster: while it is healthy, while a slot is moved, and while a server fails.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::StatusCode;
use tower_singleflight::{Group, Mutex, backend::Redis};

use crate::support::{
    Server, Stopwatch,
    calls::{LONG, PATIENCE},
    cluster::Cluster,
    fleet::{APP, Job, MS, answers, assert_all, call, callers, group, group_key, until_followed},
    forge,
    load::{Load, until_shared},
    replica::{Client, Replica, Reply},
};

async fn replicas(cluster: &Cluster, number: usize) -> Vec<Group<String>> {
    let mut groups = Vec::new();
    for _ in 0..number {
        groups.push(group(Redis::connect(&cluster.url(), APP).await.unwrap()));
    }
    groups
}

/// Fails if a key on one of the servers is not shared.
async fn assert_shared(cluster: &Cluster, groups: &[Group<String>], round: &str) {
    for key in 0..20 {
        let (key, job) = (format!("{round} {key}"), Job::held());
        let calls: Vec<_> = groups.iter().flat_map(|group| callers(group, 5, &key, &job)).collect();
        job.started(1).await;
        let state = forge::name(APP, &group_key(&key), "s");
        let owner = cluster.owner(&state).await;
        until_followed(&cluster.servers[owner], &group_key(&key), groups.len() - 1).await;
        job.release();
        assert_all(&answers(calls).await, &job.value(1));
        assert_eq!(job.runs(), 1, "{key}");
    }
}

#[tokio::test]
async fn replicas_share_keys_on_all_servers() {
    let cluster = Cluster::start(3, 0).await;
    assert_shared(&cluster, &replicas(&cluster, 3).await, "healthy").await;
}

/// Fails if the address must name a primary, or if the error for a single server does not name its address.
#[tokio::test]
async fn address_can_name_any_node() {
    let cluster = Cluster::start(1, 1).await;
    let replica = format!("redis-cluster://127.0.0.1:{}", cluster.servers[1].port());
    Redis::connect(&replica, APP).await.unwrap().check().await.unwrap();
    let single = Server::start();
    let address = format!("redis-cluster://127.0.0.1:{}", single.port());
    let error = Redis::connect(&address, APP).await.unwrap_err();
    assert!(error.to_string().contains(&format!("use redis://127.0.0.1:{}", single.port())), "{error}");
}

/// Fails if followers wait for a message that cannot arrive any more, or if a call fails while its keys are on their way.
#[tokio::test]
async fn slot_moves_while_callers_wait() {
    let cluster = Cluster::start(3, 0).await;
    let connect = async || Redis::builder(APP).budget(PATIENCE).command_timeout(PATIENCE).connect(&cluster.url()).await;
    let groups = [group(connect().await.unwrap()), group(connect().await.unwrap())];
    let load = Load::start(&groups);
    let job = Job::held();
    let leader = call(&groups[0], "moved", &job);
    job.started(1).await;
    let follower = call(&groups[1], "moved", &job);
    let state = forge::name(APP, &group_key("moved"), "s");
    let from = cluster.owner(&state).await;
    until_followed(&cluster.servers[from], &group_key("moved"), 1).await;
    let to = (from + 1) % 3;
    cluster.move_slot(&state, to, async || {}).await;
    assert_eq!(cluster.owner(&state).await, to);
    let start = Stopwatch::start();
    job.release();
    assert_all(&answers([leader, follower]).await, &job.value(1));
    assert!(start.elapsed() < 1000 * MS, "{:?}", start.elapsed());
    let longest = load.stop().await.longest;
    assert!(longest < 1000 * MS, "{longest:?}");
    assert_shared(&cluster, &groups, "moved").await;
}

/// Returns keys on the first server.
async fn keys_of_first(cluster: &Cluster) -> Vec<String> {
    let mut keys = Vec::new();
    for key in (0..).map(|number| format!("key {number}")) {
        if cluster.owner(&forge::name(APP, &group_key(&key), "s")).await == 0 {
            keys.push(key);
        }
        if keys.len() == 5 {
            break;
        }
    }
    keys
}

/// Fails if a server that fails affects callers for longer than a moment, or if its keys are not shared after the failover.
#[tokio::test]
async fn primary_is_replaced_under_load() {
    for is_killed in [true, false] {
        let mut cluster = Cluster::start(3, 1).await;
        let groups = replicas(&cluster, 2).await;
        let keys = keys_of_first(&cluster).await;
        let load = Load::start(&groups);
        until_shared(&groups, &keys).await;
        if is_killed {
            cluster.servers[0].kill();
        } else {
            let () = cluster.servers[3].run(&["CLUSTER", "FAILOVER"]).await;
        }
        cluster.until_primary(3).await;
        let recovery = until_shared(&groups, &keys).await;
        assert!(recovery < 2000 * MS, "{recovery:?}");
        let longest = load.stop().await.longest;
        assert!(longest < 1000 * MS, "{longest:?}");
        assert_shared(&cluster, &groups, "after").await;
        println!("killed: {is_killed}, shared again after {recovery:?}, longest call {longest:?}");
    }
}

/// Sends a request on each connection at the same time. Returns the responses, and the time of the slowest.
async fn ask_all(clients: &mut [Client], target: &str) -> (Vec<Reply>, Duration) {
    let start = Stopwatch::start();
    let mut pending = Vec::new();
    for client in clients {
        pending.push(client.send(target).await);
    }
    let replies: Result<_, _> = answers(pending).await.into_iter().collect();
    (replies.expect("no connection is closed"), start.elapsed())
}

/// Fails if two processes on a cluster run work twice, or if a request takes longer than its work and a moment while a slot is
/// moved, a primary is replaced, or one is killed.
#[tokio::test]
async fn processes_share_reports_through_changes_of_the_cluster() {
    let mut cluster = Cluster::start(3, 1).await;
    let (mut processes, mut clients) = (Vec::new(), Vec::new());
    for name in ["r1", "r2"] {
        let process = Replica::start(name, &cluster.url(), &["--work-ms", "100", "--result-ttl-ms", "60000"]).await;
        clients.extend(process.clients(100).await);
        processes.push(process);
    }
    // The connections of each process are made in the background.
    for (at, client) in [0, 100].into_iter().enumerate() {
        for try_number in 0.. {
            let reply = clients[client].get(&format!("/report/{at}?try={try_number}")).await.unwrap();
            if reply.outcome == "led" {
                break;
            }
        }
    }
    let before = processes[0].executions().await + processes[1].executions().await;
    for key in 0..50 {
        let (replies, _) = ask_all(&mut clients, &format!("/report/{key}")).await;
        assert!(replies.iter().all(|reply| reply.report() == replies[0].report()), "{key}");
    }
    assert_eq!(processes[0].executions().await + processes[1].executions().await - before, 50);

    let (stop, is_stopped) = tokio::sync::watch::channel(false);
    let load = tokio::spawn(async move {
        let mut slowest = Duration::ZERO;
        for key in 0.. {
            if *is_stopped.borrow() {
                break;
            }
            let (replies, took) = ask_all(&mut clients, &format!("/report/{key}?load")).await;
            assert!(replies.iter().all(|reply| reply.status == StatusCode::OK));
            slowest = slowest.max(took);
        }
        slowest
    });
    let to = (cluster.owner("{moved}").await + 1) % 3;
    cluster.move_slot("{moved}", to, async || {}).await;
    let () = cluster.servers[4].run(&["CLUSTER", "FAILOVER"]).await;
    cluster.until_primary(4).await;
    cluster.servers[0].kill();
    cluster.until_primary(3).await;
    let groups = replicas(&cluster, 2).await;
    until_shared(&groups, &["after".to_owned()]).await;
    stop.send_replace(true);
    let slowest = answers([load]).await[0];
    println!("the slowest request took {slowest:?}");
    assert!(slowest < 1100 * MS, "{slowest:?}");
}

/// Fails if two callers hold a lock, or if one that has waited with another handle is not woken.
#[tokio::test]
async fn locks_are_passed_on_all_servers() {
    let cluster = Cluster::start(3, 0).await;
    let mut holders = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        let held = Arc::<AtomicUsize>::default();
        for _ in 0..4 {
            let mutex = Mutex::new(Redis::connect(&cluster.url(), APP).await.unwrap(), name).ttl(LONG);
            let held = Arc::clone(&held);
            holders.push(tokio::spawn(async move {
                for _ in 0..50 {
                    let guard = mutex.lock().await.unwrap();
                    assert_eq!(held.fetch_add(1, Ordering::SeqCst), 0, "{name} has two holders");
                    tokio::task::yield_now().await;
                    held.fetch_sub(1, Ordering::SeqCst);
                    guard.unlock().await.unwrap();
                }
            }));
        }
    }
    // A caller that is not woken asks again only when the lease ends, and so hangs.
    for holder in holders {
        answers([holder]).await;
    }
}
