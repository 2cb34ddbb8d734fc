//! Reads of records that are known to be fresh. They need no flight, and no caller holds up another one.

use std::{
    sync::Mutex,
    task::{Context, Wake, Waker},
};

use tokio::runtime::{Handle, Id};

use super::*;
use crate::codec::{Codec, CodecError};

/// Returns a backend that knows every record, and runs this hook before it reads one.
fn reading(hook: Hook) -> Hooked {
    Hooked { get_if_known_fresh: Some(hook), ..Hooked::new(Memory::new()) }
}

/// Returns a backend that knows every record, and reads it in 10 ms.
fn backend() -> Hooked {
    reading(takes(10 * MS))
}

async fn group_with_known_record() -> Group<u64> {
    let group = Group::new(backend(), "test").ttl(Duration::from_secs(60));
    group.put("key", &1).await.expect("`Memory` stores every value");
    group
}

fn flights_and_reads<T: Clone + Send + Sync + 'static>(group: &Group<T>) -> (usize, usize) {
    (group.erased.engine.usage().flights, group.erased.engine.usage().reads)
}

/// Returns a hook that counts its calls, and takes this time.
fn counted(calls: &Arc<AtomicUsize>, time: Duration) -> Hook {
    let calls = Arc::clone(calls);
    hook(move || {
        calls.fetch_add(1, Relaxed);
        takes(time)()
    })
}

/// Fails if a hit builds a flight, or if each caller that arrives during a read sends its own.
#[tokio::test(start_paused = true)]
async fn concurrent_hits_share_two_reads_without_a_flight() {
    let reads = Arc::default();
    let group: Group<u64> = Group::new(reading(counted(&reads, 10 * MS)), "test").ttl(Duration::from_secs(60));
    group.put("key", &1).await.unwrap();

    let mut calls: Vec<_> = (0..10).map(|_| Box::pin(group.run("key", || seven(MS)))).collect();
    for call in &mut calls {
        start(call).await;
    }
    assert_eq!(flights_and_reads(&group), (0, 1));

    for call in calls {
        assert_eq!(call.await, Ok(1));
    }
    assert_eq!((reads.load(Relaxed), flights_and_reads(&group)), (2, (0, 0)));
}

/// Fails if a caller receives the reply to a read that was sent before it arrived, be it the first read or a shared one.
#[tokio::test(start_paused = true)]
async fn caller_skips_reply_to_read_sent_before_it_arrived() {
    let memory = Memory::new();
    let writer: Group<u64> = Group::new(memory.replica(), "test").ttl(Duration::from_secs(60));
    let backend =
        Hooked { get_if_known_fresh: Some(takes(Duration::ZERO)), read: takes(10 * MS), ..Hooked::new(memory) };
    let group: Group<u64> = Group::new(backend, "test").ttl(Duration::from_secs(60));

    let mut calls = Vec::new();
    // The reads are sent after 0, 10 and 20 ms, and each finds the value of that moment.
    for version in 1..=3 {
        writer.put("key", &version).await.unwrap();
        calls.push(spawn_run(&group, "key", 7, MS));
        sleep(7 * MS).await;
    }

    for (version, call) in (1..).zip(calls) {
        assert_eq!(call.await.unwrap(), Ok(version));
    }
}

/// Fails if the flight after a miss reads again, or if callers that waited for the read do.
#[tokio::test(start_paused = true)]
async fn miss_is_read_once() {
    let reads = Arc::default();
    let group: Group<u64> = Group::new(reading(counted(&reads, 10 * MS)), "test").ttl(Duration::from_secs(60));

    let (first, second) =
        tokio::join!(group.run_with_source("key", || seven(MS)), group.run_with_source("key", || seven(MS)));

    assert_eq!([first.unwrap().source, second.unwrap().source], [Source::Led, Source::JoinedHere]);
    assert_eq!(reads.load(Relaxed), 1);
}

/// Fails if the read and the flight after it each get a whole budget, or if later callers wait for a backend that hangs.
#[tokio::test(start_paused = true)]
async fn read_and_flight_share_one_budget() {
    for (read, begins) in [(200 * MS, 1), (Duration::from_secs(60), 0)] {
        let sent = Arc::default();
        let begin = counted(&sent, Duration::from_secs(60));
        let backend = Hooked { get_if_known_fresh: Some(takes(read)), begin, ..Hooked::new(Memory::new()) };
        let group: Group<u64> = Group::new(backend, "test");

        for expected in [251 * MS, MS] {
            let before = Instant::now();
            let shared = group.run_with_source("key", || seven(MS)).await.unwrap();
            assert_eq!(shared.source, Source::Uncoordinated(Uncoordinated::Unavailable));
            assert_eq!(before.elapsed(), expected);
        }
        assert_eq!(sent.load(Relaxed), begins);
    }
}

