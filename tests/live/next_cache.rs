//! nginx and Varnish in front of a layer on Redis, and in front of the same service without the layer.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use axum::{Router, middleware::map_response, response::Response};
use fakes::lagging::{HOUR, Origin, layer, read, rules, warm, write};
use http::{HeaderValue, Uri, header::CACHE_CONTROL};
use support::{daemon::Daemon, until};
use tokio::net::TcpListener;

use crate::support::{Server, patient};

#[derive(Clone, Copy, Debug)]
enum Cache {
    Nginx,
    Varnish,
}

impl Cache {
    /// Starts a cache that keeps responses without a declared lifetime for `default`.
    async fn start(self, app: &Router, default: Duration) -> Daemon {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, app.clone()).into_future());

        let ttl = default.as_secs().to_string();
        match self {
            Self::Nginx => Daemon::start("nginx", |address, folder| nginx(address, folder, &origin, &ttl)).await,
            Self::Varnish => Daemon::start("varnishd", |address, folder| varnish(address, folder, &origin, &ttl)).await,
        }
    }
}

fn nginx(address: &str, folder: &Path, origin: &str, ttl: &str) -> Command {
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    let configuration = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; proxy_cache_path cache keys_zone=pages:1m; {paths}
            server {{
                listen {address};
                location / {{
                    proxy_pass http://{origin}; proxy_set_header Host $host; add_header X-Cache $upstream_cache_status;
                    proxy_cache pages; proxy_cache_valid 200 {ttl}s;
                    proxy_cache_use_stale updating; proxy_cache_background_update on;
                }}
            }}
        }}",
        paths = paths.concat(),
    );
    fs::write(folder.join("nginx.conf"), configuration).unwrap();

    let mut command = Command::new("nginx");
    command.args(["-c", "nginx.conf", "-e", "stderr", "-p"]).arg(folder);
    command
}

fn varnish(address: &str, folder: &Path, origin: &str, ttl: &str) -> Command {
    let mut command = Command::new("varnishd");
    command.args(["-F", "-j", "none", "-T", "none", "-a", address, "-b", origin, "-t", ttl, "-s", "malloc,8m"]);
    command.arg("-n").arg(folder).stderr(Stdio::null());
    command
}

/// Returns the version of a page, and whether the cache had stored it. Varnish then names two requests.
async fn fetch(cache: &Daemon, page: &str) -> (usize, bool) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.get(format!("http://{}{page}", cache.address)).header("host", "shop.test");
    let response = request.send().await.unwrap();
    let is_stored = match response.headers().get("x-varnish") {
        Some(requests) => requests.as_bytes().contains(&b' '),
        None => response.headers()["x-cache"] != "MISS",
    };
    (response.text().await.unwrap().parse().unwrap(), is_stored)
}

/// What a write makes of the cached pages.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    NoLayer,
    Expired,
    Provisional,
    ProvisionalInNearCache,
}

struct Site {
    app: Router,
    origin: Origin,
    setup: Setup,
    _server: Server,
}

impl Site {
    #[expect(clippy::redundant_closure_for_method_calls, reason = "only the closure is generic over the lifetime")]
    async fn new(setup: Setup) -> Self {
        let server = Server::start();
        let near_cache = if setup == Setup::ProvisionalInNearCache { 1 << 20 } else { 0 };
        let redis = patient("shop").near_cache(near_cache).connect(&server.url()).await.unwrap();
        // Pages are warmed without the headers that a proxy sends.
        let layer = layer(&redis, "pages", "/list").stale_while_revalidate(HOUR).key(|key| key.trust_vary());

        let origin = Origin::default();
        let routes = origin.router().layer(map_response(with_lifetime));
        let app = match setup {
            Setup::NoLayer => routes,
            Setup::Expired => routes.layer(layer.invalidation(rules().expiring())),
            Setup::Provisional | Setup::ProvisionalInNearCache => routes.layer(layer.settle(HOUR)),
        };
        Self { app: app.layer(map_response(with_default)), origin, setup, _server: server }
    }

    /// Caches the pages in the layer, and then makes a write that the database does not show yet.
    async fn write_with_lag(&self, pages: &[&str]) {
        for page in pages.iter().filter(|_| self.setup != Setup::NoLayer) {
            warm(&self.origin, &self.app, page).await;
        }

        self.origin.database.write(HOUR);
        write(&self.app, "200").await;
        // Without a window, a refresh would store the old page for good.
        self.origin.state().is_down = self.setup == Setup::Expired;
    }
}

