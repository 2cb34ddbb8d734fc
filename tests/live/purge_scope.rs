//! A purge touches only what it names, and spares strict jobs.

use tower_singleflight::{Group, group::Source};

use crate::support::{
    Proxy, Server,
    calls::LONG,
    cluster::Cluster,
    fleet::{APP, Job, answers, call, group, group_key, strict, until_followed, until_stored},
    flights::until_long_leases,
    forge, patient,
};

async fn replica(server: &Server) -> Group<String> {
    let redis = patient(APP).connect(&server.url()).await.unwrap();
    group(redis).ttl(LONG).lease_ttl(LONG)
}

fn tagged(group: &Group<String>, tag: &'static str) -> Group<String> {
    group.clone().tags(move |_| [tag])
}

/// Fails if forgetting the oldest purged tags removes values without tags, supersedes their work, or lets a purged value return.
#[tokio::test]
async fn full_list_of_purges_spares_what_has_no_tags() {
    let server = Server::start();
    let (writer, reader) = (replica(&server).await, replica(&server).await);
    let (page, job) = (Job::held(), Job::held());
    writer.put("plain", &"stored".to_owned()).await.unwrap();
    tagged(&writer, "0").put("tagged", &"stored".to_owned()).await.unwrap();
    let (running_page, running_job) = (call(&reader, "page", &page), strict(&reader, "job", &job));
    page.started(1).await;
    job.started(1).await;
    until_long_leases(&server, 2).await;

    writer.purge_tags((0..100_010).map(|number| number.to_string())).await.unwrap();
    page.release();
    job.release();
    assert_eq!(answers([running_page]).await[0].source, Source::Led);
    assert_eq!(answers([running_job]).await.remove(0).unwrap(), job.value(1));
    until_stored(&server, &group_key("page")).await;

    for group in [reader, replica(&server).await] {
        for (key, is_stored) in [("plain", true), ("page", true), ("job", true), ("tagged", false)] {
            assert_eq!(group.get(key).await.unwrap().is_some(), is_stored, "{key}");
        }
    }
}

/// Fails if a job runs again because of `purge_all`, while it runs or after it, on a replica that saw the purge or on a new one.
#[tokio::test]
async fn purge_all_spares_strict_jobs() {
    let server = Server::start();
    let replicas = [replica(&server).await, replica(&server).await];
    replicas[0].purge_tag("other").await.unwrap();

    for has_tags in [false, true] {
        let set = |group: &Group<String>| if has_tags { tagged(group, "report") } else { group.clone() };
        let (key, job) = (format!("tags: {has_tags}"), Job::held());
        let mut calls = vec![strict(&set(&replicas[0]), &key, &job)];
        job.started(1).await;
        calls.push(strict(&set(&replicas[1]), &key, &job));
        until_followed(&server, &group_key(&key), 1).await;

        for group in &replicas {
            group.purge_all().await.unwrap();
        }
        job.release();
        let mut results = answers(calls).await;
        replicas[1].purge_tag("other").await.unwrap();
        replicas[1].purge_all().await.unwrap();
        results.extend(
            answers([strict(&set(&replicas[0]), &key, &job), strict(&set(&replica(&server).await), &key, &job)]).await,
        );

        assert!(results.iter().all(|result| result.as_ref().is_ok_and(|value| *value == job.value(1))), "{results:?}");
        assert_eq!(job.runs(), 1);
    }
}

/// Fails if the result of a job cannot be purged by its tag, or returns after `purge_all`.
#[tokio::test]
async fn purged_job_stays_purged() {
    let server = Server::start();
    let reports = tagged(&replica(&server).await, "report");
    answers([strict(&reports, "job", &Job::quick())]).await.remove(0).unwrap();
    reports.purge_tag("report").await.unwrap();
    reports.purge_all().await.unwrap();

    for group in [replica(&server).await, reports] {
        assert_eq!(group.get("job").await.unwrap(), None);
    }
}

