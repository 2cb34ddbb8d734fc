//! `run_many`: the ids of each query, and the values that callers receive.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    task::{Context, Waker},
};

use super::*;

type Query = Pin<Box<dyn Future<Output = Result<Vec<(u64, u64)>, &'static str>> + Send>>;

type Call = JoinHandle<Result<HashMap<u64, u64>, &'static str>>;

/// The ids of each query in order, and the time at which it started.
type Queries = Vec<(Vec<u64>, Duration)>;

/// Records the queries of its batches.
#[derive(Clone)]
struct Log(Arc<Mutex<Queries>>, Instant);

impl Log {
    fn new() -> Self {
        Self(Arc::default(), Instant::now())
    }

    /// Starts a batch whose queries take `time`. `result` returns the value of an id, nothing, or an error.
    fn start(
        &self,
        group: &Group<u64>,
        ids: impl IntoIterator<Item = u64>,
        time: Duration,
        result: fn(u64) -> Result<Option<u64>, &'static str>,
    ) -> Call {
        let (group, log, ids) = (group.clone(), self.clone(), ids.into_iter().collect::<Vec<_>>());
        let load = move |mut missing: Vec<u64>| -> Query {
            missing.sort_unstable();
            log.queries().push((missing.clone(), log.1.elapsed()));
            Box::pin(async move {
                sleep(time).await;
                let values = missing.into_iter().map(|id| Ok(result(id)?.map(|value| (id, value))));
                values.filter_map(Result::transpose).collect()
            })
        };
        tokio::spawn(async move { group.run_many(ids, load).await })
    }

    fn queries(&self) -> MutexGuard<'_, Queries> {
        self.0.lock().expect("no test panics with the lock")
    }

    fn ids(&self) -> Vec<Vec<u64>> {
        self.queries().iter().map(|(ids, _)| ids.clone()).collect()
    }
}

fn found(id: u64) -> Result<Option<u64>, &'static str> {
    Ok(Some(id * 10))
}

fn values(ids: impl IntoIterator<Item = u64>) -> HashMap<u64, u64> {
    ids.into_iter().map(|id| (id, id * 10)).collect()
}

fn replicas() -> [Group<u64>; 2] {
    let memory = Memory::new();
    [memory.replica(), memory].map(|memory| group(&memory).ttl(Duration::from_secs(60)))
}

/// Fails if an id is loaded that is stored or being loaded, or if the query waits for the work of another caller.
#[tokio::test(start_paused = true)]
async fn batch_queries_missing_ids_once() {
    let [here, there] = replicas();
    for id in [1, 2] {
        there.put(id, &(id * 10)).await.unwrap();
    }
    let others = Log::new();
    let single = here.clone();
    let single = tokio::spawn(async move { single.run(3_u64, || value(30, 100 * MS)).await });
    let batches = [others.start(&here, [4], 100 * MS, found), others.start(&there, [5, 6], 100 * MS, found)];
    settle().await;
    let log = Log::new();
    let all = log.start(&here, (1..=10).chain(1..=10), 20 * MS, found).await.unwrap();
    assert_eq!(all, Ok(values(1..=10)));
    assert_eq!(*log.queries(), [(vec![7, 8, 9, 10], Duration::ZERO)]);
    assert_eq!(log.1.elapsed(), 99 * MS, "the others have taken this long");
    assert_eq!(single.await.unwrap(), Ok(30));
    for batch in batches {
        assert!(batch.await.unwrap().is_ok());
    }
    assert_eq!(log.start(&there, 1..=10, MS, found).await.unwrap(), Ok(values(1..=10)));
    assert_eq!(log.ids().len(), 1, "all of them are stored");
}

/// Fails if a local hit needs a task, or if a long list of them never lets other tasks run.
#[tokio::test(start_paused = true)]
async fn local_hits_of_batch_need_no_task() {
    let [group, _] = replicas();
    for id in 0..1000 {
        group.put(id, &(id * 10)).await.unwrap();
    }
    let hits = |count| group.run_many(0..count, |_| async { Err::<Vec<_>, _>("a miss") });
    let mut cx = Context::from_waker(Waker::noop());

    tokio::task::yield_now().await;
    assert_eq!(Box::pin(hits(10)).as_mut().poll(&mut cx), Poll::Ready(Ok(values(0..10))));

    let mut long = Box::pin(hits(1000));
    assert!(long.as_mut().poll(&mut cx).is_pending());
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    assert_eq!(long.await, Ok(values(0..1000)));
}

