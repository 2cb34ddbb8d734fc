//! What `write` and its forms for many keys and for tags send, from their start to their end.

use std::{
    future::{pending, ready},
    mem,
    time::Duration,
};

use fakes::{
    Database,
    faulty_backend::{FaultyBackend, Link},
};
use support::{MS, log::Log};
use tokio::time::{Instant, sleep, timeout};
use tower_singleflight::{Group, backend::Memory};

use super::{Down, HOUR, Loaded, SECOND, fleet, query};
use crate::rig::{BUDGET, Endpoint, MOMENT, RECOVERY, Server, takes};

/// The row before and after the commit.
const OLD: usize = 1;
const NEW: usize = 2;

/// More keys than may wait for a retry.
const MANY: u32 = 10_300;

fn tagged(group: Group<usize>) -> Group<usize> {
    group.ttl(HOUR).tags(|_| ["rows"])
}

/// Reads a key while the database has this `row`.
async fn read(group: &Group<usize>, key: u32, row: usize) -> usize {
    group.run(key, move || ready(Loaded::Ok(row))).await.unwrap()
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Key,
    Tag,
    /// A list that is longer than a batch, and has the key at its end.
    LongList,
}

impl Form {
    const ALL: [Self; 3] = [Self::Key, Self::Tag, Self::LongList];

    /// Writes the row 7.
    async fn write(self, group: &Group<usize>, commit: impl Future<Output = Result<(), Down>>) -> Result<(), Down> {
        match self {
            Self::Key => group.write(7, commit).await,
            Self::Tag => group.write_tags(["other", "rows"], commit).await,
            Self::LongList => group.write_many((7..520_u32).rev(), commit).await,
        }
    }
}

/// A forgotten future stands for a process that dies. Fails if a write sends nothing when it starts, or opens no window then.
#[tokio::test(start_paused = true)]
async fn commit_shows_although_its_process_dies() {
    for form in Form::ALL {
        for (stale_if_error, commit) in [(Duration::ZERO, 100 * MS), (Duration::ZERO, 4 * SECOND), (HOUR, 100 * MS)] {
            let server = Server::start();
            let [writer, reader, _] = fleet(&server, |group| tagged(group).stale_if_error(stale_if_error)).await;
            read(&reader, 7, 0).await;

            let mut write = Box::pin(form.write(&writer, pending()));
            timeout(commit, &mut write).await.unwrap_err();
            assert_eq!(read(&reader, 7, OLD).await, OLD, "{form:?}");
            mem::forget(write);
            sleep(commit + SECOND).await;
            assert_eq!(read(&reader, 7, NEW).await, NEW, "{form:?} after {commit:?}");
        }
    }
}

/// Fails if row locks are held while Redis is asked, or if a commit that never yields comes before the first invalidation.
#[tokio::test(start_paused = true)]
async fn commit_starts_after_the_first_invalidation_and_without_its_reply() {
    let server = Server::start();
    let [group, ..] = fleet(&server, tagged).await;
    server.pause();
    for form in Form::ALL {
        let started = Instant::now();
        let commit = async {
            assert_eq!(started.elapsed(), Duration::ZERO);
            Ok(())
        };
        form.write(&group, commit).await.unwrap();
    }

    let group = Group::new(Memory::new(), "rows").ttl(HOUR);
    group.put(7, &OLD).await.unwrap();
    assert_eq!(group.write(7, group.get(7)).await.unwrap(), None);
}

/// Fails if a write to a database that is down takes away the value that replaces errors.
#[tokio::test(start_paused = true)]
async fn failed_write_keeps_the_value_for_errors() {
    for form in Form::ALL {
        let server = Server::start();
        let [group, ..] = fleet(&server, |group| tagged(group).stale_if_error(HOUR)).await;
        read(&group, 7, OLD).await;

        let fails = async {
            sleep(SECOND).await;
            Err(Down)
        };
        form.write(&group, fails).await.unwrap_err();
        assert_eq!(group.run(7, || ready(Err(Down))).await, Ok(OLD), "{form:?}");
        assert_eq!(read(&group, 7, NEW).await, NEW, "{form:?}");
    }
}

/// Returns the queries that `write` causes on a key that is read every 10 ms.
async fn queries_of(write: impl AsyncFnOnce(&Group<usize>)) -> usize {
    let server = Server::start();
    let [writer, reader, _] = fleet(&server, tagged).await;
    let database = Database::default();
    reader.put(7, &OLD).await.unwrap();
    let reads = async {
        for _ in 0..1200 {
            reader.run_borrowed(7, || query(&database, 5 * MS)).await.unwrap();
            sleep(10 * MS).await;
        }
    };
    tokio::join!(reads, write(&writer));
    database.queries()
}

