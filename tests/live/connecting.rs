//! Connecting: every error names its cause and its remedy.

use std::{net::TcpListener, time::Duration};

use tower_singleflight::{
    Mutex,
    backend::{Backend, ErrorKind, Redis},
};

use crate::support::{
    Server,
    calls::{LONG, begin, hit, key, noise, record, until_ok},
    patient,
    server::free_port,
    until,
};

async fn refusal(url: &str, application: &str) -> (ErrorKind, String) {
    let error = patient(application).connect(url).await.unwrap_err();
    (error.kind(), error.to_string())
}

#[tokio::test]
async fn connect_refuses_a_malformed_address() {
    for url in ["", "127.0.0.1", "http://127.0.0.1/", "redis://", "redis://127.0.0.1/x", "redis://:secret@:x/"] {
        let (kind, text) = refusal(url, "shop").await;
        assert_eq!(kind, ErrorKind::Config, "{url}: {text}");
        assert!(text.contains("malformed") && text.contains("redis://user:password@host:6379/0"), "{url}: {text}");
        assert!(!text.contains("secret"), "{text}");
        assert_eq!(patient("shop").connect_lazy(url).unwrap_err().kind(), ErrorKind::Config);
    }
}

#[tokio::test]
async fn connect_refuses_an_unusable_application_name() {
    for application in ["", "a{b}", "a b", "shop:eu", "shop*"] {
        let (kind, text) = refusal("redis://127.0.0.1/", application).await;
        assert!(kind == ErrorKind::Config && text.contains("application name") && text.contains("choose"), "{text}");
    }
}

#[tokio::test]
async fn connect_names_a_server_with_too_many_clients() {
    let server = Server::start_with(&["--maxclients", "1"]);
    let _only = server.connection().await;
    let (kind, text) = refusal(&server.url(), "shop").await;
    assert_eq!(kind, ErrorKind::Unavailable, "{text}");
    assert!(text.contains("maxclients") && text.contains(&server.port().to_string()), "{text}");
}

#[tokio::test]
async fn connect_names_a_wrong_password_without_repeating_it() {
    let server = Server::start_with(&["--requirepass", "right"]);
    let address = format!("127.0.0.1:{}", server.port());
    let (kind, text) = refusal(&format!("redis://:secret@{address}/"), "shop").await;
    assert_eq!(kind, ErrorKind::Config, "{text}");
    assert!(text.contains("password") && text.contains("address") && !text.contains("secret"), "{text}");
    let (kind, text) = refusal(&format!("redis://{address}/"), "shop").await;
    assert!(kind == ErrorKind::Config && text.contains("asks for a password"), "{text}");
    let redis = patient("shop").connect(&format!("redis://:right@{address}/")).await.unwrap();
    redis.put(&key("a"), record("x", LONG)).await.unwrap();
}

/// A lazy handle reports the same on first use.
#[tokio::test]
async fn connect_names_a_server_with_another_role() {
    let primary = Server::start();
    let replica = Server::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let cluster = Server::start_with(&["--cluster-enabled", "yes"]);
    let sentinel = Server::start_with(&["--sentinel"]);
    for (server, kind, role, remedy) in [
        (&replica, ErrorKind::Unavailable, "a read-only replica", "its primary"),
        (&cluster, ErrorKind::Config, "a node of a cluster", "redis-cluster://"),
        (&sentinel, ErrorKind::Config, "a sentinel", "redis-sentinel://"),
    ] {
        let (found, text) = refusal(&server.url(), "shop").await;
        assert_eq!(found, kind, "{text}");
        for part in [role, remedy, &server.port().to_string()] {
            assert!(text.contains(part), "{text}");
        }
        let lazy = patient("shop").connect_lazy(&server.url()).unwrap();
        let error = lazy.begin(&key("a"), begin(1)).await.unwrap_err();
        assert_eq!((error.kind(), error.to_string()), (kind, text));
    }
}

/// Fails if a check succeeds although no request can be coalesced. Redis 6.2 ignores `min-replicas-to-write` in scripts.
#[tokio::test]
async fn check_finds_a_server_that_refuses_commands() {
    for (args, cause) in [
        (&["--min-replicas-to-write", "1"][..], "too few replicas"),
        (&["--maxmemory", "1"], "out of memory"),
        (&["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-@scripting"], "ACL LOG"),
        (&[], ""),
    ] {
        let server = Server::start_with(args);
        let redis = patient("shop").connect_lazy(&server.url()).unwrap();
        let answer = redis.check().await;
        let begun = redis.begin(&key("checked"), begin(1)).await;
        assert_eq!(answer.is_ok(), begun.is_ok(), "{args:?}: {answer:?}");
        assert!(answer.err().is_none_or(|error| error.to_string().contains(cause)), "{cause}");
    }
}

