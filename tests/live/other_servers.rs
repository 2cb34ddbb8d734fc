//! Servers and proxies that differ from Redis, imitated by a proxy in front of a real one.

use tower_singleflight::backend::ErrorKind;

use crate::support::{
    Proxy, Server,
    fleet::{APP, assert_coalesced, group},
    patient,
};

/// Fails if `check` succeeds on a server whose scripts lack something, or does not name it.
#[tokio::test]
async fn check_names_what_scripts_lack() {
    for (from, to, named) in [
        // ElastiCache Serverless refuses the channels that are not in the slot of the script's keys.
        ("'PUBLISH'", "'MISSING'", "cannot PUBLISH"),
        ("'TIME'", "'TIMES'", "cannot run TIME"),
        ("'SETRANGE'", "'SETRANGES'", "cannot run SETRANGE"),
        ("struct.pack", "missing.pack", "`struct`"),
        // A 32-bit build truncates numbers.
        ("'%d', number)", "'%d', number % 2 ^ 31)", "64-bit"),
    ] {
        let server = Server::start();
        let proxy = Proxy::start(server.port()).await;
        proxy.rewrite_scripts(from, to);

        let error = patient(APP).connect(&proxy.url()).await.unwrap().check().await.unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(named), "{from}: {error:?}");
    }
}

#[tokio::test]
async fn check_names_a_missing_command() {
    for command in ["EVALSHA", "SUBSCRIBE", "MGET"] {
        let server = Server::start_with(&["--rename-command", command, ""]);
        let error = patient(APP).connect_lazy(&server.url()).unwrap().check().await.unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(command), "{command}: {error:?}");
    }
}

/// Fails if a script raises an error when it asks whether it may call a command that does not exist.
///
/// Repeated on: versions.
#[tokio::test]
async fn cache_works_without_info() {
    let server = Server::start_with(&["--rename-command", "INFO", ""]);
    let redis = patient(APP).connect(&server.url()).await.unwrap();
    redis.check().await.unwrap();

    let group = group(redis).ttl(support::LONG);
    group.put("key", &"value".to_owned()).await.unwrap();
    assert!(group.get("key").await.unwrap().is_some());
}

/// Fails if a proxy such as twemproxy is answered with advice about TLS.
#[tokio::test]
async fn connect_names_a_proxy_without_pub_sub() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    proxy.close_upon(&["HELLO", "SUBSCRIBE"]);

    let error = patient(APP).connect(&proxy.url()).await.unwrap_err().to_string();
    assert!(error.contains("twemproxy") && !error.contains("TLS"), "{error}");
}

/// Kvrocks answers `GETRANGE` of a missing key with nil, as `GET` does.
#[tokio::test]
async fn flights_work_if_a_missing_range_is_nil() {
    let server = Server::start();
    let proxy = Proxy::start(server.port()).await;
    proxy.rewrite_scripts("'GETRANGE', key, '0', '11'", "'GET', key");

    let mut groups = Vec::new();
    for _ in 0..2 {
        groups.push(group(patient(APP).connect(&proxy.url()).await.unwrap()));
    }
    assert_coalesced(&server, &groups, "key").await;
    assert!(proxy.traffic().iter().any(|traffic| traffic.rewritten_scripts > 0), "no script has the replaced text");
}
