//! Work that ends at once, and the tasks that it needs.

use tokio::task::{Id, id, yield_now};

use super::*;

/// Returns the task in which the work starts, and the one in which it ends.
async fn work(waits: bool) -> Result<(u64, u64), Infallible> {
    let number = |id: Id| id.to_string().parse().expect("ids are numbers");
    let start = number(id());
    if waits {
        yield_now().await;
    }
    Ok((start, number(id())))
}

/// Runs work for a few keys in one task. Returns whether each one starts in this task, and whether it ends there.
async fn tasks(group: &Group<(u64, u64)>, waits: &[bool]) -> Vec<(bool, bool)> {
    let (own, _) = work(false).await.unwrap();
    let mut tasks = Vec::new();
    for (key, waits) in waits.iter().copied().enumerate() {
        let (start, end) = group.run(key as u64, move || work(waits)).await.unwrap();
        tasks.push((start == own, end == own));
    }
    tasks
}

/// Fails if the first execution uses the task of its caller: task-local values would then be there with `Memory`, and not with Redis.
#[tokio::test(start_paused = true)]
async fn work_needs_no_task_after_work_that_ended_at_once() {
    let group = Group::new(Memory::new(), "test");
    let found = tokio::spawn(async move { tasks(&group, &[false, false, true, true, false, false]).await });
    let (separate, inline, moved) = ((false, false), (true, true), (true, false));
    assert_eq!(found.await.unwrap(), [separate, inline, moved, separate, separate, inline]);
}

/// Fails if nested calls can use up the stack.
#[tokio::test(start_paused = true)]
async fn nested_work_has_its_own_task() {
    let group = Group::new(Memory::new(), "test");
    let found = tokio::spawn(async move {
        tasks(&group, &[false, false]).await;
        let inner = group.clone();
        let nested = group.run("outer", move || async move {
            let inline = tasks(&inner, &[false; 4]).await;
            Ok::<_, Infallible>((inline.iter().filter(|task| task.0).count() as u64, 0))
        });
        nested.await.unwrap().0
    });
    assert_eq!(found.await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn panic_of_brief_work_reaches_its_caller_only() {
    let group = group(&Memory::new());
    for key in ["first", "second"] {
        assert_eq!(group.run(key, || async { Ok::<_, Infallible>(7) }).await, Ok(7));
    }
    let panics = group.clone();
    let panics = tokio::spawn(async move { panics.run("key", || async { panic!("of the work") }).await });
    let panic = panics.await.map(|value: Result<u64, Infallible>| value).unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"of the work"));
    assert_eq!(group.run("key", || seven(MS)).await, Ok(7));
    settle().await;
    assert_eq!(group.erased.engine.usage().flights, 0);
}

/// Fails if the flight depends on its caller while the work waits.
#[tokio::test(start_paused = true)]
async fn result_is_stored_while_its_caller_is_not_polled() {
    let group = group(&Memory::new()).ttl(Duration::from_secs(60));
    let mut call = Box::pin(group.run("key", || seven(MS)));
    start(&mut call).await;
    sleep(10 * MS).await;
    assert_eq!(group.get("key").await.unwrap().map(|stored| stored.value), Some(7));
    assert_eq!(call.await, Ok(7));
}
