//! Writes whose effect is not plain from a successful head: streamed bodies, timeouts, redirects, and tags from another host.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{Path, Request},
    response::{IntoResponse, Redirect, Response},
    routing::{MethodRouter, get as on_get, post},
};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Full, channel::Channel};
use tokio::time::{Instant, sleep};
use tower_http::compression::CompressionLayer;
use tower_singleflight::{
    CacheTags, Group, Invalidation, Mode, PurgeTags, Share, SingleflightLayer, backend::Memory, codec::Postcard,
};

use super::support::{body_error, get, get_with, is_hit, millis, next_chunk, own_uri, request, secs, send, text};

/// A database that consists of the number of its commits.
#[derive(Clone, Default)]
struct Commits(Arc<AtomicU64>);

impl Commits {
    fn commit(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    fn show(&self) -> String {
        self.0.load(Relaxed).to_string()
    }

    /// Returns a page with the tag "stock".
    fn page(&self) -> MethodRouter {
        let commits = self.clone();
        on_get(async move || (CacheTags::new(["stock"]), commits.show()))
    }
}

fn everything() -> Invalidation {
    Invalidation::new().everything()
}

fn layer(memory: &Memory, invalidation: Invalidation) -> SingleflightLayer {
    SingleflightLayer::new(memory.replica(), "shop").ttl(secs(600)).invalidation(invalidation)
}

fn replicas(routes: &Router, invalidation: &Invalidation) -> [Router; 2] {
    let memory = Memory::new();
    [(); 2].map(|()| routes.clone().layer(layer(&memory, invalidation.clone())))
}

async fn read(app: &Router, uri: &str) -> String {
    text(send(app, get(uri)).await).await
}

async fn write(app: &Router, uri: &str) -> Response {
    send(app, request("POST", uri, &[], "")).await
}

/// What follows the first line of an import, a second later.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rest {
    LastLine,
    /// The response declares the length of both lines, and its sender stays open.
    DeclaredLine,
    Trailers,
    Error,
}

/// Returns a site whose import reports its start, and commits after a second in another task.
fn importing(commits: &Commits, rest: Rest) -> Router {
    let database = commits.clone();
    let import = move || async move {
        let (mut sender, body) = Channel::<Bytes, io::Error>::new(2);
        tokio::spawn(async move {
            let _ = sender.send_data("begun".into()).await;
            sleep(secs(1)).await;
            database.commit();
            match rest {
                Rest::LastLine | Rest::DeclaredLine => drop(sender.send_data("done".into()).await),
                Rest::Trailers => drop(sender.send_trailers(HeaderMap::new()).await),
                Rest::Error => return sender.abort(io::Error::other("gone")),
            }
            if rest != Rest::LastLine {
                sleep(secs(3600)).await;
            }
        });
        let mut response = (PurgeTags::new(["stock"]), Body::new(body)).into_response();
        if rest == Rest::DeclaredLine {
            response.headers_mut().insert("content-length", 9.into());
        }
        response
    };
    let own = commits.clone();
    Router::new().route("/stock", commits.page()).route("/import", post(import).get(async move || own.show()))
}

/// Fails if a page that was read during the import outlives it, or if the client has the last frame before the invalidation.
#[tokio::test(start_paused = true)]
async fn streamed_write_invalidates_again_before_its_last_frame() {
    for rest in [Rest::LastLine, Rest::DeclaredLine, Rest::Trailers, Rest::Error] {
        for mode in [Mode::On, Mode::Off] {
            let memory = Memory::new();
            let routes = importing(&Commits::default(), rest);
            let [writer, reader] =
                [mode, Mode::On].map(|mode| routes.clone().layer(layer(&memory, everything()).mode(mode)));

            let started = Instant::now();
            let mut import = write(&writer, "/import").await;
            assert_eq!(next_chunk(&mut import).await, "begun");
            assert!(started.elapsed() <= millis(100), "{rest:?}: progress is held back");
            assert_eq!([read(&reader, "/stock").await, read(&reader, "/import").await], ["0", "0"]);

            let last = import.body_mut().frame().await.unwrap();
            assert_eq!(last.is_err(), rest == Rest::Error);
            assert_eq!(
                [read(&reader, "/stock").await, read(&reader, "/import").await],
                ["1", "1"],
                "{rest:?} {mode:?}"
            );
        }
    }
}

