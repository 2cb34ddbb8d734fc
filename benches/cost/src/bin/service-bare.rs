//! The small service without the layer.

macro_rules! connect {
    ($url:expr) => {
        $url
    };
}

macro_rules! cached {
    ($router:ident, $backend:ident) => {{
        let _ = $backend;
        $router
    }};
}

#[path = "../service.rs"]
mod service;

use service::main;
