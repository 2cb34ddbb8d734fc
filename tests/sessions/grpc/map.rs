//! The code of the guide.

use std::collections::{BTreeMap, HashMap};

use prost::Message;
use tower_singleflight::GrpcSingleflightLayer;

/// Generated from `message Search { string text = 1; map<string, string> labels = 2; }`.
#[derive(Clone, Message)]
pub(super) struct Search {
    #[prost(string, tag = "1")]
    pub(super) text: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) labels: HashMap<String, String>,
}

pub(super) fn with_search(layer: GrpcSingleflightLayer) -> GrpcSingleflightLayer {
    layer.methods(["/shop.Prices/Search"]).message_key("/shop.Prices/Search", |_head, message| {
        // prost drops the fields of a newer schema, so leave such a message to the default key.
        let mut search = Search::decode(message).ok().filter(|search| search.encoded_len() == message.len())?;
        let labels: BTreeMap<_, _> = search.labels.drain().collect();
        Some(format!("v1 {labels:?} {:?}", search.encode_to_vec()))
    })
}