/// Fails if a commit that follows the departure of the client stays invisible for the whole TTL.
#[tokio::test(start_paused = true)]
async fn streamed_write_has_an_unknown_outcome_if_its_client_leaves() {
    let [writer, reader] = replicas(&importing(&Commits::default(), Rest::LastLine), &everything());
    drop(write(&writer, "/import").await);
    sleep(millis(500)).await;
    assert_eq!(read(&reader, "/stock").await, "0");

    sleep(secs(2)).await;
    assert_eq!(read(&reader, "/stock").await, "1");
}

/// Fails if a body that is only of unknown length, or a moment behind its head, costs a second invalidation or loses a frame.
#[tokio::test(start_paused = true)]
async fn write_with_a_prompt_body_invalidates_once() {
    let content = "saved ".repeat(100);
    let delayed = |delay: Duration, length: Option<usize>| {
        let content = content.clone();
        post(async move || {
            let (mut sender, body) = Channel::<Bytes>::new(1);
            tokio::spawn(async move {
                sleep(delay).await;
                sender.send_data(content.into()).await.unwrap();
            });
            (length.map(|length| [("content-length", length)]), Body::new(body))
        })
    };
    let whole = content.clone();
    let routes = Router::new()
        .route("/stock", Commits::default().page())
        .route("/whole", post(async move || Body::new(Full::<Bytes>::from(whole))).layer(CompressionLayer::new()))
        .route("/chunked", delayed(millis(1), None))
        .route("/proxied", delayed(millis(50), Some(content.len())));
    let [writer, reader] = replicas(&routes, &everything());

    for (path, encoding) in [("/whole", "identity"), ("/whole", "gzip"), ("/chunked", "gzip"), ("/proxied", "gzip")] {
        let response = send(&writer, request("POST", path, &[("accept-encoding", encoding)], "")).await;
        assert!(!is_hit(&send(&reader, get("/stock")).await), "{path}");

        let is_compressed = response.headers().contains_key("content-encoding");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(if is_compressed { body.len() > 20 } else { body == content }, "{path}");
        sleep(secs(2)).await;
        assert!(is_hit(&send(&reader, get("/stock")).await), "{path} {encoding}");
    }
}

/// Fails if the error of a body that breaks immediately is lost.
#[tokio::test(start_paused = true)]
async fn write_keeps_the_error_of_its_body() {
    let broken = async || {
        let (sender, body) = Channel::<Bytes, io::Error>::new(1);
        sender.abort(io::Error::other("gone"));
        Body::new(body)
    };
    let [writer, _] = replicas(&Router::new().route("/import", post(broken)), &everything());
    assert_eq!(body_error(write(&writer, "/import").await).await, "gone");
}

/// Fails if the answer of a timeout inside the layer counts as a refusal, or a refusal as a write.
#[tokio::test(start_paused = true)]
async fn write_that_times_out_with_408_has_an_unknown_outcome() {
    for (status, expected) in [(408, "1"), (504, "1"), (429, "0")] {
        let commits = Commits::default();
        let routes = Router::new().route("/stock", commits.page());
        let order = async move || {
            commits.commit();
            StatusCode::from_u16(status).unwrap()
        };
        let [writer, reader] = replicas(&routes.route("/orders", post(order)), &everything());

        read(&reader, "/stock").await;
        write(&writer, "/orders").await;
        sleep(millis(1100)).await;
        assert_eq!(read(&reader, "/stock").await, expected, "{status}");
    }
}