/// Fails if batches wait for each other, or load an id twice.
#[tokio::test(start_paused = true)]
async fn overlapping_batches_load_each_id_once() {
    let [here, there] = replicas();
    let logs = [(); 4].map(|()| Log::new());
    let calls = [
        logs[0].start(&here, 1..=20, 10 * MS, found),
        logs[1].start(&there, (5..=25).rev(), 10 * MS, found),
        logs[2].start(&here, (10..=30).rev(), 10 * MS, found),
        logs[3].start(&there, 1..=30, 10 * MS, found),
    ];
    for (call, ids) in calls.into_iter().zip([1..=20, 5..=25, 10..=30, 1..=30]) {
        assert_eq!(call.await.unwrap(), Ok(values(ids)));
    }
    assert_eq!(logs[0].1.elapsed(), 10 * MS);
    assert!(logs.iter().all(|log| log.ids().len() <= 1));
    let mut loaded: Vec<_> = logs.iter().flat_map(Log::ids).flatten().collect();
    loaded.sort_unstable();
    assert_eq!(loaded, (1..=30).collect::<Vec<_>>());
}

/// Fails if an error reaches another caller, or if the ids that are loaded again take more than one query.
#[tokio::test(start_paused = true)]
async fn failed_query_is_repeated_by_waiting_batches() {
    let [here, there] = replicas();
    let failing = Log::new();
    let failed = failing.start(&here, 1..=10, 20 * MS, |id| if id == 7 { Err("no") } else { found(id) });
    settle().await;
    let logs = [Log::new(), Log::new()];
    let [local, remote] =
        [(&logs[0], &here), (&logs[1], &there)].map(|(log, group)| log.start(group, 1..=12, MS, found));
    assert_eq!(failed.await.unwrap(), Err("no"));
    assert_eq!(failing.ids().len(), 1);
    for call in [local, remote] {
        assert_eq!(call.await.unwrap(), Ok(values(1..=12)));
    }
    let mut loaded: Vec<_> = logs.iter().flat_map(Log::ids).collect();
    loaded.sort_unstable();
    assert_eq!(loaded, [(1..=10).collect::<Vec<_>>(), vec![11, 12]]);
}

/// Fails if an id without a value is an error, or if its absence is stored.
#[tokio::test(start_paused = true)]
async fn id_without_value_is_absent() {
    let [here, there] = replicas();
    let log = Log::new();
    for group in [&here, &there] {
        let even = |id: u64| if id.is_multiple_of(2) { found(id) } else { Ok(None) };
        assert_eq!(log.start(group, 1..=4, MS, even).await.unwrap(), Ok(values([2, 4])));
    }
    assert_eq!(log.ids(), [vec![1, 2, 3, 4], vec![1, 3]]);
    assert_eq!(log.start(&here, [], MS, found).await.unwrap(), Ok(values([])));
}

/// Fails if a query ends with its caller, or starts after its caller has left.
#[tokio::test(start_paused = true)]
async fn dropped_batch_leaves_values_to_others() {
    let [here, there] = replicas();
    let (log, other) = (Log::new(), Log::new());
    let dropped = log.start(&here, 1..=5, 20 * MS, found);
    settle().await;
    let waiting = other.start(&there, 1..=5, MS, found);
    settle().await;
    dropped.abort();
    assert_eq!(waiting.await.unwrap(), Ok(values(1..=5)));
    assert_eq!((log.ids().len(), other.ids().len()), (1, 0));

    let slow = Hooked { begin: takes(10 * MS), ..Hooked::new(Memory::new()) };
    let slow: Group<u64> = Group::new(slow, "test");
    let early = log.start(&slow, 6..=9, MS, found);
    settle().await;
    early.abort();
    sleep(100 * MS).await;
    assert_eq!((log.ids().len(), slow.erased.engine.usage().flights), (1, 0));
}

/// Fails if a batch needs the store, or if callers of one process do not share its values without the store.
#[tokio::test(start_paused = true)]
async fn batch_without_store_is_loaded_once_per_process() {
    for (begin, delay) in [(unavailable().begin, 0), (hook(pending), 250)] {
        let group: Group<u64> = Group::new(Hooked { begin, ..Hooked::new(Memory::new()) }, "test");
        let log = Log::new();
        let calls = [log.start(&group, 1..=50, 10 * MS, found), log.start(&group, 1..=50, 10 * MS, found)];
        for call in calls {
            assert_eq!(call.await.unwrap(), Ok(values(1..=50)));
        }
        assert_eq!(*log.queries(), [((1..=50).collect(), delay * MS)]);
    }
}

/// Fails if a batch waits for another caller without limit.
#[tokio::test(start_paused = true)]
async fn batch_loads_ids_itself_after_wait_timeout() {
    let group = group(&Memory::new()).wait_timeout(50 * MS);
    let (slow, log) = (Log::new(), Log::new());
    let other = slow.start(&group, 1..=5, Duration::from_secs(1), found);
    settle().await;
    assert_eq!(log.start(&group, 1..=6, MS, found).await.unwrap(), Ok(values(1..=6)));
    assert_eq!(log.ids(), [vec![6], vec![1, 2, 3, 4, 5]]);
    assert!(other.await.unwrap().is_ok());
}

