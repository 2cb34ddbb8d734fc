//! The limits of waiting callers and of detached work. Both counts return to zero after every kind of end.

use super::*;

type Call = JoinHandle<Result<Shared<u64>, Infallible>>;

const OVERLOADED: Source = Source::Uncoordinated(Uncoordinated::Overloaded);

/// Starts callers of one key, whose work takes a second.
fn calls(group: &Group<u64>, key: &'static str, callers: usize) -> Vec<Call> {
    let call = |_| {
        let group = group.clone();
        tokio::spawn(async move { group.run_with_source(key, || seven(Duration::from_secs(1))).await })
    };
    (0..callers).map(call).collect()
}

fn per_key(group: Group<u64>, callers: usize) -> Group<u64> {
    group.set(|config| config.options.max_waiters_per_key = callers)
}

async fn sources(calls: Vec<Call>) -> Vec<Source> {
    let mut sources = Vec::new();
    for call in calls {
        let Ok(shared) = call.await.expect("the call does not panic");
        sources.push(shared.source);
    }
    sources
}

fn waiting(group: &Group<u64>) -> usize {
    group.erased.engine.usage().waiters
}

/// Fails if the limit is off by one, if the first caller counts, or if the callers of another key count.
#[tokio::test(start_paused = true)]
async fn caller_above_limit_of_its_key_runs_its_own_work() {
    let group = per_key(group(&Memory::new()), 3);
    let calls_of_key = calls(&group, "key", 4);
    settle().await;
    assert_eq!(waiting(&group), 3);
    let before = Instant::now();
    assert_eq!(group.run_with_source("key", || value(8, MS)).await, Ok(Shared { value: 8, source: OVERLOADED }));
    assert_eq!(before.elapsed(), MS, "at once");
    let other = calls(&group, "other", 4);
    settle().await;
    assert_eq!(waiting(&group), 6);
    let [here, led] = [Source::JoinedHere, Source::Led];
    assert_eq!(sources(calls_of_key).await, [led, here, here, here]);
    assert_eq!(sources(other).await, [led, here, here, here]);
    assert_eq!(waiting(&group), 0);
}

/// Fails if the first caller frees a place when it leaves, or if a waiting caller does not.
#[tokio::test(start_paused = true)]
async fn waiting_caller_frees_its_place_when_it_leaves() {
    let group = per_key(group(&Memory::new()), 2);
    let calls_of_key = calls(&group, "key", 3);
    settle().await;
    let mut next = Vec::new();
    for leaves in &calls_of_key[..2] {
        leaves.abort();
        settle().await;
        next.extend(calls(&group, "key", 1));
        settle().await;
    }
    assert_eq!(waiting(&group), 2);
    assert_eq!(sources(next).await, [OVERLOADED, Source::JoinedHere]);
}

/// Fails if the total is counted per key, if the limit is off by one, or if it keeps a first caller from leading.
#[tokio::test(start_paused = true)]
async fn caller_above_total_limit_runs_its_own_work() {
    let group = group(&Memory::new()).max_waiters(5);
    let calls_of_key = [calls(&group, "a", 4), calls(&group, "b", 3)];
    settle().await;
    assert_eq!(waiting(&group), 5);
    let overloaded = [calls(&group, "a", 1), calls(&group, "b", 1)];
    let leads = calls(&group, "c", 2);
    for calls in overloaded {
        assert_eq!(sources(calls).await, [OVERLOADED]);
    }
    assert_eq!(sources(leads).await, [Source::Led, OVERLOADED]);
    for calls in calls_of_key {
        let sources = sources(calls).await;
        assert!(sources[1..].iter().all(|source| *source == Source::JoinedHere), "{sources:?}");
    }
    assert_eq!(waiting(&group), 0);
}

/// Fails if the limit of another group applies.
#[tokio::test(start_paused = true)]
async fn caller_is_compared_with_its_own_limit() {
    let wide = group(&Memory::new());
    let [narrow, few] = [wide.clone().max_waiters(2), per_key(wide.clone(), 2)];
    let calls_of_key = calls(&wide, "key", 4);
    settle().await;
    let next = [narrow, few, wide].iter().flat_map(|group| calls(group, "key", 1)).collect();
    assert_eq!(sources(next).await, [OVERLOADED, OVERLOADED, Source::JoinedHere]);
    assert_eq!(sources(calls_of_key).await.len(), 4);
}

/// Fails if a strict caller runs its work while other work runs.
#[tokio::test(start_paused = true)]
async fn strict_caller_above_limit_is_refused() {
    let group = per_key(group(&Memory::new()), 1);
    let calls_of_key = calls(&group, "key", 2);
    settle().await;
    let work = || async { unreachable!("a refused caller does not run its work") as Result<u64, Infallible> };
    let refused = group.run_strict("key", work).await;
    assert!(matches!(refused, Err(StrictError::Refused(Uncoordinated::Overloaded))), "{refused:?}");
    assert_eq!(sources(calls_of_key).await, [Source::Led, Source::JoinedHere]);
}