/// Fails if a hot key stays in the flight that has first found its record, because callers keep joining it.
#[tokio::test(start_paused = true)]
async fn flight_ends_under_sustained_hits() {
    let group = group_with_known_record().await;
    let strict = group.clone();

    // A strict call always starts a flight.
    let strict = tokio::spawn(async move { strict.run_strict("key", || seven(MS)).await.ok() });
    let mut calls = Vec::new();
    for _ in 0..20 {
        sleep(3 * MS).await;
        calls.push(spawn_run(&group, "key", 7, MS));
    }

    assert_eq!(flights_and_reads(&group), (0, 1));
    assert_eq!(strict.await.unwrap(), Some(1));
    for call in calls {
        assert_eq!(call.await.unwrap(), Ok(1));
    }
}

/// Checks that another caller is answered while `host` is not polled, and that `host` is answered after that.
async fn assert_both_are_answered(
    group: &Group<u64>,
    key: &str,
    host: impl Future<Output = Result<Shared<u64>, Infallible>>,
) -> Shared<u64> {
    let other = timeout(Duration::from_secs(1), group.run_with_source(key, || seven(MS))).await;
    let host = host.await.unwrap();
    assert_eq!(other.expect("the caller does not depend on the first one being polled").unwrap().value, host.value);
    host
}

