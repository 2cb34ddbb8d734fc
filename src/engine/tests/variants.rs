//! Flights without a lease, which the store cannot notify of an invalidation.

use super::*;
use crate::backend::{Begin, Begun, Fence, Owner, Record};

/// An engine with work that takes an hour.
struct Fleet(Engine<u64>, Memory);

impl Fleet {
    fn new() -> Self {
        let memory = Memory::new();
        Self(engine(memory.clone()), memory)
    }

    /// Starts a flight without a lease, after three dead leaders in a row.
    async fn start(&self, key: &Key) {
        for number in 1..=3 {
            let lease = Duration::from_micros(1);
            let begin = Begin {
                owner: Owner(number),
                lease,
                followed: Fence::NONE,
                refreshes: Fence::NONE,
                expects_record: true,
            };
            assert!(matches!(self.1.begin(key, begin).await, Ok(Begun::Lead { .. })));
            sleep(MS).await;
        }
        let engine = self.0.clone();
        let key = key.clone();
        let work: Work<u64> = Box::new(|_| {
            Box::pin(async {
                sleep(Duration::from_secs(3600)).await;
                WorkResult::Failed(None)
            })
        });
        tokio::spawn(async move { engine.coalesce(key, work, &Call::default()).await.0 });
        settle().await;
    }

    /// Returns which of these keys have a flight that later callers would join.
    async fn are_running(&self, keys: &[Key]) -> Vec<bool> {
        settle().await;
        keys.iter().map(|key| self.0.table.family(key).iter().any(|flight| flight.key == *key)).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn invalidated_primary_ends_flights_of_its_variants() {
    let page = Key::builder("page").finish();
    let other = Key::builder("other").finish();
    let keys = [page.clone(), page.variant("one"), page.variant("two"), other.clone(), other.variant("one")];
    for put in [false, true] {
        let fleet = Fleet::new();
        for key in &keys {
            fleet.start(key).await;
        }
        let invalidate = async |key: &Key| match put {
            true => fleet.0.put(key, Record { cost: MS, ..Record::of("1") }).await.unwrap(),
            false => fleet.0.write(key, crate::backend::Write::REMOVAL).await.unwrap(),
        };
        assert_eq!(fleet.are_running(&keys).await, [true; 5]);
        invalidate(&keys[2]).await;
        assert_eq!(
            fleet.are_running(&keys).await,
            [true, true, false, true, true],
            "a variant does not affect its primary"
        );
        invalidate(&page).await;
        assert_eq!(fleet.are_running(&keys).await, [false, false, false, true, true]);
    }
}
