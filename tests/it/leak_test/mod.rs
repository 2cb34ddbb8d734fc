//! The test that `docs/testing.md` offers to copy, on routers that leak and on their corrections.

mod recipe;
mod writes;

use std::{any::type_name, net::SocketAddr};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, Request},
    http::{HeaderMap, StatusCode},
    middleware::{Next, from_fn, map_request},
    routing::get,
};
use tokio::{
    task::{LocalSet, spawn_local},
    time::sleep,
};
use tower_http::compression::CompressionLayer;
use tower_singleflight::{Identity, SingleflightLayer};

use self::recipe::{Step, Visitor, assert_same_answers};
use crate::http::support::{BodyEnd, secs, slow_body};

type App = fn(SingleflightLayer) -> Router;

/// Returns the lines with which the recipe fails.
async fn findings(check: impl Future<Output = ()> + 'static) -> Vec<String> {
    let failure = LocalSet::new().run_until(async { spawn_local(check).await }).await;
    let message = failure.expect_err("nothing was found").into_panic().downcast::<String>().unwrap();
    message.lines().map(str::to_owned).collect()
}

/// Fails unless the recipe passes on `corrected`, and reports `finding` on `leaking`.
async fn assert_finds(finding: &str, visitors: &'static [Visitor<'_>], leaking: App, corrected: App) {
    let check = move |app: App| async move {
        assert_same_answers(|layer, _| (app(layer), ()), secs(60), visitors, &[Step::Read("/")]).await;
    };
    check(corrected).await;

    let lines = findings(check(leaking)).await;
    assert!(lines.len() == 2 && lines[1].contains(finding), "{lines:#?}");
}

/// Declares types that are not equal for all clients.
fn declared(layer: SingleflightLayer) -> SingleflightLayer {
    layer.ignore_extensions([type_name::<Tenant>(), type_name::<ConnectInfo<SocketAddr>>()])
}

const SECOND_VISITOR: &str = "for visitor 1, with 0 first and a cold cache";

/// Fails if users would copy other code than these tests run.
#[test]
fn guide_opens_with_the_recipe() {
    let (_, code) = include_str!("../../../docs/testing.md").split_once("```rust\n").unwrap();
    assert!(code.starts_with(include_str!("recipe.rs")), "copy recipe.rs into docs/testing.md");
}

/// Fails if the production example leaks or misses an invalidation, or if the recipe raises a false alarm.
#[cfg(unix)]
#[tokio::test(start_paused = true)]
async fn production_example_passes() {
    use std::{env, process::Command, thread};

    use crate::{
        http::support::{get_with, header, layer, request, send, text},
        production::example,
    };

    // The example keeps its tables in `TMPDIR`, which only a new process can safely change.
    if env::var_os("HAS_OWN_TMPDIR").is_none() {
        let tables = tempfile::tempdir().unwrap();
        let mut test = Command::new(env::current_exe().unwrap());
        test.args(["--exact", thread::current().name().unwrap()]);
        let output = test.env("HAS_OWN_TMPDIR", "1").env("TMPDIR", tables.path()).output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }

    let log = support::log::Log::install();
    let (shop, _) = example::app(layer());
    let sign_in = async |name: &'static str| {
        let response = send(&shop, request("POST", "/login", &[], name)).await;
        header(&response, "set-cookie").unwrap().split(';').next().unwrap().to_owned()
    };
    let ann = sign_in("ann").await;
    let bob = sign_in("bob").await;
    let admin = sign_in("admin").await;
    assert_eq!(text(send(&shop, get_with("/account", "cookie", &ann)).await).await, "signed in as ann\n");

    let visitors: [Visitor<'_>; 4] =
        [&|guest| guest, &|user| user.header("cookie", &ann), &|user| user.header("cookie", &bob), &|staff| {
            staff.header("cookie", &admin)
        }];
    let uris = [
        "/products",
        "/products/1",
        "/products/9",
        "/products/1/reviews",
        "/popular",
        "/account",
        "/staff/reviews",
        "/healthz",
    ];
    let writes: [Step<'_, _>; 5] = [
        Step::Write(3, &|request| request.method("PUT").uri("/products/1").body("cocoa".into())),
        Step::Write(1, &|request| request.method("POST").uri("/account/reviews/1").body("good".into())),
        Step::Write(0, &|request| request.method("POST").uri("/products/1/views").body(().into())),
        Step::Job("tally", &|cache| Box::pin(async move { example::tally_views(&cache).await })),
        Step::Write(3, &|request| request.method("DELETE").uri("/products/1").body(().into())),
    ];
    let steps: Vec<_> = uris.map(Step::Read).into_iter().chain(writes).collect();
    assert_same_answers(|layer, _| example::app(layer), secs(60), &visitors, &steps).await;
    assert!(!log.take().concat().contains("WARN"));
}