/// Fails if Inertia's redirect counts as a refusal, or a dry run as a write.
#[tokio::test(start_paused = true)]
async fn headers_of_frontends_decide_whether_a_write_has_happened() {
    for (status, header, invalidates) in [
        (409, ("x-inertia-redirect", "/stock#new"), true),
        (409, ("x-inertia-location", "https://pay.test/"), true),
        (422, ("precognition", "true"), false),
        (409, ("precognition", "true"), false),
        (403, ("x-inertia-location", "/login"), false),
        (204, ("precognition-success", "true"), false),
        (204, ("precognition-success", "false"), true),
        (204, ("precognition", "true"), true),
    ] {
        let order = async move || (StatusCode::from_u16(status).unwrap(), [header]);
        let routes = Router::new().route("/{page}", Commits::default().page().post(order));
        let [writer, reader] = replicas(&routes, &everything());

        for page in ["/orders", "/stock"] {
            read(&reader, page).await;
            assert_eq!(write(&writer, "/orders").await.status(), status);
            assert_eq!(!is_hit(&send(&reader, get(page)).await), invalidates, "{status} {header:?} {page}");
        }
    }
}

/// Returns a site whose product changes its slug with each write. The other slug has the status `moved`.
///
/// `form` is the `Location` of a write, with `*` for the slug.
fn renaming(moved: StatusCode, saved: StatusCode, form: &'static str) -> Router {
    let commits = Commits::default();
    let slug = |commits: &Commits| if commits.show() == "1" { "chai" } else { "thé" };
    let location = move |commits: &Commits, form: &str| [("location", form.replace('*', slug(commits)).into_bytes())];

    let database = commits.clone();
    let page = async move |Path(asked): Path<String>| {
        let status = if asked == slug(&database) { StatusCode::OK } else { moved };
        (status, location(&database, "/products/*"), [("vary", "accept-language")])
    };
    let rename = async move || {
        commits.commit();
        let [(name, uri)] = location(&commits, form);
        (saved, [(if saved == StatusCode::CONFLICT { "x-inertia-redirect" } else { name }, uri)])
    };
    Router::new().route("/products/{slug}", on_get(page).post(rename))
}

/// Fails if two cached redirects form a loop, or if a client is sent to a cached 404.
#[tokio::test(start_paused = true)]
async fn location_of_a_write_loses_its_cached_redirect() {
    let rule = everything().route("/products/{slug}", ["/products/{slug}"]);
    for invalidation in [own_uri(), rule] {
        for (moved, saved, form) in [
            (308, 303, "/products/*"),
            (301, 302, "/products/*?saved#top"),
            (308, 200, "*"),
            (308, 409, "/products/*#top"),
            (404, 303, "../products/*"),
        ] {
            let [moved, saved] = [moved, saved].map(|status| StatusCode::from_u16(status).unwrap());
            let memory = Memory::new();
            let routes = renaming(moved, saved, form);
            let [writer, reader] = [(); 2]
                .map(|()| routes.clone().layer(layer(&memory, invalidation.clone()).share(|_| Share::For(secs(600)))));
            let visit =
                async |language| send(&reader, get_with("/products/th%C3%A9", "accept-language", language)).await;

            write(&writer, "/products/th%C3%A9").await;
            for language in ["da", "de"] {
                assert_eq!(visit(language).await.status(), moved);
                assert!(is_hit(&visit(language).await));
            }

            write(&writer, "/products/chai").await;
            assert_eq!([visit("da").await.status(), visit("de").await.status()], [200; 2], "{moved} {saved} {form}");
        }
    }
}

/// Fails if a rule leaves redirects on other hosts and queries that `everything` would have purged: at the new slug, or at an earlier one.
#[tokio::test(start_paused = true)]
async fn rename_on_another_host_loses_the_redirects_of_both_paths() {
    for saved in [StatusCode::CREATED, StatusCode::SEE_OTHER] {
        for (written, form) in
            [("chai", "/products/*"), ("mate", "https://shop.test/products/*"), ("mate", "//shop.test/products/*")]
        {
            let routes = renaming(StatusCode::MOVED_PERMANENTLY, saved, form);
            let [writer, reader] = replicas(&routes, &everything().route("/products/{slug}", []));
            let pages = ["chai", written].map(|slug| format!("http://shop.test/products/{slug}?page=2"));
            for page in &pages {
                read(&reader, page).await;
                assert!(is_hit(&send(&reader, get(page)).await));
            }

            write(&writer, &format!("http://admin.test/products/{written}")).await;
            assert_eq!(send(&reader, get(&pages[0])).await.status(), 200, "{saved} {written}");
            let moved = send(&reader, get(&pages[1])).await;
            assert_eq!(moved.headers()["location"], "/products/chai", "{saved} {written}");
        }
    }
}

