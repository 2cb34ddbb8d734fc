//! The contract tests of backends, run against `Redis`.
//!
//! Repeated on: versions, topologies.

use crate::support::{Server, patient};

tower_singleflight::backend_contract_tests!(async || {
    let server = Server::start();
    let a = patient("contract").connect(&server.url()).await.expect("the server accepts connections");
    let b = patient("contract").connect(&server.url()).await.expect("the server accepts connections");
    ([a, b], server)
});