/// Fails if callers wait for a refresh, if it takes more than one query, or if its error reaches them.
#[tokio::test(start_paused = true)]
async fn stale_ids_are_refreshed_with_one_query() {
    let group = group(&Memory::new()).ttl(10 * MS).stale_while_revalidate(Duration::from_secs(60));
    let log = Log::new();
    assert!(log.start(&group, 1..=5, MS, found).await.unwrap().is_ok());
    sleep(20 * MS).await;
    let start = Instant::now();
    assert_eq!(log.start(&group, 1..=5, MS, |_| Err("no")).await.unwrap(), Ok(values(1..=5)));
    assert_eq!(start.elapsed(), Duration::ZERO);
    settle().await;
    assert_eq!(log.ids(), [[1, 2, 3, 4, 5]; 2]);
}

/// Fails if a panic is lost, or if a caller hangs because of it.
#[tokio::test(start_paused = true)]
async fn panic_of_query_resumes_in_its_caller() {
    let [here, there] = replicas();
    for early in [true, false] {
        let group = here.clone();
        let panics = tokio::spawn(async move {
            let load = move |_: Vec<u64>| {
                assert!(!early, "on purpose");
                async { panic!("on purpose") }
            };
            group.run_many::<_, _, _, Vec<(u64, u64)>, ()>([1, 2], load).await
        });
        let panic = timeout(Duration::from_secs(1), panics).await.unwrap().unwrap_err().into_panic();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"on purpose"));
    }
    assert_eq!(Log::new().start(&there, [1, 2], MS, found).await.unwrap(), Ok(values([1, 2])));
}

/// Fails if a query starts while the ids of its batch are still being read.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn query_waits_for_the_last_id() {
    let (started, has_started) = std::sync::mpsc::channel();
    let load = move |ids: Vec<u64>| {
        started.send(()).expect("the test waits for its batch");
        async { Ok::<_, &'static str>(values(ids)) }
    };
    // Gives another thread the time to load the first id.
    let ids =
        (1..=2).inspect(|id| assert!(*id == 1 || has_started.recv_timeout(100 * MS).is_err(), "a query for one id"));
    assert_eq!(group(&Memory::new()).run_many(ids, load).await, Ok(values([1, 2])));
}

/// Fails if a batch sends a query for each failure of another caller, beside its own.
#[tokio::test(start_paused = true)]
async fn failing_batches_send_one_query_each() {
    let (groups, log) = (replicas(), Log::new());
    let mut calls = Vec::new();
    for first in 0..100 {
        let ids = (0..20).map(|step| (first * 7 + step * step) % 200);
        let call = log.start(&groups[first as usize % 2], ids, 600 * MS, |_| Err("down"));
        calls.push(tokio::spawn(timeout(1801 * MS, call)));
        sleep(20 * MS).await;
    }
    for call in calls {
        assert_eq!(call.await.unwrap().expect("three queries at most").unwrap(), Err("down"));
    }
    assert_eq!(log.ids().len(), 100);
}

/// Fails if an id is lost that another caller fails to load while the batch's own query runs.
#[tokio::test(start_paused = true)]
async fn batch_loads_late_ids_together() {
    let (groups, others, log) = (replicas(), Log::new(), Log::new());
    for id in 0..6 {
        others.start(&groups[0], [id], 100 * MS, |_| Err("down"));
        sleep(10 * MS).await;
    }
    assert_eq!(log.start(&groups[0], 0..6, 100 * MS, found).await.unwrap(), Ok(values(0..6)));
    assert_eq!(log.ids(), [vec![0], vec![1, 2, 3, 4, 5]]);
}

mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn huge_batch_is_loaded_in_parts() {
        let log = Log::new();
        assert_eq!(log.start(&replicas()[0], 0..32_770, MS, found).await.unwrap(), Ok(values(0..32_770)));
        assert_eq!(log.ids().iter().map(Vec::len).collect::<Vec<_>>(), [32_768, 2]);
    }
}

/// Fails if the hits of a batch are taken in one poll, which holds up all other tasks of the thread.
#[tokio::test(start_paused = true)]
async fn long_list_of_hits_yields() {
    let group = group(&Memory::new()).ttl(Duration::from_secs(60));
    for id in 0..1000_u64 {
        group.put(id, &id).await.unwrap();
    }

    let mut polls = 0;
    let mut hits = pin!(group.run_many(0..1000_u64, |_| async { Err::<Vec<_>, _>("an id has missed") }));
    let values = poll_fn(|cx| {
        polls += 1;
        hits.as_mut().poll(cx)
    });
    assert_eq!(values.await.unwrap().len(), 1000);
    assert!(polls > 4, "{polls}");
}
