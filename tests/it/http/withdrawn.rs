//! Cached copies of a page that the origin has removed or locked.

use std::sync::{
    Arc,
    atomic::{AtomicU16, Ordering},
};

use tokio::time::sleep;
use tower_singleflight::{HttpCaching, Identity, SingleflightLayer};

use crate::{
    fleet::Fleet,
    http::{
        origin::{Replica, get, respond},
        support::{secs, trusting_vary},
    },
};

const GONE: [u16; 2] = [404, 410];
const LOCKED: [u16; 9] = [302, 303, 307, 401, 402, 403, 407, 423, 451];

type Headers<'a> = &'a [(&'a str, &'a str)];

/// Two replicas with an expired copy of a page.
struct Site {
    fleet: Fleet<Replica>,
    /// The status for all requests but those with `x-status`.
    status: Arc<AtomicU16>,
}

/// Returns one site with a TTL and one with `http_caching`. A request with `first` has cached the page on replica 0.
async fn sites(stale_while_revalidate: u64, identity: &Identity, first: Headers<'_>) -> Vec<Site> {
    let mut sites = Vec::new();
    for follows_headers in [false, true] {
        let configure = |layer: SingleflightLayer| {
            let layer = if follows_headers { layer.http_caching(HttpCaching::new()) } else { layer.ttl(secs(5)) };
            let layer = trusting_vary(layer).identity(identity.clone());
            layer.stale_while_revalidate(secs(stale_while_revalidate)).stale_if_error(secs(600))
        };
        let status = Arc::new(AtomicU16::new(200));
        let for_all = Arc::clone(&status);
        let fleet = Fleet::with_origin(configure, move |request, _| {
            let own = request.headers().get("x-status").map(|status| status.to_str().unwrap().parse().unwrap());
            match own.unwrap_or(for_all.load(Ordering::Relaxed)) {
                200 => respond(200, &[("cache-control", "public, max-age=5")], "page"),
                status => respond(status, &[], ""),
            }
        });
        fleet.send(0, get(first)).await.unwrap();
        sites.push(Site { fleet, status });
    }
    sleep(secs(6)).await;
    sites
}

impl Site {
    /// Returns the status for a client while the origin answers `origin`, after the refresh that the request may start.
    async fn status(&self, origin: u16, replica: usize, headers: Headers<'_>) -> u16 {
        self.status.store(origin, Ordering::Relaxed);
        let status = self.fleet.send(replica, get(headers)).await.unwrap().status().as_u16();
        sleep(secs(2)).await;
        status
    }
}

/// Fails if `stale_if_error` brings a page back that a client has seen removed or locked.
#[tokio::test(start_paused = true)]
async fn gone_or_locked_page_does_not_replace_a_later_error() {
    let browser: Headers<'_> = &[("user-agent", "firefox"), ("accept", "*/*")];
    for status in GONE.into_iter().chain(LOCKED) {
        for (replica, headers) in [(0, browser), (0, &[]), (1, &[])] {
            for site in sites(0, &Identity::new(), headers).await {
                assert_eq!(site.status(status, replica, headers).await, status);
                assert_eq!(site.status(503, 1 - replica, headers).await, 503, "after {status} for {headers:?}");
            }
        }
    }
}

/// Fails if a removed or locked page is served after two refreshes.
#[tokio::test(start_paused = true)]
async fn second_refresh_removes_gone_or_locked_page() {
    for status in GONE.into_iter().chain(LOCKED) {
        for agents in [["first", "first"], ["second", "third"]] {
            for site in sites(600, &Identity::new(), &[("user-agent", "first")]).await {
                for agent in agents {
                    assert_eq!(site.status(status, 0, &[("user-agent", agent)]).await, 200, "{status}");
                }
                assert_eq!(site.status(503, 1, &[]).await, 503, "{status} for {agents:?}");
                assert_eq!(site.status(status, 0, &[]).await, status);
            }
        }
    }
}

/// Fails if an outage that follows the first 404 keeps the removed page alive.
#[tokio::test(start_paused = true)]
async fn failed_refresh_removes_gone_page() {
    for status in GONE {
        for site in sites(600, &Identity::new(), &[]).await {
            for (origin, received) in [(status, 200), (503, 200), (503, 503)] {
                assert_eq!(site.status(origin, 0, &[]).await, received, "{status}");
            }
        }
    }
}

/// Fails if the eviction costs a waiting request its answer.
#[tokio::test(start_paused = true)]
async fn waiting_requests_receive_the_refusal() {
    for status in [404, 403] {
        for site in sites(0, &Identity::new(), &[]).await {
            site.status.store(status, Ordering::Relaxed);
            for received in site.fleet.burst().await {
                assert_eq!(received.unwrap().status(), status);
            }
            assert_eq!(site.status(503, 1, &[]).await, 503, "{status}");
        }
    }
}

/// Fails if a client evicts the copy by retrying, on either replica, or because each of its requests has a new id.
#[tokio::test(start_paused = true)]
async fn one_client_without_permission_does_not_evict() {
    for status in ["401", "403", "451"] {
        for stale_while_revalidate in [0, 600] {
            for site in sites(stale_while_revalidate, &Identity::new(), &[]).await {
                for number in 0..6 {
                    site.status(200, number % 2, &[("x-status", status), ("x-request-id", &number.to_string())]).await;
                }
                assert_eq!(site.status(503, 0, &[]).await, 200, "{status}");
            }
        }
    }
}

/// Fails if invalid tokens count as different clients, or if a page that is hidden from one user counts as removed.
#[tokio::test(start_paused = true)]
async fn refused_credentials_do_not_evict() {
    for (status, tokens) in [("401", ["a", "b", "c"]), ("403", ["a"; 3]), ("404", ["a"; 3])] {
        for site in sites(0, &Identity::new().rfc9111_authorization(), &[]).await {
            for token in tokens {
                site.status(200, 0, &[("x-status", status), ("authorization", token)]).await;
                sleep(secs(60)).await;
            }
            assert_eq!(site.status(503, 0, &[]).await, 200, "{status}");
        }
    }
}

/// Fails if refusals add up although the page was refreshed between them.
#[tokio::test(start_paused = true)]
async fn successful_refresh_forgets_refusals() {
    for site in sites(600, &Identity::new(), &[]).await {
        site.status(200, 0, &[("x-status", "403")]).await;
        site.status(200, 1, &[]).await;
        sleep(secs(6)).await;
        site.status(200, 0, &[("x-status", "451")]).await;
        assert_eq!(site.status(503, 0, &[]).await, 200);
    }
}

/// Fails if a locked page is served for its whole stale window because all requests look the same.
#[tokio::test(start_paused = true)]
async fn locked_page_is_removed_after_a_minute_with_one_client() {
    let only_client: Headers<'_> = &[("user-agent", "billing")];
    for site in sites(600, &Identity::new(), &[("user-agent", "warm-up")]).await {
        assert_eq!(site.status(403, 0, only_client).await, 200);
        sleep(secs(60)).await;
        assert_eq!(site.status(403, 0, only_client).await, 200);
        assert_eq!(site.status(403, 0, only_client).await, 403);
    }
}