/// Fails if an error contains its cause more than once.
#[tokio::test]
async fn error_names_its_cause_once() {
    let port = free_port();
    // DNS allows 63 bytes in a label, so this name fails without a query, which could be slow.
    for url in [format!("redis://127.0.0.1:{port}/"), format!("redis://{}.invalid/", "x".repeat(64))] {
        let error = patient("shop").connect(&url).await.unwrap_err();
        let cause = std::error::Error::source(&error).expect("the client library returned an error");
        assert!(cause.source().is_none() && !error.to_string().contains(&cause.to_string()), "{error}: {cause}");
        let mutex = Mutex::new(patient("shop").connect_lazy(&url).unwrap(), "job").ttl(LONG).fail_fast(true);
        let error = mutex.lock().await.unwrap_err();
        let text = error.to_string();
        assert_eq!(text.matches(&cause.to_string()).count(), 1, "{text}");
        assert!(std::error::Error::source(&error).is_none(), "{text}");
    }
}

#[tokio::test]
async fn connect_names_an_unreachable_server() {
    let port = free_port();
    let (kind, text) = refusal(&format!("redis://127.0.0.1:{port}/"), "shop").await;
    assert_eq!(kind, ErrorKind::Unavailable, "{text}");
    assert!(text.contains(&port.to_string()) && text.contains("nothing listens"), "{text}");
    // Accepts connections, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}/", silent.local_addr().unwrap());
    let error = Redis::builder("shop").connect_timeout(Duration::from_millis(300)).connect(&url).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Unavailable && error.to_string().contains("did not answer in time"), "{error}");
}

#[test]
fn connect_fails_outside_a_tokio_runtime() {
    let error = patient("shop").connect_lazy("redis://127.0.0.1/").unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains("tokio runtime"), "{error}");
}

#[tokio::test]
async fn lazy_handle_connects_when_the_server_starts() {
    let mut server = Server::start();
    server.kill();
    let redis = patient("lazy").connect_lazy(&server.url()).unwrap();
    let error = redis.begin(&key("a"), begin(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    server.restart().await;
    until_ok(async || redis.put(&key("a"), record("x", LONG)).await).await;
    until_ok(async || redis.begin(&key("a"), begin(1)).await).await;
    assert_eq!(&hit(&redis, &key("a")).await.payload[..], b"x");
}

#[tokio::test]
async fn builder_accepts_a_redis_client() {
    let server = Server::start();
    let client = redis::Client::open(server.url()).unwrap();
    for redis in
        [patient("own").connect_with(&client).await.unwrap(), patient("own").connect_lazy_with(&client).unwrap()]
    {
        redis.put(&key("a"), record("x", LONG)).await.unwrap();
        assert_eq!(&hit(&redis, &key("a")).await.payload[..], b"x");
    }
}

#[test]
fn setters_refuse_zero() {
    type Setter = fn();
    let setters: [(&str, Setter); 7] = [
        ("connect_timeout", || drop(Redis::builder("a").connect_timeout(Duration::ZERO))),
        ("command_timeout", || drop(Redis::builder("a").command_timeout(Duration::ZERO))),
        ("transfer_timeout", || drop(Redis::builder("a").transfer_timeout(Duration::ZERO))),
        ("state_retention", || drop(Redis::builder("a").state_retention(Duration::ZERO))),
        ("inline_limit", || drop(Redis::builder("a").inline_limit(0))),
        ("budget", || drop(Redis::builder("a").budget(Duration::ZERO))),
        ("breaker_pause", || drop(Redis::builder("a").breaker_pause(Duration::ZERO))),
    ];
    for (name, set) in setters {
        let panic = std::panic::catch_unwind(set).unwrap_err();
        let text = panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(|&s| s.into()));
        assert!(text.unwrap().starts_with(name));
    }
}

/// Fails if a background task keeps a connection open after the last clone is dropped.
#[tokio::test]
async fn dropped_handle_closes_its_connections() {
    let server = Server::start();
    let redis = patient("dropped").connect(&server.url()).await.unwrap();
    redis.put(&key("a"), record(noise(100_000), LONG)).await.unwrap();
    let mut connection = server.connection().await;
    let mut clients = async || {
        let list: String = redis::cmd("CLIENT").arg("LIST").query_async(&mut connection).await.unwrap();
        list.lines().count() - 1
    };
    assert_eq!(clients().await, 3);
    drop(redis);
    until(0, clients).await;
}
