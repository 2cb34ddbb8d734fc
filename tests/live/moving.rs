//! The steps in `docs/redis.md` for moving to another Redis, and its settings for persistence.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering::SeqCst},
};

use fakes::job::{Job, answers, call, strict};
use tower_singleflight::{Group, LockError, Mutex, backend::Redis};

use crate::support::{LONG, Server, fleet::group, patient, server::documented_acl, switch::switch, until};

const GUIDE: &str = include_str!("../../docs/redis.md");

const APP: &str = "shop";

/// One process of the service. It has a near cache, whose copies must not survive the move either.
struct Replica {
    redis: Redis,
    values: Group<String>,
}

impl Replica {
    async fn connect(port: u16) -> Self {
        let url = format!("redis://shop:password@127.0.0.1:{port}/");
        let redis = patient(APP).near_cache(1 << 20).connect(&url).await.unwrap();
        Self { values: group(redis.clone()).ttl(LONG).tags(|value: &String| [value.clone()]), redis }
    }

    async fn read(&self, key: &str) -> Option<String> {
        self.values.get(key).await.unwrap().map(|found| found.value)
    }

    async fn is_purged(&self, key: &str) -> bool {
        self.values.get(key).await.is_ok_and(|found| found.is_none())
    }
}

/// Starts a server with the documented user, who outlasts a restart.
fn server(settings: &[&str]) -> Server {
    let acl = documented_acl("shop");
    let user = ["--user"].into_iter().chain(acl[2..].iter().map(String::as_str));
    Server::start_with(&settings.iter().copied().chain(user).collect::<Vec<_>>())
}

/// Runs a command of the guide on a server. `other` takes the place of the host and port in it.
async fn run_documented(server: &Server, command: &str, other: &Server) {
    assert!(GUIDE.contains(&format!("`{command}`")), "the guide lacks {command}");
    let address = format!("127.0.0.1 {}", other.port());
    let command = command.replace("old-host 6379", &address).replace("new-host 6379", &address);
    let () = server.run(&command.split(' ').collect::<Vec<_>>()).await;
}

async fn replication(server: &Server, field: &str) -> String {
    assert!(GUIDE.contains(field), "the guide lacks {field}");
    let info: String = server.run(&["INFO", "replication"]).await;
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap().to_owned()
}

/// Follows the guide until both servers are writable. Returns the old server and the new one, which has a job's result and a lock.
async fn two_primaries() -> (Server, Server) {
    let old = server(&["--repl-diskless-sync-delay", "0"]);
    let new = server(&[]);
    run_documented(&new, "REPLICAOF old-host 6379", &old).await;
    until("up".to_owned(), async || replication(&new, "master_link_status").await).await;

    let replica = Replica::connect(old.port()).await;
    answers([strict(&replica.values, "job", &Job::quick())]).await.remove(0).unwrap();
    Mutex::new(replica.redis.clone(), "lock").ttl(LONG).lock().await.unwrap().into_token();
    for key in ["written", "purged"] {
        replica.values.put(key, &"old".to_owned()).await.unwrap();
    }

    let paused: u64 = replication(&old, "master_repl_offset").await.parse().unwrap();
    until(true, async || replication(&new, "master_repl_offset").await.parse::<u64>().unwrap() >= paused).await;
    run_documented(&new, "REPLICAOF NO ONE", &old).await;
    (old, new)
}

/// Shows that the new server misses the writes on the old one. Their replica stops, so it cannot replay them later.
async fn assert_split(old: &Server, on_new: &Replica) {
    let on_old = Replica::connect(old.port()).await;
    on_old.values.invalidate("written").await.unwrap();
    on_old.values.purge_tag("old").await.unwrap();
    for key in ["written", "purged"] {
        assert_eq!(on_new.read(key).await.as_deref(), Some("old"));
    }
}

/// Fails unless `purge_all` ends the outdated values on all replicas, keeps what `FLUSHDB` would lose, and leaves one fleet.
async fn assert_purge_completes_the_move(replicas: [&Replica; 2]) {
    replicas[0].values.purge_all().await.unwrap();
    let job = Job::quick();
    for replica in replicas {
        until(true, async || replica.is_purged("written").await && replica.is_purged("purged").await).await;
        answers([strict(&replica.values, "job", &job)]).await.remove(0).unwrap();
        assert!(matches!(Mutex::new(replica.redis.clone(), "lock").try_lock().await, Err(LockError::Taken(_))));
    }
    assert_eq!(job.runs(), 0, "the job has run again");

    for [writer, reader] in [replicas, [replicas[1], replicas[0]]] {
        writer.values.put("later", &"stored".to_owned()).await.unwrap();
        until(Some("stored".to_owned()), async || reader.read("later").await).await;
        writer.values.purge_tag("stored").await.unwrap();
        until(true, async || reader.is_purged("later").await).await;
    }
}

#[tokio::test]
async fn rolling_deploy_moves_the_fleet_to_another_server() {
    let (old, new) = two_primaries().await;
    let first = Replica::connect(new.port()).await;
    assert_split(&old, &first).await;

    assert_purge_completes_the_move([&first, &Replica::connect(new.port()).await]).await;
}

/// Fails if a replica whose connections stay open does not leave the old server after its demotion, even without a request.
#[tokio::test]
async fn demotion_moves_the_fleet_behind_a_proxy() {
    let (old, new) = two_primaries().await;
    let target = Arc::new(AtomicU16::new(old.port()));
    let proxy = switch(Arc::clone(&target)).await;
    let connected = Replica::connect(proxy).await;
    target.store(new.port(), SeqCst);
    let restarted = Replica::connect(proxy).await;
    assert_split(&old, &restarted).await;
    let subscribers = async || new.run::<(String, u64)>(&["PUBSUB", "NUMSUB", "sf2:shop:inbox:all"]).await.1;
    assert_eq!(subscribers().await, 1, "the open connections stay on the old server");

    run_documented(&old, "REPLICAOF new-host 6379", &new).await;
    until(2, subscribers).await;
    until(true, async || connected.redis.check().await.is_ok()).await;
    assert_purge_completes_the_move([&connected, &restarted]).await;
}

/// Fails if the documented user lets a crash bring back an invalidated value, with a snapshot or with the checklist's settings.
#[tokio::test]
async fn crash_brings_back_no_invalidated_value() {
    assert!(GUIDE.contains("`save \"\"`") && GUIDE.contains("`appendonly yes`"));
    for (settings, has_snapshot, keeps_jobs) in
        [(["--save", "3600 1"], true, true), (["--save", ""], false, false), (["--appendonly", "yes"], true, true)]
    {
        let mut server = server(&[&settings[..], &["--appendfsync", "always"]].concat());
        let writer = Replica::connect(server.port()).await;
        answers([call(&writer.values, "written", &Job::quick())]).await;
        answers([strict(&writer.values, "job", &Job::quick())]).await.remove(0).unwrap();
        until(true, async || writer.read("written").await.is_some()).await;
        if has_snapshot {
            let () = server.run(&["SAVE"]).await;
        }
        writer.values.invalidate("written").await.unwrap();
        drop(writer);

        server.kill();
        server.restart().await;
        let reader = Replica::connect(server.port()).await;
        assert_eq!(reader.read("written").await, None, "{settings:?}");
        assert_eq!(reader.read("job").await.is_some(), keeps_jobs, "{settings:?}");
    }
}