/// Six queries follow the commit. Fails if the first invalidation adds more than one, or if a failure costs more than about eight.
#[tokio::test(start_paused = true)]
async fn hot_key_costs_one_further_query() {
    for form in [Form::Key, Form::Tag] {
        for (commit, queries) in [(20 * MS, 6 + 1), (600 * MS, 6 + 1)] {
            let commit = async {
                sleep(commit).await;
                Ok(())
            };
            assert_eq!(queries_of(async |group| form.write(group, commit).await.unwrap()).await, queries, "{form:?}");
        }

        let queries = queries_of(async |group| assert!(form.write(group, ready(Err(Down))).await.is_err())).await;
        assert!(queries <= 6, "{queries} queries in the first 12 s after a failure of {form:?}");
    }
}

/// Fails if a form returns before other replicas miss, or expects no late commit after an error, a cancellation or an early drop.
#[tokio::test(start_paused = true)]
async fn each_form_has_the_guarantees_of_write() {
    for form in Form::ALL {
        for ending in ["success", "error", "cancellation"] {
            let server = Server::start();
            let [writer, reader, _] = fleet(&server, tagged).await;
            let commit = async {
                // Beyond the window of the first invalidation.
                sleep(6 * SECOND).await;
                read(&reader, 7, 0).await;
                match ending {
                    "success" => Ok(()),
                    "error" => Err(Down),
                    _ => pending().await,
                }
            };
            let _ = timeout(7 * SECOND, form.write(&writer, commit)).await;
            if ending == "cancellation" {
                sleep(MOMENT).await;
            }
            assert_eq!(read(&reader, 7, OLD).await, OLD, "{form:?} after its {ending}");

            let delay = if ending == "success" { Duration::ZERO } else { 20 * SECOND };
            sleep(delay).await;
            read(&reader, 7, OLD).await;
            sleep(delay + 2 * SECOND).await;
            assert_eq!(read(&reader, 7, NEW).await, NEW, "{form:?} after its {ending}");
        }
    }
}

/// Fails if a tag is lost in an outage, or if the writer reads an old value meanwhile.
#[tokio::test(start_paused = true)]
async fn each_form_waits_one_budget_while_redis_hangs() {
    for form in Form::ALL {
        let server = Server::start();
        let proxy = server.proxy();
        let writer = tagged(Group::new(proxy.connect().await, "rows"));
        let [reader, ..] = fleet(&server, tagged).await;
        read(&writer, 7, OLD).await;

        proxy.hang(true);
        takes(BUDGET..=BUDGET + 2 * MOMENT, form.write(&writer, ready(Ok(())))).await.unwrap();
        proxy.hang(false);
        assert_eq!(read(&writer, 7, NEW).await, NEW, "{form:?}");
        sleep(RECOVERY).await;
        assert_eq!(read(&reader, 7, NEW).await, NEW, "{form:?}");
    }
}

/// Fails if the keys behind the batch that has failed are lost.
#[tokio::test(start_paused = true)]
async fn long_list_is_retried_after_an_outage() {
    let memory = Memory::new();
    let backend = FaultyBackend::on(&memory);
    let writer = Group::<usize>::new(backend.clone(), "rows");
    let reader = tagged(Group::new(memory, "rows"));
    reader.put(7, &OLD).await.unwrap();

    backend.state().link = Link::FailsAfter(MS);
    Form::LongList.write(&writer, ready(Ok(()))).await.unwrap();
    backend.state().link = Link::Up;
    sleep(RECOVERY).await;
    assert_eq!(read(&reader, 7, NEW).await, NEW);
}

/// `write_tags` cannot return the error of such a backend.
#[tokio::test(start_paused = true)]
async fn backend_that_cannot_purge_is_logged() {
    let log = Log::install();
    let group = Group::<usize>::new(FaultyBackend::on(&Memory::new()), "rows");
    Form::Tag.write(&group, ready(Ok(()))).await.unwrap();
    log.assert(&[&["WARN", "`write_tags`"]]);
}

mod long {
    use super::*;

    /// Fails if all keys share one budget, or if one late reply makes so many keys pending that everything is purged.
    #[tokio::test(start_paused = true)]
    async fn huge_batch_purges_nothing_else_on_a_slow_redis() {
        let log = Log::install();
        let server = Server::start();
        let proxy = server.proxy();
        let writer = Group::<usize>::new(proxy.connect().await, "rows");
        let [reader, ..] = fleet(&server, tagged).await;
        for key in [0, MANY - 1, MANY] {
            reader.put(key, &OLD).await.unwrap();
        }

        proxy.delay(50 * MS);
        let stall = async {
            proxy.hang(true);
            sleep(2 * BUDGET).await;
            proxy.hang(false);
        };
        tokio::join!(writer.write_many(0..MANY, ready(Loaded::Ok(0))), stall).0.unwrap();
        assert_eq!([read(&reader, 0, NEW).await, read(&reader, MANY - 1, NEW).await], [NEW; 2]);

        sleep(RECOVERY).await;
        assert_eq!(read(&reader, MANY, NEW).await, OLD);
        assert!(!log.take().concat().contains("whole cache"));
    }
}
