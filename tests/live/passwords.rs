//! Passwords that expire while replicas use them.

use std::{
    env, io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::time::{sleep, sleep_until};
use tower_singleflight::backend::{ErrorKind, Redis, redis::Credentials};

use crate::support::{
    Server,
    calls::PATIENCE,
    fleet::{APP, group},
    load::{Load, Summary},
};

/// The passwords of a user: each can be used for two periods.
#[derive(Clone)]
struct Passwords {
    start: Instant,
    period: Duration,
    newest: Arc<AtomicU32>,
}

impl Passwords {
    fn credentials(&self) -> Credentials {
        let newest = self.newest.load(Ordering::Relaxed);
        let left = (self.start + self.period * (newest + 2)).duration_since(Instant::now());
        Credentials::new("app", format!("password {newest}")).valid_for(left)
    }
}

/// Fails if a caller notices that the password changes, and that connections with the old one are closed.
///
/// `PASSWORD_SECONDS` sets the time between two changes.
#[tokio::test]
async fn password_changes_under_load() {
    let period = env::var("PASSWORD_SECONDS").map_or(1, |seconds| seconds.parse().expect("a number"));
    let server = Server::start();
    let () = server.run(&["ACL", "SETUSER", "app", "on", "~*", "&*", "+@all", ">password 0"]).await;
    let passwords = Passwords { start: Instant::now(), period: Duration::from_secs(period), newest: Arc::default() };
    let mut groups = Vec::new();
    for _ in 0..2 {
        let passwords = passwords.clone();
        let redis = Redis::builder(APP).budget(PATIENCE).command_timeout(PATIENCE).credentials(move || {
            let credentials = passwords.credentials();
            async { Ok::<_, io::Error>(credentials) }
        });
        groups.push(group(redis.connect(&server.url()).await.unwrap()));
    }
    let load = Load::start(&groups);
    let mut before = Vec::<String>::new();
    for change in 1..=6 {
        sleep_until((passwords.start + passwords.period * change).into()).await;
        let () = server.run(&["ACL", "SETUSER", "app", &format!(">password {change}")]).await;
        passwords.newest.store(change, Ordering::Relaxed);
        if change > 1 {
            let () = server.run(&["ACL", "SETUSER", "app", &format!("<password {}", change - 2)]).await;
            for id in &before {
                let _killed: u32 = server.run(&["CLIENT", "KILL", "ID", id]).await;
            }
        }
        let clients: String = server.run(&["CLIENT", "LIST"]).await;
        let clients = clients.lines().filter(|client| client.contains("user=app"));
        before = clients.filter_map(|client| Some(client.split(' ').next()?.strip_prefix("id=")?.to_owned())).collect();
    }
    let summary = load.stop().await;
    println!("{summary:?}");
    let Summary { calls, uncoordinated, longest } = summary;
    assert!(calls > 1000 && uncoordinated == 0 && longest < Duration::from_millis(500), "{summary:?}");
}

#[tokio::test]
async fn error_names_missing_credentials() {
    let server = Server::start();
    let source = || async { Err::<Credentials, _>("no token") };
    let error = Redis::builder(APP).credentials(source).connect(&server.url()).await.unwrap_err();
    assert!(error.kind() == ErrorKind::Config && error.to_string().contains("no token"), "{error}");
    let redis = Redis::builder(APP).credentials(|| async {
        sleep(Duration::from_secs(3600)).await;
        Err::<Credentials, _>("late")
    });
    let error = redis.connect(&server.url()).await.unwrap_err();
    assert!(error.to_string().contains("credentials"), "{error}");
}

/// Fails if credentials that have nearly expired are asked for without a pause.
#[tokio::test]
async fn expired_credentials_are_replaced_at_a_slow_pace() {
    let server = Server::start();
    let asked = Arc::<AtomicU32>::default();
    let counted = Arc::clone(&asked);
    let source = move || {
        counted.fetch_add(1, Ordering::Relaxed);
        async { Ok::<_, io::Error>(Credentials::new("default", "").valid_for(Duration::ZERO)) }
    };
    let _redis = Redis::builder(APP).credentials(source).connect(&server.url()).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    // Two connections, each of which lasts for half a second.
    assert!(asked.load(Ordering::Relaxed) <= 10, "{asked:?}");
}
