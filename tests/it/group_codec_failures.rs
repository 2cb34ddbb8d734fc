//! What callers, the log and the metrics show when the codec of a group fails.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    error::Error,
    io,
    sync::{Arc, Mutex},
};

use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tower_singleflight::{
    Group,
    backend::Memory,
    codec::Postcard,
    group::{Source, StrictError},
};

use crate::http::support::secs;

/// JSON has no such keys.
type Grid = BTreeMap<(u8, u8), u8>;

fn grid() -> Grid {
    Grid::from([((1, 2), 3)])
}

/// Fails if callers receive the value that the application has tried to replace.
#[tokio::test(start_paused = true)]
async fn put_removes_old_value_if_new_one_cannot_be_encoded() {
    let group: Group<Option<f64>> = Group::new(Memory::new(), "ratios").ttl(secs(60));
    group.put(1, &Some(0.5)).await.unwrap();

    let error = group.put(1, &Some(f64::NAN)).await.unwrap_err();
    assert!(error.source().unwrap().to_string().contains("NaN"), "{error:?}");
    assert_eq!(group.get(1).await.unwrap(), None);
}

/// Fails if callers of one process wait for one execution after the other.
#[tokio::test(start_paused = true)]
async fn callers_share_value_that_cannot_be_encoded() {
    let group: Group<Grid> = Group::new(Memory::new(), "grids").ttl(secs(60));
    let work = || async {
        sleep(secs(1)).await;
        Ok::<_, Infallible>(grid())
    };

    let start = Instant::now();
    let callers: JoinSet<_> =
        (0..20).map(|_| group.clone()).map(|group| async move { group.run_with_source(1, work).await }).collect();
    let results = callers.join_all().await;
    assert_eq!(results.iter().flatten().filter(|shared| shared.source == Source::JoinedHere).count(), 19);
    assert_eq!(start.elapsed(), secs(1));
}

/// The warnings of the crate.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `calls`. Returns the warnings, and the counted failures of `operation` in the group `grids`.
async fn reported(operation: &str, calls: impl AsyncFnOnce()) -> (Vec<String>, u64) {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    // While only one subscriber exists, `tracing` lets a thread without one disable an event for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(move || writer.clone());
    let _subscriber = tracing::subscriber::set_default(subscriber.finish());

    calls().await;
    // Values are stored in the background.
    sleep(secs(1)).await;

    let series = format!(r#"singleflight_codec_failures_total{{layer="grids",operation="{operation}"}} "#);
    let count = recorder.handle().render().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok());
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    (log.lines().map(str::to_owned).collect(), count.unwrap_or(0))
}

async fn load() -> Result<Grid, Infallible> {
    Ok(grid())
}

async fn load_many(ids: Vec<u64>) -> Result<Vec<(u64, Grid)>, Infallible> {
    Ok(ids.into_iter().map(|id| (id, grid())).collect())
}

/// Fails if a way to store a value fails silently.
#[tokio::test(start_paused = true)]
async fn value_that_cannot_be_encoded_is_reported() {
    let group: Group<Grid> = Group::new(Memory::new(), "grids").ttl(secs(10)).stale_while_revalidate(secs(60));
    group.put(6, &Grid::new()).await.unwrap();
    sleep(secs(11)).await;

    let (warnings, count) = reported("encode", async || {
        assert_eq!(group.run(1, load).await, Ok(grid()));
        assert!(matches!(group.run_strict(2, load).await, Err(StrictError::NotStored(_))));
        assert_eq!(group.run_many([3, 4], load_many).await.unwrap().len(), 2);
        group.put(5, &grid()).await.unwrap_err();
        assert_eq!(group.run(6, load).await, Ok(Grid::new()), "the stale value is served during its refresh");
    })
    .await;

    assert_eq!(count, 6);
    let [warning] = &warnings[..] else { panic!("expected one warning: {warnings:?}") };
    for part in ["\"grids\"", "cannot encode", "key must be a string", "Postcard"] {
        assert!(warning.contains(part), "{warning}");
    }
}

/// The error of serde quotes an unknown variant as it is.
#[tokio::test(start_paused = true)]
async fn cached_text_cannot_forge_a_line_of_the_log() {
    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    enum Role {
        Guest,
    }
    let memory = Memory::new();
    let old: Group<String> = Group::new(memory.replica(), "roles").ttl(secs(600));
    old.put(1_u64, &"a\r\nERROR \u{1b}[2J\u{2028}".to_owned()).await.unwrap();

    let new: Group<Role> = Group::new(memory, "roles").ttl(secs(600));
    let (warnings, _) = reported("decode", async || assert_eq!(new.get(1_u64).await.unwrap(), None)).await;
    let [warning] = &warnings[..] else { panic!("expected one warning: {warnings:?}") };
    assert!(warning.contains(r"a\r\nERROR \u{1b}[2J\u{2028}"), "{warning}");
}

/// Fails if a way to read a value fails silently, or if a change of the codec returns anything but a miss.
#[tokio::test(start_paused = true)]
async fn value_that_cannot_be_decoded_is_reported() {
    let memory = Memory::new();
    let old: Group<Grid> = Group::new(memory.replica(), "grids").ttl(secs(600));
    let new: Group<Grid> = Group::with_codec(memory, "grids", Postcard).ttl(secs(600));
    for id in 1..=4_u64 {
        old.put(id, &Grid::new()).await.unwrap();
    }

    let (warnings, count) = reported("decode", async || assert_eq!(new.get(1_u64).await.unwrap(), None)).await;
    assert!(count > 0);
    let [warning] = &warnings[..] else { panic!("expected one warning: {warnings:?}") };
    for part in ["\"grids\"", "cannot decode", "another codec", "version"] {
        assert!(warning.contains(part), "{warning}");
    }

    for (warnings, count) in [
        reported("decode", async || assert_eq!(new.run(2_u64, load).await, Ok(grid()))).await,
        reported("decode", async || assert_eq!(new.run_strict(3_u64, load).await.unwrap(), grid())).await,
        reported("decode", async || assert_eq!(new.run_many([4], load_many).await.unwrap()[&4], grid())).await,
    ] {
        assert!(warnings.is_empty() && count > 0, "{count} failures, {warnings:?}");
    }
}

/// Fails if a lasting failure floods the log or falls silent, or if one group hides the failure of another.
#[tokio::test(start_paused = true)]
async fn codec_failure_is_logged_once_per_group_and_minute() {
    let memory = Memory::new();
    let (warnings, count) = reported("encode", async || {
        for _ in 0..150 {
            for name in ["grids", "boards"] {
                Group::new(memory.clone(), name).ttl(secs(60)).put(1, &grid()).await.unwrap_err();
            }
            sleep(secs(1)).await;
        }
    })
    .await;

    assert_eq!((warnings.len(), count), (6, 150), "{warnings:?}");
}