async fn with_lifetime(uri: Uri, mut response: Response) -> Response {
    const EXPIRES: (&str, &str) = ("expires", "Fri, 01 Jan 2100 00:00:00 GMT");

    let headers: &[_] = match uri.query() {
        _ if !response.status().is_success() => &[],
        None => &[("cache-control", "max-age=3600")],
        Some("brief") => &[("cache-control", "max-age=1")],
        Some("s-maxage") => &[("cache-control", "public, s-maxage=3600")],
        Some("public") => &[("cache-control", "public")],
        Some("aged") => &[("cache-control", "max-age=3600"), ("age", "300")],
        Some("expires") => &[EXPIRES],
        Some("aged-expires") => &[EXPIRES, ("age", "300")],
        Some("accel") => &[("x-accel-expires", "3600"), EXPIRES],
        Some(_) => &[],
    };
    for (name, value) in headers {
        response.headers_mut().insert(*name, HeaderValue::from_static(value));
    }
    response
}

/// Stands outside the layer, and sets the header only if it is not present.
async fn with_default(uri: Uri, mut response: Response) -> Response {
    if uri.query() == Some("personal") {
        response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("private, no-store"));
    }
    response
}

/// Returns pages that declare a lifetime of an hour or more. One with `s-maxage` has no stale window, so it is never served expired.
fn long_lived(setup: Setup) -> Vec<&'static str> {
    let mut pages = vec!["/item", "/list?aged", "/list?expires", "/list?aged-expires", "/list?accel"];
    pages.extend((setup != Setup::Expired).then_some("/list?s-maxage"));
    pages
}

fn with_each_cache<const N: usize>(setups: [Setup; N]) -> impl Iterator<Item = (Setup, Cache)> {
    let pairs = setups.into_iter().flat_map(|setup| [(setup, Cache::Nginx), (setup, Cache::Varnish)]);
    pairs.inspect(|pair| println!("{pair:?}"))
}

/// Fails if a cache keeps an expired or a provisional page for its whole lifetime, or does not store an untouched page.
#[tokio::test]
async fn cache_drops_an_outdated_page_with_the_layer() {
    for (setup, cache) in with_each_cache([Setup::Expired, Setup::Provisional, Setup::ProvisionalInNearCache]) {
        let site = Site::new(setup).await;
        let cache = cache.start(&site.app, HOUR).await;

        site.write_with_lag(&long_lived(setup)).await;
        for page in long_lived(setup) {
            read(&site.app, page).await;
            assert_eq!(fetch(&cache, page).await, (0, false));
        }

        site.origin.database.catch_up();
        site.origin.state().is_down = false;
        for page in long_lived(setup) {
            until((page, 1), async || (page, fetch(&cache, page).await.0)).await;
        }
        until((1, true), async || fetch(&cache, "/untouched").await).await;
    }
}

/// Fails if a shortened lifetime, or an `Age` above it, keeps a page out of a cache, or if a personal page enters it.
#[tokio::test]
async fn cache_stores_the_same_pages_as_without_the_layer() {
    for (setup, cache) in with_each_cache([Setup::NoLayer, Setup::Expired, Setup::Provisional]) {
        let site = Site::new(setup).await;
        let cache = cache.start(&site.app, HOUR).await;
        let pages = [&["/list?personal", "/list?nothing", "/list?public"][..], &long_lived(setup)].concat();

        site.write_with_lag(&pages).await;
        for page in &pages[1..] {
            until((page, true), async || (page, fetch(&cache, page).await.1)).await;
            assert_eq!(fetch(&cache, pages[0]).await, (0, false));
        }
    }
}

/// Fails if nginx cannot store the new page while writes continue, and therefore keeps serving its older entry.
#[tokio::test]
async fn cache_replaces_its_entry_under_constant_writes() {
    for (setup, cache) in with_each_cache([Setup::NoLayer, Setup::Provisional]) {
        let site = Site::new(setup).await;
        let cache = cache.start(&site.app, Duration::from_secs(1)).await;
        let pages = ["/list?nothing", "/list?brief"];
        for page in pages {
            assert_eq!(fetch(&cache, page).await.0, 0);
        }

        site.origin.database.write(Duration::ZERO);
        for page in pages {
            until((page, 1), async || {
                write(&site.app, "200").await;
                (page, fetch(&cache, page).await.0)
            })
            .await;
        }
    }
}