#[tokio::test(start_paused = true)]
async fn caller_without_polls_does_not_hold_up_others() {
    let group = group_with_known_record().await;
    let mut host = Box::pin(group.run_with_source("key", || seven(MS)));
    start(&mut host).await;
    assert_eq!(assert_both_are_answered(&group, "key", host).await.value, 1);
    settle().await;
    assert_eq!(flights_and_reads(&group), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn caller_that_leaves_does_not_stop_read() {
    let group = group_with_known_record().await;
    let mut host = Box::pin(group.run_with_source("key", || seven(MS)));
    start(&mut host).await;
    drop(host);
    sleep(20 * MS).await;
    assert_eq!(flights_and_reads(&group), (0, 0), "the read ends without its caller");

    let mut host = Box::pin(group.run_with_source("key", || seven(MS)));
    start(&mut host).await;
    drop(host);
    assert_eq!(timeout(Duration::from_secs(1), group.run("key", || seven(MS))).await.unwrap(), Ok(1));
    settle().await;
    assert_eq!(flights_and_reads(&group), (0, 0));
}

/// Fails if a hit wakes its own caller when it ends, so that the task of the caller is polled in vain.
#[tokio::test(start_paused = true)]
async fn hit_wakes_its_caller_once() {
    struct Wakes(AtomicUsize);
    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }
    let (group, wakes) = (group_with_known_record().await, Arc::new(Wakes(AtomicUsize::new(0))));
    let waker = Waker::from(Arc::clone(&wakes));
    let mut hit = Box::pin(group.run("key", || seven(MS)));
    assert!(hit.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    sleep(20 * MS).await;
    assert!(hit.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    drop(hit);
    assert_eq!(wakes.0.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn driver_moves_into_task_when_it_asks_the_store() {
    let group = group_with_known_record().await;
    let mut host = Box::pin(group.run_with_source("another", || seven(MS)));
    start(&mut host).await;
    sleep(10 * MS).await;
    // This poll finds that there is no record. After it, the caller is not polled.
    start(&mut host).await;
    assert_eq!(assert_both_are_answered(&group, "another", host).await, Shared { value: 7, source: Source::Led });
}

#[tokio::test(start_paused = true)]
async fn wait_timeout_ends_read() {
    let group: Group<u64> = Group::new(reading(hook(pending)), "test").wait_timeout(50 * MS);
    let before = Instant::now();
    let shared = group.run_with_source("key", || seven(MS)).await.unwrap();
    assert_eq!(shared, Shared { value: 7, source: Source::Uncoordinated(Uncoordinated::WaitTimeout) });
    assert_eq!(before.elapsed(), 51 * MS, "the wait timeout and the work");
}

#[tokio::test(start_paused = true)]
async fn driver_moves_into_task_when_read_takes_too_long() {
    let group: Group<u64> = Group::new(reading(hook(pending)), "test");
    let mut host = Box::pin(group.run_with_source("key", || seven(MS)));
    start(&mut host).await;
    sleep(250 * MS).await;
    // This poll finds that the budget is spent. After it, the caller is not polled.
    start(&mut host).await;
    assert_eq!(assert_both_are_answered(&group, "key", host).await.value, 7);
}

struct PanickingCodec;

impl Codec<u64> for PanickingCodec {
    fn encode(&self, _: &u64) -> Result<bytes::Bytes, CodecError> {
        Ok(bytes::Bytes::new())
    }

    fn decode(&self, _: bytes::Bytes) -> Result<u64, CodecError> {
        panic!("panic of the codec")
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_codec_does_not_reach_caller() {
    for backend in [backend(), Hooked::new(Memory::new())] {
        let group: Group<u64> = Group::with_codec(backend, "test", PanickingCodec).ttl(Duration::from_secs(60));
        group.put("key", &1).await.unwrap();
        let shared = group.run_with_source("key", || seven(MS)).await.unwrap();
        assert_eq!(shared, Shared { value: 7, source: Source::Uncoordinated(Uncoordinated::Unavailable) });
        assert_eq!(flights_and_reads(&group), (0, 0));
    }
}

/// Returns a caller whose read was polled once, on `runtime`.
fn host(runtime: &Runtime, group: &Group<u64>) -> impl Future + Unpin + use<> {
    let group = group.clone();
    let mut host = Box::pin(async move { group.run_with_source("key", || seven(MS)).await });
    let _inside = runtime.enter();
    assert!(host.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    host
}

#[test]
fn caller_leads_after_runtime_of_first_read_is_shut_down() {
    let (gone, here) = (runtime(), runtime());
    let backend = backend();
    let memory = backend.memory.clone();
    let group = Group::new(backend, "test");
    let host = host(&gone, &group);
    drop(gone);
    let shared = here.block_on(group.run_with_source("key", || seven(MS))).unwrap();
    assert_eq!(shared, Shared { value: 7, source: Source::Led });
    drop(host);
    here.block_on(memory.drain(Duration::from_secs(60)));
    assert_eq!(flights_and_reads(&group), (0, 0));
}

/// Returns a backend that records the runtime of each read.
fn recording_runtimes(places: &Arc<Mutex<Vec<Id>>>) -> Hooked {
    let places = Arc::clone(places);
    let note = hook(move || {
        let places = Arc::clone(&places);
        // Recorded at every poll. The last one is that of the task.
        let mut timer = Box::pin(sleep(10 * MS));
        poll_fn(move |cx| {
            places.lock().expect("no test panics with the lock").push(Handle::current().id());
            timer.as_mut().poll(cx).map(Ok)
        })
    });
    reading(note)
}

#[test]
fn read_moves_into_task_on_runtime_of_its_timers() {
    let (there, here) = (runtime(), runtime());
    let places = Arc::default();
    let group = Group::new(recording_runtimes(&places), "test");
    let host = host(&there, &group);
    // It is dropped on another runtime.
    here.block_on(async { drop(host) });
    assert_eq!(there.block_on(group.run_with_source("key", || seven(MS))).unwrap().value, 7);
    let places = places.lock().unwrap();
    assert!(places.len() > 1 && places.iter().all(|place| *place == there.handle().id()), "{places:?}");
}

#[derive(PartialEq, Debug)]
struct Unclonable;

impl Clone for Unclonable {
    fn clone(&self) -> Self {
        panic!("panic of the clone")
    }
}

struct UnclonableCodec;

impl Codec<Unclonable> for UnclonableCodec {
    fn encode(&self, _: &Unclonable) -> Result<bytes::Bytes, CodecError> {
        Ok(bytes::Bytes::new())
    }

    fn decode(&self, _: bytes::Bytes) -> Result<Unclonable, CodecError> {
        Ok(Unclonable)
    }
}

/// Fails if the flight clones the value, whose panic would then reach the callers that wait beside this one.
#[tokio::test(start_paused = true)]
async fn panic_of_clone_stays_in_its_caller() {
    let group = Group::with_codec(Memory::new(), "test", UnclonableCodec).ttl(Duration::from_secs(60));
    let run = || {
        let group = group.clone();
        let work = || async {
            sleep(MS).await;
            Ok::<_, Infallible>(Unclonable)
        };
        tokio::spawn(async move { group.run("key", work).await })
    };
    let (first, last) = (run(), run());
    assert_eq!(first.await.unwrap_err().into_panic().downcast_ref(), Some(&"panic of the clone"));
    // The last holder of a value needs no clone.
    assert_eq!(last.await.unwrap(), Ok(Unclonable));
}
