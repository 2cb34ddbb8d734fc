//! Stored values that are purged before other work starts.

use super::*;

/// Fails if work can return a value that was purged after the store had answered, for example in place of an error. The purge is older
/// than the work, so that nothing else would remove the value.
#[tokio::test(start_paused = true)]
async fn value_that_is_purged_before_the_work_is_not_its_input() {
    for is_purged in [false, true] {
        let memory = Memory::new();
        let purging = memory.clone();
        let begun = hook(move || {
            let memory = purging.clone();
            async move { if is_purged { memory.purge(Purge::Tags(vec![Tag::new("a")])).await } else { Ok(()) } }
        });
        let engine = engine(Hooked { begun, ..Hooked::new(memory) }).with_tags(|_: &u64| vec![Tag::new("a")]);
        let run = async || {
            let (sender, previous) = oneshot::channel();
            let work: Work<u64> = Box::new(|start| {
                let _ = sender.send(start.previous.map(|previous| previous.value));
                let (fresh, stale, keep) = (MS, Duration::ZERO, Duration::from_secs(60));
                Box::pin(async move { WorkResult::Value { value: 7, fresh, stale, keep, earlier_cost: MS } })
            });
            engine.coalesce(Key::builder("test").finish(), work, &Call::default()).await;
            previous.await.unwrap()
        };
        assert_eq!(run().await, None);
        sleep(10 * MS).await;
        assert_eq!(run().await, if is_purged { None } else { Some(7) });
    }
}

/// Fails if a stale value that is being refreshed is returned to a caller that came after its purge.
#[tokio::test(start_paused = true)]
async fn stale_value_is_not_returned_after_its_purge() {
    let second = Duration::from_secs(1);
    let group = group(&Memory::new()).ttl(MS).stale_while_revalidate(60 * second).tags(|_| ["a"]);
    let run = async |result| group.run("key", move || value(result, second)).await.unwrap();
    assert_eq!(run(1).await, 1);
    sleep(10 * MS).await;
    assert_eq!((run(2).await, run(3).await), (1, 1));
    group.purge_tag("a").await.unwrap();
    assert_eq!((run(4).await, run(5).await), (4, 4));
}
