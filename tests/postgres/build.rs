//! Generates the server and the client of `handlers/recipes/proto.rs`, without `protoc`.

use tonic_build::manual::{Builder, Method, Service};

fn main() {
    let method = |name: &str, route: &str, input: &str| {
        let method = Method::builder().name(name).route_name(route).codec_path("tonic_prost::ProstCodec");
        method.input_type(format!("super::{input}")).output_type("super::Price").build()
    };
    let shop = Service::builder()
        .package("shop")
        .name("Shop")
        .method(method("get_price", "GetPrice", "Product"))
        .method(method("get_quote", "GetQuote", "Product"))
        .method(method("set_price", "SetPrice", "Price"));

    Builder::new().build_transport(false).compile(&[shop.build()]);
    println!("cargo::rerun-if-changed=build.rs");
}
