//! Locks in `Memory`.

use proptest::prelude::*;
use tower_singleflight::backend::{
    Memory,
    contract::{LockName, LockReplica},
};

use crate::histories::locks::{Event, LINGERED, histories, on_model, on_store};

proptest! {
    /// Fails if `Memory` differs from the model. For example, the metadata of a holder outlives it, or a grant is sent
    /// to a wrong or dropped replica.
    #[test]
    fn memory_matches_model(history in histories(60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let memory = Memory::new();
            let replicas = [memory.replica(), memory.replica(), memory.clone()].map(LockReplica::from);
            let expected = on_model(&history);
            let another = async || memory.replica().into();
            let help = async |event| {
                match event {
                    Event::Next => tokio::time::advance(std::time::Duration::from_millis(1)).await,
                    Event::Lingered => tokio::time::advance(LINGERED).await,
                    _ => {}
                }
                false
            };
            let seen = on_store(&replicas, &LockName::new("history"), &history, &expected, another, help).await;
            prop_assert_eq!(seen, expected);
            Ok(())
        })?;
    }
}
