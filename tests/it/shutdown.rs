//! A runtime that shuts down cancels its tasks one by one, so a running task can see the tasks that it waits for disappear.

use std::{convert::Infallible, future::pending, pin::Pin, sync::mpsc, thread, time::Duration};

use axum::{Router, body::Body, extract::Request, routing::any};
use support::log::Log;
use tokio::{runtime::Builder, task::yield_now, time::sleep};
use tower::ServiceExt;
use tower_singleflight::{Group, IdempotencyLayer, SingleflightLayer, backend::Memory, codec::Postcard};

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Sends whether its task has ended in a panic.
struct Witness(mpsc::Sender<bool>);

impl Drop for Witness {
    fn drop(&mut self) {
        self.0.send(thread::panicking()).unwrap();
    }
}

/// Returns whether a call panics in a task that is still being polled while another worker cancels all tasks.
fn panics_during_shutdown(call: Call) -> bool {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (report, reports) = mpsc::channel();
    let (start, started) = mpsc::channel();

    let witness = Witness(report);
    runtime.spawn(async move {
        let _witness = witness;
        start.send(()).unwrap();
        // Once the runtime is closed, it cancels each new task immediately.
        while !tokio::spawn(pending::<()>()).is_finished() {
            thread::yield_now();
        }
        call.await;
    });
    started.recv().unwrap();
    drop(runtime);
    reports.recv().unwrap()
}

async fn slow() -> Result<u8, Infallible> {
    yield_now().await;
    Ok(7)
}

/// Fails if a task that is about to be cancelled panics because its work was cancelled first.
#[test]
fn call_does_not_panic_while_its_runtime_shuts_down() {
    let group = || Group::<u8>::with_codec(Memory::new(), "test", Postcard);
    let routes = || Router::new().route("/", any(yield_now));
    let request = |method| {
        Request::builder().method(method).header("idempotency-key", "0123456789abcdef").body(Body::empty()).unwrap()
    };
    let cached = routes().layer(SingleflightLayer::new(Memory::new(), "test"));
    let idempotent = routes().layer(IdempotencyLayer::new(Memory::new(), "test", |_| Some("all")));

    let calls: [(_, Call); 6] = [
        ("run", Box::pin(async move { _ = group().run(1_u64, slow).await })),
        ("run_strict", Box::pin(async move { drop(group().run_strict(1_u64, slow).await) })),
        (
            "run_many",
            Box::pin(
                async move { drop(group().run_many([1_u64], async |_| slow().await.map(|value| [(1, value)])).await) },
            ),
        ),
        (
            "read",
            Box::pin({
                let app = cached.clone();
                async move { drop(app.oneshot(request("GET")).await) }
            }),
        ),
        ("write", Box::pin(async move { drop(cached.oneshot(request("PUT")).await) })),
        ("idempotent write", Box::pin(async move { drop(idempotent.oneshot(request("POST")).await) })),
    ];
    let panicked: Vec<_> =
        calls.into_iter().filter_map(|(name, call)| panics_during_shutdown(call).then_some(name)).collect();
    assert_eq!(panicked, [""; 0]);
}

/// Fails if the end of the limit's task is logged as an outage of the store.
#[test]
fn limit_with_a_queue_leaves_the_log_quiet_at_shutdown() {
    let log = Log::install();
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let group = Group::<u8>::with_codec(Memory::new(), "test", Postcard).max_executions(16);
        for key in 0..64_u64 {
            let group = group.clone();
            tokio::spawn(async move { group.run(key, pending::<Result<u8, Infallible>>).await });
        }
        sleep(Duration::from_millis(100)).await;
    });

    drop(runtime);
    log.assert(&[]);
}