/// Fails if a dropped caller still counts.
#[tokio::test(start_paused = true)]
async fn dropped_callers_do_not_count() {
    let group = group(&Memory::new());
    let calls_of_key = calls(&group, "key", 10_001);
    settle().await;
    assert_eq!(waiting(&group), 10_000);
    for call in &calls_of_key {
        call.abort();
    }
    settle().await;
    assert_eq!(waiting(&group), 0);
}

/// Fails if a caller still counts after a timeout, a failure or a panic.
#[tokio::test(start_paused = true)]
async fn callers_do_not_count_after_timeout_failure_or_panic() {
    let long = group(&Memory::new());
    let short = long.clone().wait_timeout(50 * MS);
    let mut calls_of_key = JoinSet::new();
    for caller in 0..30 {
        let group = [&long, &short][caller % 2].clone();
        calls_of_key.spawn(async move {
            let work = move || async move {
                sleep(100 * MS).await;
                assert_ne!(caller % 3, 1, "this caller panics on purpose");
                if caller % 3 == 0 { Err("no") } else { Ok(7) }
            };
            group.run("key", work).await
        });
    }
    settle().await;
    assert_eq!(waiting(&long), 29);
    let mut panics = 0;
    while let Some(ended) = calls_of_key.join_next().await {
        panics += usize::from(ended.is_err());
    }
    assert!(panics > 0);
    assert_eq!(waiting(&long), 0);
}

/// Fails if a caller still counts after the driver of its flight panicked.
#[tokio::test(start_paused = true)]
async fn callers_do_not_count_after_panic_of_backend() {
    let breaks = hook(|| async {
        sleep(10 * MS).await;
        panic!("panic of the backend")
    });
    let group: Group<u64> = Group::new(Hooked { begin: breaks, ..Hooked::new(Memory::new()) }, "test");
    let calls_of_key = calls(&group, "key", 10);
    sleep(5 * MS).await;
    assert_eq!(waiting(&group), 9);
    let sources = sources(calls_of_key).await;
    assert!(sources.iter().all(|source| *source == Source::Uncoordinated(Uncoordinated::Unavailable)), "{sources:?}");
    assert_eq!(waiting(&group), 0);
}

/// Starts work for this many keys, and drops its callers.
async fn start_detached(group: &Group<u64>, prefix: &str, keys: usize) {
    for key in 0..keys {
        let mut call = Box::pin(group.run_with_source(format!("{prefix}{key}"), pending::<Result<u64, Infallible>>));
        start(&mut call).await;
        settle().await;
    }
    settle().await;
}

/// Fails if the limit is off by one, if the limit of another group applies, or if the work of other groups does not count.
#[tokio::test(start_paused = true)]
async fn detached_work_above_limit_is_cancelled() {
    let wide = group(&Memory::new()).max_detached(256);
    let narrow = wide.clone().max_detached(3);
    let running = || wide.erased.engine.usage().flights;
    start_detached(&narrow, "a", 5).await;
    assert_eq!(running(), 3);
    start_detached(&wide, "b", 2).await;
    assert_eq!(running(), 5);
    start_detached(&narrow, "c", 1).await;
    assert_eq!(running(), 5);
    sleep(Duration::from_secs(60)).await;
    assert_eq!((running(), wide.erased.engine.usage().detached), (0, 0));
    start_detached(&wide.clone().max_detached(0), "d", 1).await;
    assert_eq!(running(), 0);
}

/// Fails if all abandoned work is cancelled, so that a slow key could never be cached, or if none is.
#[tokio::test(start_paused = true)]
async fn surplus_of_abandoned_work_yields_to_new_work() {
    let group = group(&Memory::new());
    start_detached(&group, "a", 20).await;
    assert_eq!(group.run("awaited", || seven(MS)).await, Ok(7));
    settle().await;
    assert_eq!(group.erased.engine.usage().flights, 4);
}

/// Fails if clients that leave can prevent the refresh of stale values.
#[tokio::test(start_paused = true)]
async fn refresh_has_its_own_limit() {
    let group = group(&Memory::new()).max_detached(1).stale_while_revalidate(Duration::from_secs(60));
    assert_eq!(group.run("key", || value(1, MS)).await, Ok(1));
    start_detached(&group, "abandoned", 2).await;
    assert_eq!(group.run("key", || value(2, MS)).await, Ok(1), "the stale value");
    sleep(2 * MS).await;
    assert_eq!(group.run("key", || value(3, MS)).await, Ok(2), "the refreshed value");
}

mod long {
    use super::*;

    /// Fails if a default limit is not the documented one, or if one key uses up the total.
    #[tokio::test(start_paused = true)]
    async fn default_limit_admits_65_536_callers_per_key_and_262_144_in_all() {
        let group = group(&Memory::new());
        calls(&group, "key", 1 + 65_536);
        calls(&group, "other", 2);
        settle().await;

        assert_eq!(waiting(&group), 65_536 + 1);
        assert_eq!(group.run_with_source("key", || value(8, MS)).await, Ok(Shared { value: 8, source: OVERLOADED }));

        for key in ["a", "b", "c"] {
            calls(&group, key, 1 + 65_536);
        }
        settle().await;
        assert_eq!(waiting(&group), 262_144);
        assert_eq!(group.run_with_source("other", || value(8, MS)).await, Ok(Shared { value: 8, source: OVERLOADED }));
    }
}
