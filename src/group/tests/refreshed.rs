//! A refresh that ends while another caller joins.

use std::{
    sync::Mutex,
    task::{Context, Waker},
};

use super::*;

type Call = Pin<Box<dyn Future<Output = Result<Shared<u64>, Infallible>> + Send>>;

/// Fails if the stale value is dropped before a caller that joined has received it.
///
/// A caller on another thread joins after the driver has looked at the flight, and before it sees the end of the work. The
/// pending renewal simulates that thread, because it is polled at exactly that point.
#[tokio::test(start_paused = true)]
async fn caller_that_joins_at_end_of_refresh_gets_a_value() {
    let (waits, joined) = (Arc::new(Mutex::new(None::<Call>)), Arc::new(Mutex::new(None::<Call>)));
    let renew = hook({
        let (waits, joined) = (Arc::clone(&waits), Arc::clone(&joined));
        move || {
            let (waits, joined) = (Arc::clone(&waits), Arc::clone(&joined));
            poll_fn(move |_| {
                if let Some(mut call) = waits.lock().unwrap().take() {
                    assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
                    *joined.lock().unwrap() = Some(call);
                }
                Poll::Pending
            })
        }
    });
    let backend = Hooked { renew, ..Hooked::new(Memory::new()) };
    let group: Group<u64> = Group::new(backend, "test").ttl(10 * MS).stale_while_revalidate(Duration::from_secs(60));
    assert_eq!(group.run("key", || seven(MS)).await, Ok(7));
    sleep(20 * MS).await;
    let (open, gate) = oneshot::channel::<()>();
    let refresh = move || async move {
        let _ = gate.await;
        Ok::<_, Infallible>(8)
    };
    assert!(matches!(group.run_with_source("key", refresh).await.unwrap().source, Source::Stale { .. }));
    // The renewal is pending now.
    sleep(Duration::from_secs(2)).await;
    let late = group.clone();
    *waits.lock().unwrap() = Some(Box::pin(async move { late.run_with_source("key", || seven(MS)).await }));
    open.send(()).unwrap();
    settle().await;
    let call = joined.lock().unwrap().take().expect("the caller has joined");
    let value = call.await.unwrap().value;
    assert!([7, 8].contains(&value), "{value}");
}
