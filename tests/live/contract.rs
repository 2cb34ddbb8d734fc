//! The contract tests of backends, run against `Redis`.

use tower_singleflight::backend::Redis;

use crate::support::{PATIENCE, Server};

tower_singleflight::backend_contract_tests!(async || {
    let server = Server::start();
    // With these limits, a busy machine neither fails a command nor makes the replica send it again.
    let builder = || Redis::builder("contract").budget(PATIENCE).command_timeout(PATIENCE);
    let a = builder().connect(&server.url()).await.expect("the server accepts connections");
    let b = builder().connect(&server.url()).await.expect("the server accepts connections");
    ([a, b], server)
});
