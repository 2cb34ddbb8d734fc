//! Varnish in front of a layer on Redis.

use std::process::{Command, Stdio};

use axum::{Router, middleware::map_response, response::Response};
use fakes::lagging::{HOUR, Origin, layer, read, rules, warm, write};
use http::HeaderValue;
use support::{daemon::Daemon, until};
use tokio::net::TcpListener;

use crate::support::{Server, patient};

/// Returns a Varnish that keeps responses without a declared lifetime for an hour.
async fn varnish(app: Router) -> Daemon {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, app).into_future());
    Daemon::start("varnishd", |address, directory| {
        let mut command = Command::new("varnishd");
        command.args(["-F", "-j", "none", "-T", "none", "-a", address, "-b", &origin, "-t", "3600", "-s", "malloc,8m"]);
        command.arg("-n").arg(directory).stderr(Stdio::null());
        command
    })
    .await
}

/// Returns the version of a page, and whether it was a hit in Varnish, which then names two requests.
async fn fetch(varnish: &Daemon, page: &str) -> (usize, bool) {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.get(format!("http://{}{page}", varnish.address)).header("host", "shop.test");
    let response = request.send().await.unwrap();
    let is_hit = response.headers()["x-varnish"].as_bytes().contains(&b' ');
    (response.text().await.unwrap().parse().unwrap(), is_hit)
}

/// Fails if Varnish keeps an expired or a provisional page for its whole lifetime, or does not cache an untouched page.
#[tokio::test]
async fn varnish_drops_an_outdated_page_with_the_layer() {
    let server = Server::start();
    for (name, near_cache) in [("expired", 0), ("provisional", 0), ("near", 1 << 20)] {
        let redis = patient(name).near_cache(near_cache).connect(&server.url()).await.unwrap();
        let layer = layer(&redis, name, "/list").stale_while_revalidate(HOUR);
        let layer = if name == "expired" { layer.invalidation(rules().expiring()) } else { layer.settle(HOUR) };
        let origin = Origin::default();
        let app = origin.router().layer(map_response(with_lifetime)).layer(layer);
        let varnish = varnish(app.clone()).await;
        let pages = ["/item", "/list?s-maxage", "/list?expires", "/list?nothing"];
        for page in pages {
            warm(&origin, &app, page).await;
        }

        origin.database.write(HOUR);
        write(&app, "200").await;
        // Without a window, a refresh would store the old page for good.
        origin.state().is_down = name == "expired";
        for page in pages {
            read(&app, page).await;
            assert_eq!(fetch(&varnish, page).await, (0, false));
        }

        origin.database.catch_up();
        origin.state().is_down = false;
        for page in pages {
            until(1, async || fetch(&varnish, page).await.0).await;
        }
        until((1, true), async || fetch(&varnish, "/untouched").await).await;
    }
}

async fn with_lifetime(uri: http::Uri, mut response: Response) -> Response {
    let (name, value) = match uri.query() {
        None => ("cache-control", "max-age=3600"),
        Some("s-maxage") => ("cache-control", "public, s-maxage=3600"),
        Some("expires") => ("expires", "Fri, 01 Jan 2100 00:00:00 GMT"),
        Some(_) => return response,
    };
    if response.status().is_success() {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
