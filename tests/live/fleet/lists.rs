//! `write_many` with more keys than fit into one batch.

use std::{convert::Infallible, future::ready};

use tower_singleflight::Group;

use crate::support::{Server, calls::LONG, fleet::APP, patient};

/// Fails if a batch is lost, or is refused by a server whose scripts cannot have keys of several slots.
#[tokio::test]
async fn write_many_reaches_each_key_before_it_returns() {
    let server = Server::start();
    let replica = async || Group::<u32>::new(patient(APP).connect(&server.url()).await.unwrap(), "rows").ttl(LONG);
    let (writer, reader) = (replica().await, replica().await);
    let keys = [0, 511, 512, 1099, 1100_u32];
    for key in keys {
        reader.put(key, &key).await.unwrap();
    }

    writer.write_many(0..1100_u32, ready(Ok::<_, Infallible>(()))).await.unwrap();
    for key in keys {
        assert_eq!(reader.get(key).await.unwrap().is_some(), key == 1100, "key {key}");
    }
}