/// Fails if a client can invalidate a page by having itself redirected to it, or if a write costs unrelated redirects.
#[tokio::test(start_paused = true)]
async fn location_of_a_write_keeps_pages_and_other_redirects() {
    let login = async |request: Request| Redirect::to(request.uri().query().unwrap());
    let routes = Router::new()
        .route("/stock", Commits::default().page())
        .route("/go/{name}", on_get(async || Redirect::permanent("/stock")))
        .route("/login", post(login));
    let rule = everything().route("/login", []);

    for (invalidation, next, page) in
        [(&rule, "/stock", "/stock"), (&rule, "/go/a", "/go/b"), (&own_uri(), "https://other.test/go/c", "/go/c")]
    {
        let [writer, reader] = replicas(&routes, invalidation);
        read(&reader, page).await;
        write(&writer, &format!("/login?{next}")).await;
        assert!(is_hit(&send(&reader, get(page)).await), "{next}");
    }
}

/// Fails if tags reach fewer hosts than the `everything` that they replace, or anything that it does not reach.
#[tokio::test(start_paused = true)]
async fn purge_tags_cover_all_hosts_only_under_everything() {
    const PAGES: [&str; 3] = ["http://admin.test/stock", "http://shop.test/stock", "http://shop.test/about"];

    let routes = Router::new()
        .route("/stock", Commits::default().page())
        .route("/about", on_get(async || (CacheTags::new(["team"]), "about")))
        .route("/extension", post(async || PurgeTags::new(["stock"])))
        .route("/header", post(async || [("cache-group-invalidation", "\"stock\"")]));
    for (invalidation, path, expected) in [
        (everything(), "/extension", [false, false, true]),
        (everything().route("/header", []), "/header", [false, true, true]),
        (Invalidation::new(), "/extension", [false, false, true]),
        (own_uri(), "/extension", [false, true, true]),
    ] {
        let memory = Memory::new();
        let [writer, reader] = [(); 2].map(|()| routes.clone().layer(layer(&memory, invalidation.clone())));
        let other = SingleflightLayer::new(memory.clone(), "other").ttl(secs(600)).invalidation(everything());
        let other = routes.clone().layer(other);
        let group = Group::<u8>::with_codec(memory, "shop", Postcard).ttl(secs(600)).tags(|_| ["stock"]);
        group.put("stock", &7).await.unwrap();
        for page in PAGES {
            read(&reader, page).await;
            read(&other, page).await;
        }

        write(&writer, &format!("http://admin.test{path}")).await;
        for (page, is_kept) in PAGES.into_iter().zip(expected) {
            assert_eq!(is_hit(&send(&reader, get(page)).await), is_kept, "{path} {page}");
            assert!(is_hit(&send(&other, get(page)).await), "{path} {page}");
        }
        assert!(group.get("stock").await.unwrap().is_some());
    }
}

/// tower-http runs the handler, and then replaces its status if the client accepts none of its encodings.
#[tokio::test(start_paused = true)]
async fn write_that_compression_answers_with_406_invalidates() {
    let commits = Commits::default();
    let page = commits.page().post(async move || commits.commit());
    let [writer, reader] =
        replicas(&Router::new().route("/", page).layer(CompressionLayer::new()), &Invalidation::new());
    assert_eq!(read(&reader, "/").await, "0");

    let response = send(&writer, request("POST", "/", &[("accept-encoding", "compress, identity;q=0")], "")).await;
    assert_eq!((response.status(), read(&reader, "/").await), (StatusCode::NOT_ACCEPTABLE, "1".into()));
}
