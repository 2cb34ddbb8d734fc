//! What tonic and prost generate for the service `shop.Shop`.

#![allow(
    dead_code,
    clippy::allow_attributes_without_reason,
    unused_qualifications,
    reason = "generated for a server and a client"
)]

#[derive(Clone, prost::Message)]
pub struct Product {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, prost::Message)]
pub struct Price {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub cents: i64,
}

include!(concat!(env!("OUT_DIR"), "/shop.Shop.rs"));