/// Fails if a purge that waits for its server turns off the cache for values without tags on the other servers.
#[tokio::test]
async fn failed_purge_spares_what_has_no_tags() {
    let mut cluster = Cluster::start(2, 0).await;
    for server in &cluster.servers {
        let () = server.run(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]).await;
    }
    let with_list = cluster.owner(&format!("{{{APP}}}")).await;
    let mut keys = Vec::new();
    for key in (0..40).map(|number| number.to_string()) {
        if cluster.owner(&forge::name(APP, &group_key(&key), "r")).await != with_list {
            keys.push(key);
        }
    }
    let values = group(patient(APP).connect(&cluster.url()).await.unwrap()).ttl(LONG);
    values.put(&keys[0], &"plain".to_owned()).await.unwrap();
    tagged(&values, "t").put(&keys[1], &"tagged".to_owned()).await.unwrap();

    cluster.servers[with_list].kill();
    values.purge_tag("t").await.unwrap_err();
    values.put(&keys[2], &"put".to_owned()).await.unwrap();
    assert_eq!(answers([call(&values, &keys[3], &Job::quick())]).await[0].source, Source::Led);
    until_stored(&cluster.servers[1 - with_list], &group_key(&keys[3])).await;

    for (key, expected) in keys.iter().zip(["plain", "run 2", "put", "run 1"]) {
        let job = Job::quick();
        job.clone().run().await.unwrap();
        assert_eq!(answers([call(&values, key, &job)]).await[0].value, expected);
    }
}

/// A new replica skips a long list of purges, and then needs its last minute for stamps. Fails if it copies a part twice, or misses a purge.
#[tokio::test]
async fn new_replica_copies_a_long_list_of_purges_once() {
    let server = Server::start();
    let writer = replica(&server).await;
    let put = async |key: &str, tag| tagged(&writer, tag).put(key, &"stored".to_owned()).await.unwrap();
    writer.put("plain", &"stored".to_owned()).await.unwrap();
    put("old", "never purged").await;
    put("old and purged", "10000").await;
    writer.purge_tags((0..20_000).map(|number| number.to_string())).await.unwrap();
    put("recent", "10000").await;
    put("recent and purged", "last").await;
    writer.purge_tag("last").await.unwrap();

    let proxy = Proxy::start(server.port()).await;
    let new = group(patient(APP).connect(&proxy.url()).await.unwrap());
    for (key, is_stored) in [("plain", true), ("recent", true), ("recent and purged", false)] {
        assert_eq!(new.get(key).await.unwrap().is_some(), is_stored, "{key}");
    }
    for (key, is_stored) in [("old and purged", false), ("old", true)] {
        assert_eq!(new.get(key).await.unwrap().is_some(), is_stored, "{key}");
    }
    let received: usize = proxy.traffic().iter().map(|traffic| traffic.received).sum();
    assert!(received < 900_000, "{received} bytes, where the list has 740 000");
}

/// Fails if a replica whose purge has failed returns a value with its tag, from a record or from a flight. These have begun after another
/// purge, whose message the replica has missed.
#[tokio::test]
async fn failed_purge_concerns_later_work_of_other_replicas() {
    for is_stored in [true, false] {
        let server = Server::start();
        let () = server.run(&["ACL", "SETUSER", "writer", "on", ">password", "~*", "&*", "+@all"]).await;
        let proxy = Proxy::start(server.port()).await;
        let url = proxy.url().replace("://", "://writer:password@");
        let writer = group(patient(APP).connect(&url).await.unwrap());
        let (writer, other) = (tagged(&writer.ttl(LONG), "t"), tagged(&replica(&server).await, "t"));
        writer.purge_tag("first").await.unwrap();

        proxy.drop_messages(true);
        other.purge_tag("missed").await.unwrap();
        let (old, new) = (Job::sized(10), Job::quick());
        let _leader = call(&other, "key", &old);
        old.started(1).await;
        if is_stored {
            old.release();
            until_stored(&server, &group_key("key")).await;
        }

        let () = server.run(&["ACL", "SETUSER", "writer", "-zremrangebyscore"]).await;
        writer.purge_tag("t").await.unwrap_err();
        let later = call(&writer, "key", &new);
        if !is_stored {
            until_followed(&server, &group_key("key"), 1).await;
            proxy.drop_messages(false);
            old.release();
        }
        assert_eq!(answers([later]).await[0].value, new.value(1), "stored: {is_stored}");
    }
}
