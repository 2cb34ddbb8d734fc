//! Extensions that the layer does not know keep requests and responses apart.

use std::{any::type_name, net::SocketAddr};

use axum::{
    Extension, Router,
    body::Body,
    extract::{ConnectInfo, DefaultBodyLimit, Path, Request},
    middleware::map_response,
    response::{Redirect, Response},
    routing::get as on_get,
};
use http::StatusCode;
use support::log::Log;
use tokio::{net::UnixStream, time::Instant};
use tonic::transport::server::Connected;
use tower::{ServiceBuilder, ServiceExt};
use tower_http::follow_redirect::{FollowRedirectLayer, RequestUri};
use tower_singleflight::{BypassReason, Identity, Mode, Outcome, SingleflightLayer, settings::LayerSettings};

use crate::http::support::{
    Calls, URI, app, call_number, fleet, get, get_with, is_hit, layer, outcome, secs, send, send_all, text, texts,
};

#[derive(Clone)]
struct User(&'static str);

#[derive(Clone)]
struct Pool;

#[derive(Clone)]
struct Template(&'static str);

fn with<T: Clone + Send + Sync + 'static>(mut request: Request, extension: T) -> Request {
    request.extensions_mut().insert(extension);
    request
}

fn name(request: &Request, _: usize) -> &'static str {
    request.extensions().get().map_or("guest", |User(name)| name)
}

/// Returns the outcome of the second of two equal requests.
async fn second(layer: SingleflightLayer, request: impl Fn() -> Request) -> Outcome {
    let app = app(&layer.ttl(secs(60)), &Calls::default(), call_number);
    send(&app, request()).await;
    outcome(&send(&app, request()).await)
}

const BYPASSED: Outcome = Outcome::Bypassed(BypassReason::Extension);

#[tokio::test(start_paused = true)]
async fn users_in_extensions_receive_their_own_pages() {
    for ttl in [secs(0), secs(60)] {
        let apps = fleet(|layer| layer.ttl(ttl), &Calls::default(), name);
        assert_eq!(text(send(&apps[0], get(URI)).await).await, "guest");

        let users = ["ada", "bob", "eve", "ada"];
        let requests =
            users.iter().zip(apps.iter().cycle()).map(|(user, app)| (app.clone(), with(get(URI), User(user))));
        assert_eq!(texts(send_all(requests).await).await, users);
        assert_eq!(text(send(&apps[1], get(URI)).await).await, "guest");
    }
}

#[tokio::test(start_paused = true)]
async fn address_of_the_client_is_unknown() {
    let address = ConnectInfo(SocketAddr::from(([192, 0, 2, 1], 4711)));
    assert_eq!(second(layer(), || with(get(URI), address)).await, BYPASSED);
}

/// Fails if one process receives the reply for the credentials of another.
#[tokio::test(start_paused = true)]
async fn peer_of_a_unix_socket_is_unknown() {
    let peer = UnixStream::pair().unwrap().0.connect_info();
    for layer in [layer(), layer().public(true)] {
        assert_eq!(second(layer, || with(get(URI), peer.clone())).await, BYPASSED);
    }
}

/// tonic adds it for a transport that has nothing to say about its peer.
#[tokio::test(start_paused = true)]
async fn unit_is_known() {
    assert!(matches!(second(layer(), || with(get(URI), ())).await, Outcome::Hit { .. }));
}

/// Fails if a caller resolves links against the wrong URI, because its copy of the response lacks the end of the redirects.
#[tokio::test(start_paused = true)]
async fn end_of_a_redirect_is_content() {
    let upstream =
        Router::new().route("/old", on_get(async || Redirect::to("/new"))).route("/new", on_get(async || ()));
    let client = ServiceBuilder::new().layer(layer().ttl(secs(60))).layer(FollowRedirectLayer::new()).service(upstream);
    for _ in 0..2 {
        let response = client.clone().oneshot(get("http://a.test/old")).await.unwrap();
        assert_eq!(response.extensions().get().map(|RequestUri(uri)| uri.path()), Some("/new"));
    }
}

