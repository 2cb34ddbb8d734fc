//! The memory that cached responses need in Redis, and that a long list of keys needs in its writer.

use std::time::Duration;

use axum::{Router, body::Body, extract::Path, http::Request, routing::get};
use tower::ServiceExt;
use tower_singleflight::SingleflightLayer;

use crate::support::{PATIENCE, Server, calls::noise, patient};

const RESPONSES: usize = 1000;

/// The names, the headers, and the states of a key and its URI, all with their share of the hash tables of Redis.
const OVERHEAD: usize = 1050;

async fn used_memory(server: &Server) -> usize {
    let info = server.run::<String>(&["INFO", "memory"]).await;
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("INFO contains it");
    used.trim().parse().expect("a number")
}

/// Fails if a response needs much more memory than its body. `--nocapture` shows the figures.
#[tokio::test]
async fn response_needs_little_more_memory_than_its_body() {
    let server = Server::start();
    let redis = patient("memory").connect(&server.url()).await.unwrap();
    let singleflight = SingleflightLayer::new(redis.clone(), "pages").ttl(Duration::from_secs(600));
    let page = async |Path((bytes, _)): Path<(usize, usize)>| noise(bytes);
    let app = Router::new().route("/{bytes}/{page}", get(page)).layer(singleflight);
    let request = async |bytes, page| {
        let request = Request::get(format!("/{bytes}/{page}")).body(Body::empty()).unwrap();
        let response = app.clone().oneshot(request).await.unwrap();
        axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    };
    request(0, 0).await;

    println!("bytes of a body | bytes in Redis");
    for bytes in [100, 1000, 10_000] {
        redis.drain(PATIENCE).await;
        let before = used_memory(&server).await;
        for page in 0..RESPONSES {
            request(bytes, page).await;
        }
        redis.drain(PATIENCE).await;
        let each = (used_memory(&server).await - before) / RESPONSES;
        println!("{bytes:>15} | {each:>14}");
        // The allocator of Redis rounds sizes up by a quarter at most.
        assert!(each > bytes && each < bytes * 5 / 4 + OVERHEAD, "{bytes} bytes need {each} bytes");
    }
}

/// Fails if a key costs a task or a pending write, after a success or a failure, or if the list purges another group.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn write_of_100_000_keys_needs_under_50_mb() {
    use std::{env, fs, future::ready, process::Command, thread};

    use tower_singleflight::Group;

    // Only a process of its own can tell the peak of this test.
    let Ok(ending) = env::var("WRITE_ENDS_WITH") else {
        for ending in ["success", "failure"] {
            let mut test = Command::new(env::current_exe().unwrap());
            test.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
            let report = String::from_utf8(test.env("WRITE_ENDS_WITH", ending).output().unwrap().stdout).unwrap();
            println!("{report}");
            assert!(report.contains("ok. 1 passed"), "{ending}");
        }
        return;
    };
    let peak = || {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        1024 * line.trim().trim_end_matches(" kB").parse::<usize>().unwrap()
    };

    let server = Server::start();
    let redis = patient("memory").connect(&server.url()).await.unwrap();
    let rows = Group::<u32>::new(redis.clone(), "rows").ttl(Duration::from_secs(3600));
    let others = Group::<u32>::new(redis.clone(), "others").ttl(Duration::from_secs(3600));
    others.put(0, &0).await.unwrap();
    for key in [99_999, 100_000] {
        rows.put(key, &0).await.unwrap();
    }

    let before = peak();
    let _ = rows.write_many(0..100_000, ready(if ending == "success" { Ok(()) } else { Err(()) })).await;
    redis.drain(PATIENCE).await;
    let megabytes = (peak() - before) / 1_000_000;
    println!("{megabytes} MB after a {ending}");
    assert!(megabytes < 50);
    assert_eq!(rows.get(99_999).await.unwrap(), None);
    // The failure of so many keys stamps their whole group.
    assert_eq!(rows.get(100_000).await.unwrap().is_some(), ending == "success");
    assert!(others.get(0).await.unwrap().is_some());
}