/// Fails if the recipe does not let each visitor go first: the report has always expired when the stranger returns.
#[tokio::test(start_paused = true)]
async fn allow_list_inside_the_layer_is_found() {
    fn peer(host: u8) -> ConnectInfo<SocketAddr> {
        ConnectInfo(([192, 0, 2, host], 1).into())
    }
    async fn allow(client: ConnectInfo<SocketAddr>, request: Request) -> Result<Request, StatusCode> {
        if *client == *peer(1) { Ok(request) } else { Err(StatusCode::FORBIDDEN) }
    }
    fn report() -> Router {
        Router::new().route("/", get(async || ([("cache-control", "must-revalidate")], "report")))
    }

    assert_finds(
        "for visitor 0, with 1 first",
        &[&|stranger| stranger.extension(peer(2)), &|office| office.extension(peer(1))],
        |layer| report().layer(map_request(allow)).layer(declared(layer).ttl(secs(10))),
        |layer| report().layer(declared(layer)).layer(map_request(allow)),
    )
    .await;
}

/// Fails if the recipe does not compare the status.
#[tokio::test(start_paused = true)]
async fn draft_behind_an_ignored_cookie_is_found() {
    fn app(layer: SingleflightLayer) -> Router {
        let draft = async |headers: HeaderMap| headers.get("cookie").map(drop).ok_or(StatusCode::NOT_FOUND);
        Router::new().route("/", get(draft)).layer(layer)
    }

    let leaking: App = |layer| app(layer.identity(Identity::new().ignore_header("cookie")));
    assert_finds(SECOND_VISITOR, &[&|author| author.header("cookie", "sid=1"), &|guest| guest], leaking, app).await;
}

