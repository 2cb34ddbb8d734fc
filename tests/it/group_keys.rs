//! Groups with a type of key.

use std::{collections::HashMap, convert::Infallible, future::ready, time::Duration};

use bytes::Bytes;
use tower_singleflight::{
    Group,
    backend::Memory,
    group::{GroupKey, KeyOf},
};

type Board = (u32, String);

fn boards(memory: &Memory) -> Group<u32> {
    Group::new(memory.replica(), "boards").ttl(Duration::from_secs(60))
}

/// Fails unless `key` names the value that an untyped group has stored under `owned`, and converts to that.
async fn assert_serves<K>(owned: K, key: impl KeyOf<K>)
where
    K: GroupKey + PartialEq + std::fmt::Debug + Send + Sync + 'static,
{
    let memory = Memory::new();
    boards(&memory).put(&owned, &7).await.unwrap();
    assert_eq!(key.to_key(), owned);
    assert_eq!(boards(&memory).keyed::<K>().get(key).await.unwrap().map(|found| found.value), Some(7), "{owned:?}");
}

/// Fails if a type changes the stored key, so that a rolling deploy would lose invalidations.
#[tokio::test(start_paused = true)]
async fn typed_group_stores_the_same_keys() {
    let text = || "python".to_owned();
    assert_serves(7_u64, 7).await;
    assert_serves("python", "python").await;
    assert_serves(text(), "python").await;
    assert_serves(text(), &text()).await;
    assert_serves((2_u32, text()), (2, "python")).await;
    assert_serves((2_u32, text()), &(2, "python")).await;
    assert_serves((true, Some(text()), (-1_i8, text()), ()), (true, Some("python"), (&-1, text()), ())).await;
    assert_serves([1_u8; 16], &[1; 16]).await;
    assert_serves((vec![1_u8], Bytes::from_static(b"ab"), 3_usize), (&[1][..], &b"ab"[..], 3)).await;
}

/// Fails if a method stores a value without the tags of its key or of its value, or with those of another key.
#[tokio::test(start_paused = true)]
async fn each_method_stores_the_tags_of_its_key() {
    for (tag, purged) in [("task:2", [true, false]), ("score:30", [false, true]), ("all", [true; 2])] {
        let group = boards(&Memory::new())
            .keyed::<Board>()
            .tags_with_key(|(task, _), score| [format!("task:{task}"), format!("score:{score}")])
            .tags(|_| ["all"]);
        for task in [2, 3] {
            let work = move || ready(Ok::<_, Infallible>(10 * task));
            group.run((task, "run"), work).await.unwrap();
            group.run_borrowed((task, "borrowed"), work).await.unwrap();
            group.run_sharing_errors((task, "errors"), work).await.unwrap();
            group.run_strict((task, "strict"), work).await.unwrap();
            group.put((task, "put"), &(10 * task)).await.unwrap();
        }
        let load = async |ids: Vec<(u32, &'static str)>| {
            Ok::<HashMap<_, _>, Infallible>(ids.into_iter().map(|id| (id, 10 * id.0)).collect())
        };
        group.run_many([(2, "many"), (3, "many")], load).await.unwrap();

        group.write_tags([tag], ready(Ok::<_, Infallible>(()))).await.unwrap();
        for method in ["run", "borrowed", "errors", "strict", "put", "many"] {
            let is_purged = async |task: u32| group.get((task, method)).await.unwrap().is_none();
            assert_eq!([is_purged(2).await, is_purged(3).await], purged, "{method} after a purge of {tag}");
        }
    }
}
