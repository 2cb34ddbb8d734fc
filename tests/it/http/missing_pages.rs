//! A 404 or 410, with and without `negative_ttl`.

use http::StatusCode;
use support::log::Log;
use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Outcome, Share, SingleflightLayer, settings::LayerSettings};

use crate::http::support::{Calls, URI, app, fleet, get, is_hit, layer, outcome, request, secs, send, send_all};

/// Returns the number of seconds after which a response with this status is no longer a hit.
async fn lifetime(layer: SingleflightLayer, status: u16, control: &'static str) -> u64 {
    let status = StatusCode::from_u16(status).unwrap();
    let app = app(&layer, &Calls::default(), move |_, _| (status, [("cache-control", control)]));
    send(&app, get(URI)).await;
    let mut seconds = 0;
    while is_hit(&send(&app, get(URI)).await) {
        sleep(secs(1)).await;
        seconds += 1;
    }
    seconds
}

#[tokio::test(start_paused = true)]
async fn only_a_missing_page_has_the_negative_ttl() {
    let from_file = serde_json::from_value::<LayerSettings>(serde_json::json!({ "negative_ttl": "5s" })).unwrap();
    let negative = || layer().ttl(secs(20)).negative_ttl(secs(5));
    for (status, expected) in [(404, 5), (410, 5), (200, 20), (405, 0), (400, 0), (500, 0), (501, 0)] {
        assert_eq!(lifetime(negative(), status, "").await, expected, "{status}");
        assert_eq!(lifetime(negative().http_caching(HttpCaching::new()), status, "").await, expected, "{status}");
    }

    assert_eq!(lifetime(layer().ttl(secs(20)), 404, "").await, 0);
    assert_eq!(lifetime(layer().settings(&from_file), 404, "").await, 5);
    assert_eq!(lifetime(layer().settings(&from_file).http_caching(HttpCaching::new()), 404, "").await, 5);
    assert_eq!(lifetime(negative(), 404, "max-age=2").await, 2);
    assert_eq!(lifetime(negative(), 404, "private").await, 0);
    assert_eq!(lifetime(negative().share(|_| Share::For(secs(9))), 404, "").await, 9);
}

/// Fails if a page that was created stays missing, because of a stale window or in spite of a write.
#[tokio::test(start_paused = true)]
async fn missing_page_is_shared_until_it_expires_or_is_written() {
    let calls = Calls::default();
    let configure = |layer: SingleflightLayer| layer.negative_ttl(secs(5)).stale_while_revalidate(secs(60));
    let respond = |request: &axum::extract::Request, _| match request.method().is_safe() {
        true => StatusCode::NOT_FOUND,
        false => StatusCode::CREATED,
    };
    let apps = fleet(configure, &calls, respond);
    send_all((0..50).map(|number| (apps[number % 2].clone(), get(URI)))).await;
    assert_eq!(calls.count(), 1);

    sleep(secs(6)).await;
    assert_eq!(outcome(&send(&apps[0], get(URI)).await), Outcome::Led);
    send(&apps[1], request("POST", "/reports", &[], "")).await;
    assert_eq!(outcome(&send(&apps[0], get(URI)).await), Outcome::Led);
}

/// Fails if a missing page is reported as a fault, or if a broken one is not.
#[tokio::test(start_paused = true)]
async fn only_bursts_on_a_broken_page_are_logged() {
    let log = Log::install();
    let broken = ["WARN", "route \"/report\" has failed several times in a row in the layer \"test\""];
    for (status, is_broken) in [(404, false), (410, false), (500, true)] {
        let status = StatusCode::from_u16(status).unwrap();
        let apps = fleet(|layer| layer.ttl(secs(60)), &Calls::default(), move |_, _| status);
        for _ in 0..4 {
            let responses = send_all((0..100).map(|number| (apps[number % 2].clone(), get(URI)))).await;
            assert!(responses.iter().all(|response| response.status() == status && !is_hit(response)));
        }
        let lines = log.take();
        assert_eq!(!lines.is_empty(), is_broken, "{lines:#?}");
        assert!(lines.iter().all(|line| broken.iter().all(|part| line.contains(part))), "{lines:#?}");
    }
}