/// Fails if the recipe does not compare the body.
#[tokio::test(start_paused = true)]
async fn tenant_in_an_ignored_header_is_found() {
    fn app(layer: SingleflightLayer) -> Router {
        Router::new().route("/", get(async |headers: HeaderMap| format!("{:?}", headers["x-shop"]))).layer(layer)
    }

    let visitors: &[Visitor<'_>] = &[&|user| user.header("x-shop", "acme"), &|user| user.header("x-shop", "globex")];
    assert_finds(SECOND_VISITOR, visitors, |layer| app(layer.key(|key| key.ignore_headers(["x-shop"]))), app).await;
}

/// Fails if the recipe does not compare the headers.
#[tokio::test(start_paused = true)]
async fn personal_response_header_is_found() {
    fn app(layer: SingleflightLayer) -> Router {
        Router::new().route("/", get(async |Extension(Tenant(name))| [("x-basket", name)])).layer(layer)
    }

    assert_finds(SECOND_VISITOR, TENANTS, |layer| app(declared(layer)), app).await;
}

#[derive(Clone, Copy)]
struct Tenant(&'static str);

const TENANTS: &[Visitor<'_>] = &[&|user| user.extension(Tenant("acme")), &|user| user.extension(Tenant("globex"))];

fn per_tenant() -> Identity {
    Identity::new().partition_by_extension(|_, Tenant(name)| Some(*name))
}

fn orders(layer: SingleflightLayer) -> Router {
    Router::new().route("/", get(async |Extension(Tenant(name))| name)).layer(layer)
}

/// Fails if the recipe cannot tell visitors apart whose headers are equal.
#[tokio::test(start_paused = true)]
async fn tenant_in_a_declared_extension_is_found() {
    assert_finds(SECOND_VISITOR, TENANTS, |layer| orders(declared(layer)), orders).await;
}

/// Fails if a clone in the recipe's reference caches too, so that both routers leak alike.
#[tokio::test(start_paused = true)]
async fn dropped_partition_is_found() {
    fn app(layer: SingleflightLayer, of_clone: Identity) -> Router {
        let base = layer.identity(per_tenant());
        orders(base.clone().identity(of_clone.ignore_header("cookie"))).layer(base)
    }

    assert_finds(
        SECOND_VISITOR,
        TENANTS,
        |layer| app(layer, Identity::unpartitioned()),
        |layer| app(layer, per_tenant()),
    )
    .await;
}

/// Fails if the recipe does not read the result of a background refresh.
#[tokio::test(start_paused = true)]
async fn task_local_tenant_without_scope_is_found() {
    tokio::task_local!(static TENANT: Tenant);

    fn app(layer: SingleflightLayer) -> Router {
        let rows = async || TENANT.try_with(|tenant| tenant.0).unwrap_or("the rows of all tenants");
        let enter = |Extension(tenant), request: Request, next: Next| TENANT.scope(tenant, next.run(request));
        Router::new().route("/", get(rows)).layer(layer.identity(per_tenant())).layer(from_fn(enter))
    }

    let corrected: App = |layer| app(layer.scope(|call| TENANT.scope(TENANT.get(), call)));
    assert_finds("a refreshed cache", TENANTS, app, corrected).await;
}

/// No response here is cached, and most handlers never wait. Fails if the recipe's handlers do not overlap.
#[tokio::test(start_paused = true)]
async fn leak_through_coalescing_alone_is_found() {
    fn page(layer: SingleflightLayer, cache_control: &'static str) -> Router {
        Router::new()
            .route("/", get(async move |Extension(Tenant(name))| ([("cache-control", cache_control)], name)))
            .layer(layer)
    }
    macro_rules! assert_found {
        ($app:expr) => {
            let corrected: App = |layer| ($app as App)(layer.identity(per_tenant()));
            let leaking: App = |layer| ($app as App)(declared(layer));
            assert_finds("for visitor 1, with 0 first and concurrent requests", TENANTS, leaking, corrected).await;
        };
    }

    assert_found!(|layer| page(layer.ttl(secs(0)).stale_while_revalidate(secs(0)), "public"));
    assert_found!(|layer| page(layer, "max-age=0"));
    assert_found!(|layer| {
        let events = async |Extension(Tenant(name))| {
            ([("content-type", "text/event-stream")], slow_body(&[name; 9], BodyEnd::Complete))
        };
        Router::new().route("/", get(events)).layer(layer.share_streams(true))
    });
    assert_found!(|layer| {
        let export = async |Extension(Tenant(name))| {
            sleep(secs(1)).await;
            name.repeat(300_000)
        };
        Router::new().route("/", get(export)).layer(layer)
    });
    assert_found!(|layer| page(layer.scope(|call| call), "max-age=0"));
}

/// A cached body has a length, and reaches the compression in one piece.
#[tokio::test(start_paused = true)]
async fn streamed_body_is_no_false_alarm() {
    let csv = async || slow_body(&["id,name,price,stock,supplier\n", "1,tea,3,12,nobody\n"], BodyEnd::Complete);
    let app = |layer| {
        let short = async || slow_body(&["a", "b"], BodyEnd::Complete);
        Router::new().route("/csv", get(csv)).route("/short", get(short)).layer(layer).layer(CompressionLayer::new())
    };
    let visitors: [Visitor<'_>; 2] = [&|guest| guest, &|browser| browser.header("accept-encoding", "gzip")];
    assert_same_answers(|layer, _| (app(layer), ()), secs(60), &visitors, &["/csv", "/short"].map(Step::Read)).await;
}