#[tokio::test(start_paused = true)]
async fn extensions_of_routers_and_tracing_keep_their_hits() {
    let items = Router::new().route("/items/{id}", on_get(async |Path(id): Path<String>| id));
    let app = Router::new()
        .nest("/api", items.layer(layer().ttl(secs(60))))
        .layer((DefaultBodyLimit::max(1000), Extension(tracing::Span::none())));

    send(&app, get("/api/items/7")).await;
    assert!(is_hit(&send(&app, get("/api/items/7")).await));
}

#[tokio::test(start_paused = true)]
async fn declared_type_keeps_its_hits_and_hides_no_other() {
    let settings: LayerSettings =
        serde_json::from_value(serde_json::json!({ "ignore_extensions": type_name::<Pool>() })).unwrap();
    let declared = || layer().ignore_extensions([type_name::<Pool>()]);
    let replaced = declared().identity(Identity::new().ignore_cookies(["_ga"]));

    for layer in [declared(), replaced, layer().settings(&settings)] {
        assert_eq!(second(layer.clone(), || with(with(get(URI), Pool), User("ada"))).await, BYPASSED);
        assert!(matches!(second(layer, || with(get(URI), Pool)).await, Outcome::Hit { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_partition_by_its_extension_or_the_waiver_exempts_a_request() {
    let per_user = || layer().identity(Identity::new().partition_by_extension(|_, User(name)| Some(*name)));
    let signed_in = || with(get(URI), User("ada"));
    let with_pool = || with(signed_in(), Pool);

    assert!(matches!(second(per_user(), signed_in).await, Outcome::Hit { .. }));
    assert!(matches!(second(layer().identity(Identity::unpartitioned()), with_pool).await, Outcome::Hit { .. }));
    assert_eq!(second(per_user(), with_pool).await, BYPASSED);
    assert_eq!(second(per_user(), || with(get(URI), Pool)).await, BYPASSED);

    let by_name = || Identity::new().partition_by_extension(|_, User(name)| Some(*name));
    for identity in [
        Identity::new().partition_by(|head| head.extensions.get().map(|User(name)| *name)),
        Identity::new().partition_by_extension(|_, User(name)| (*name != "ada").then_some(*name)),
        by_name().partition_by(|_| Some("all")),
        by_name().partition_by_extension(|_, _: &Pool| Some("")),
        Identity::new(),
    ] {
        assert_eq!(second(per_user().identity(identity), signed_in).await, BYPASSED);
    }
}

/// Fails if the users of a tenant share a page that has their name, or if its guests share none.
#[tokio::test(start_paused = true)]
async fn partition_covers_only_the_extensions_that_it_reads() {
    #[derive(Clone)]
    struct Tenant(&'static str);
    let log = Log::install();
    let per_tenant = Identity::new().partition_by_extension(|_, Tenant(name)| Some(*name));
    let per_user = per_tenant.clone().partition_by_extension(|_, User(name)| Some(*name));
    let page = |request: &Request, _| {
        let extensions = request.extensions();
        format!("{}/{}", extensions.get::<Tenant>().unwrap().0, extensions.get().map_or("", |User(name)| name))
    };

    for (identity, users, executions) in [
        (per_tenant.clone(), &[None][..], 2),
        (per_user, &[Some("c"), Some("bc")], 4),
        (per_tenant, &[Some("c"), Some("bc")], 8),
    ] {
        log.assert(&[]);
        let calls = Calls::default();
        let app = app(&layer().ttl(secs(60)).identity(identity), &calls, page);
        for tenant in ["a", "ab", "a", "ab"] {
            for user in users {
                let request = user.map(User).into_iter().fold(with(get(URI), Tenant(tenant)), with);
                assert_eq!(text(send(&app, request).await).await, format!("{tenant}/{}", user.unwrap_or_default()));
            }
        }
        assert_eq!(calls.count(), executions);
    }
    log.assert(&[&["WARN", "partition_by_extension", &format!("ignore_extensions([{:?}])", type_name::<User>())]]);

    let per_user = Identity::new().partition_by_extension(|_, Tenant(name)| Some(*name));
    let per_user = per_user.partition_by_extension(|_, User(name)| Some(*name));
    send(&app(&layer().identity(per_user), &Calls::default(), page), with(get(URI), Tenant("a"))).await;
    let [line] = &log.take()[..] else { panic!("the guest has one cause") };
    assert!(line.contains("Tenant` comes with no partition") && line.contains("each type"), "{line}");
    assert!(!line.contains("ignore_extensions") && !line.contains("public(true)"), "{line}");
}

#[tokio::test(start_paused = true)]
async fn page_that_outer_middleware_renders_is_never_empty() {
    let render = async |mut response: Response| {
        if let Some(Template(page)) = response.extensions_mut().remove() {
            *response.body_mut() = Body::from(page);
        }
        response
    };
    for ttl in [secs(0), secs(60)] {
        let apps = fleet(|layer| layer.ttl(ttl), &Calls::default(), |_, _| Extension(Template("page")));
        let apps = apps.map(|app| app.layer(map_response(render)));
        for _ in 0..2 {
            let requests = apps.iter().cycle().take(6).map(|app| (app.clone(), get(URI)));
            assert_eq!(texts(send_all(requests).await).await, ["page"; 6]);
        }
    }
}

/// Fails if an error for the log of outer middleware ends the coalescing of the requests that follow it.
#[tokio::test(start_paused = true)]
async fn failure_with_an_extension_is_a_failure_like_any_other() {
    let log = Log::install();
    let calls = Calls::default();
    let fails_once = |_: &Request, call| match call {
        1 => (StatusCode::INTERNAL_SERVER_ERROR, Some(Extension(Template("cause"))), ()),
        _ => (StatusCode::OK, None, ()),
    };
    let app = app(&layer().ttl(secs(60)), &calls, fails_once);

    send_all((0..10).map(|_| (app.clone(), get(URI)))).await;
    assert_eq!(calls.count(), 2);
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn log_names_each_type_once_and_the_declaration_restores_the_hits() {
    let log = Log::install();
    for mode in [Mode::On, Mode::Shadow] {
        let app = app(&layer().ttl(secs(60)).mode(mode), &Calls::default(), |_, _| Extension(Template("page")));
        text(send(&app, with(get_with(URI, "cache-control", "no-store"), User("ada"))).await).await;
        log.assert(&[]);

        for _ in 0..3 {
            text(send(&app, with(get(URI), Pool)).await).await;
            text(send(&app, get(URI)).await).await;
        }
        let [pool, template] =
            [type_name::<Pool>(), type_name::<Template>()].map(|name| format!("ignore_extensions([{name:?}])"));
        log.assert(&[
            &["WARN", "partition_by", "inside the layer", &pool],
            &["WARN", "does not share responses", &template],
        ]);
    }

    let declared = layer().ttl(secs(60)).ignore_extensions([type_name::<Pool>(), type_name::<Template>()]);
    let app = app(&declared, &Calls::default(), |_, _| Extension(Template("page")));
    send(&app, with(get(URI), Pool)).await;
    assert!(is_hit(&send(&app, with(get(URI), Pool)).await));
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn outer_layer_names_no_type_that_an_inner_one_partitions_by() {
    let log = Log::install();
    let outer = layer().ttl(secs(60));
    let inner = outer.clone().identity(Identity::new().partition_by_extension(|_, User(name)| Some(*name)));
    let app = app(&inner, &Calls::default(), name).layer(outer);

    send(&app, with(get(URI), User("ada"))).await;
    assert!(is_hit(&send(&app, with(get(URI), User("ada"))).await));
    log.assert(&[]);
}

#[tokio::test(start_paused = true)]
async fn request_with_an_unknown_extension_takes_a_permit() {
    let app = app(&layer().max_executions(2), &Calls::default(), name);
    let start = Instant::now();
    let responses = send_all((0..6).map(|_| (app.clone(), with(get(URI), User("ada"))))).await;

    assert!(responses.iter().all(|response| outcome(response) == BYPASSED));
    assert_eq!(start.elapsed().as_secs(), 3);
}
