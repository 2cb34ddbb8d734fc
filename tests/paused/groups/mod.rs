//! A `Group` as handlers use it.

mod borrowed;
mod commits;
mod derived;
mod hedges;
mod parked;
mod stale;

use std::{pin::Pin, time::Duration};

use fakes::Database;
use tower_singleflight::{Group, backend::Memory};

use crate::rig::{Endpoint, Server};

const QUICK: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// The version of a row, or an error.
type Loaded = Result<usize, Down>;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Down;

/// Returns three replicas with a TTL of 10 s.
async fn fleet(server: &Server, set: impl Fn(Group<usize>) -> Group<usize>) -> [Group<usize>; 3] {
    let replica = async || set(Group::new(server.connect().await, "rows").ttl(10 * SECOND));
    [replica().await, replica().await, replica().await]
}

fn query(database: &Database, time: Duration) -> impl Future<Output = Loaded> + use<> {
    let database = database.clone();
    async move { Ok(database.read(time).await) }
}

fn failure(database: &Database) -> impl Future<Output = Loaded> + use<> {
    let query = query(database, QUICK);
    async { query.await.and(Err(Down)) }
}

#[derive(Clone, Copy, Debug)]
enum Method {
    Run,
    Borrowed,
    SharingErrors,
    Many,
}

impl Method {
    const ALL: [Self; 4] = [Self::Run, Self::Borrowed, Self::SharingErrors, Self::Many];

    /// Asks for the row 7.
    fn call(self, group: &Group<usize>, work: impl Future<Output = Loaded> + Send + 'static) -> Call {
        let group = group.clone();
        let work: Call = Box::pin(work);
        match self {
            Self::Run => Box::pin(async move { group.run(7, || work).await }),
            Self::Borrowed => Box::pin(async move { group.run_borrowed(7, || work).await }),
            Self::SharingErrors => {
                Box::pin(async move { group.run_sharing_errors(7, || work).await.map_err(|error| *error) })
            }
            Self::Many => {
                let mut work = Some(work);
                let load = move |_: Vec<u32>| {
                    let work = work.take().expect("one id needs one query");
                    async { work.await.map(|row| [(7, row)]) }
                };
                Box::pin(async move { group.run_many([7], load).await.map(|rows| rows[&7]) })
            }
        }
    }
}

type Call = Pin<Box<dyn Future<Output = Loaded> + Send>>;

/// Fails if a settings file cannot turn these settings on, or off again.
#[tokio::test]
async fn settings_file_equals_the_methods() {
    let plain = Group::<usize>::new(Memory::new(), "rows");
    let set = plain.clone().hedge(true).stale_if_error(HOUR);
    let read =
        |group: &Group<usize>, file| format!("{:?}", group.clone().settings(&serde_json::from_str(file).unwrap()));

    assert_ne!(format!("{plain:?}"), format!("{set:?}"));
    assert_eq!(read(&plain, r#"{ "hedge": true, "stale_if_error": "1h" }"#), format!("{set:?}"));
    assert_eq!(read(&set, r#"{ "hedge": "off", "stale_if_error": "0s" }"#), format!("{plain:?}"));
}
