//! Responses of different users, in flight and cached, on one replica and on two.

use std::{collections::BTreeSet, time::Duration};

use axum::{
    Router,
    extract::Request,
    response::{IntoResponse, Response},
};
use tokio::time::sleep;
use tower_singleflight::{BypassReason, Identity, Limits, Outcome, Share, SingleflightLayer, backend::Memory};

use crate::http::support::{
    self, Calls, URI, app, count_joined, count_led, get, get_with, head, header, is_hit, is_stale, layer, millis,
    outcome, request, secs, send, send_all, spawn, text, texts,
};

/// The user of a request without an identifying header.
const ANONYMOUS: &str = "anonymous";

const USERS: [&str; 3] = ["ada", "bob", ANONYMOUS];

fn fleet<R: IntoResponse>(
    calls: &Calls,
    identity: Identity,
    respond: impl Fn(&Request, usize) -> R + Clone + Send + Sync + 'static,
) -> [Router; 2] {
    support::fleet(|layer| layer.ttl(secs(60)).identity(identity.clone()), calls, respond)
}

fn header_or_anonymous(request: &Request, name: &str) -> String {
    request.headers().get(name).map_or(ANONYMOUS.into(), |value| value.to_str().unwrap().into())
}

fn get_as(name: &str, user: &str) -> Request {
    if user == ANONYMOUS { get(URI) } else { get_with(URI, name, user) }
}

/// Sends a request of each user to both replicas, three times concurrently and three times one after the other. Does
/// all of that twice, and checks each response.
async fn check_responses(fleet: &[Router; 2], name: &str, users: &[&'static str], check: impl AsyncFn(&str, Response)) {
    for _ in 0..2 {
        let requests =
            || [0, 1, 0, 1, 0, 1].into_iter().flat_map(|replica| users.iter().map(move |user| (replica, *user)));
        let responses = send_all(requests().map(|(replica, user)| (fleet[replica].clone(), get_as(name, user)))).await;
        for ((_, user), response) in requests().zip(responses) {
            check(user, response).await;
        }
        for (replica, user) in requests() {
            check(user, send(&fleet[replica], get_as(name, user)).await).await;
        }
    }
}

/// Fails if a header that was added is ignored, or if `ignore_cookies` ignores other cookies.
#[tokio::test(start_paused = true)]
async fn request_that_identifies_a_user_bypasses() {
    let cookies = ["_ga=1; sid=ada", "sid=bob; _ga=1", "sid=eve", "theme=1, sid=ann", "", "_ga", ANONYMOUS];
    for (name, users) in [("x-color", &USERS[..]), ("authorization", &USERS), ("cookie", &cookies)] {
        let identity = Identity::new().header("x-color").ignore_cookies(["_ga"]);
        let fleet = fleet(&Calls::default(), identity, move |request, _| header_or_anonymous(request, name));
        check_responses(&fleet, name, users, async |user, response| {
            let bypassed = outcome(&response) == Outcome::Bypassed(BypassReason::Identity);
            assert_eq!(bypassed, user != ANONYMOUS, "{user}");
            assert_eq!(text(response).await, user);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn ignored_cookies_and_headers_do_not_identify_a_user() {
    let calls = Calls::default();
    let identity = Identity::new().ignore_cookies(["_ga", "theme"]).ignore_header("x-user");
    let fleet = fleet(&calls, identity, support::call_number);
    check_responses(&fleet, "cookie", &["_ga=1", "_ga=2; theme=dark", ANONYMOUS], async |_, response| {
        assert_eq!(text(response).await, "call 1");
    })
    .await;
    assert!(is_hit(&send(&fleet[0], get_with(URI, "x-user", "ada")).await));
    assert_eq!(calls.count(), 1);
}

/// A new session cookie reaches only its own client. So does the response to a request with this cookie.
///
/// Fails if `Set-Cookie` is shared, if the session is not part of the key, or if a request with such a cookie is
/// coalesced.
#[tokio::test(start_paused = true)]
async fn new_session_is_not_shared() {
    let by_session = Identity::new().partition_by(|head| head.headers.get("cookie").cloned());
    let by_default = Identity::new().ignore_cookies(["_ga"]);
    for identity in [by_default, by_session] {
        // Otherwise requests for the key bypass after the first uncacheable response.
        let limits = Limits::new().uncacheable_ttl(Duration::ZERO);
        let fleet = support::fleet(
            |layer| layer.ttl(secs(60)).identity(identity.clone()).limits(limits.clone()),
            &Calls::default(),
            |request, call| match header_or_anonymous(request, "cookie") {
                cookie if cookie == ANONYMOUS => [("set-cookie", format!("sid={call}"))].into_response(),
                cookie => cookie.into_response(),
            },
        );
        let mut sessions = BTreeSet::new();
        for _ in 0..2 {
            let first = send_all([0, 0, 1, 1].map(|replica| (fleet[replica].clone(), get(URI)))).await;
            let cookies: Vec<_> =
                first.iter().map(|response| header(response, "set-cookie").unwrap().to_owned()).collect();
            let next = [0, 1, 0, 1].into_iter().zip(&cookies);
            let next = next.map(|(replica, cookie)| (fleet[replica].clone(), get_with(URI, "cookie", cookie)));
            assert_eq!(texts(send_all(next).await).await, cookies);
            sessions.extend(cookies);
        }
        assert_eq!(sessions.len(), 8, "each client has its own session");
    }
}

fn by_token() -> Identity {
    Identity::new().partition_by(|head| {
        let token = head.headers.get("authorization")?;
        if token == "unknown" { None } else { Some(token.clone()) }
    })
}

/// Fails if the partition is not part of the key, or if its name differs between replicas.
#[tokio::test(start_paused = true)]
async fn each_partition_runs_once() {
    let calls = Calls::default();
    let fleet = fleet(&calls, by_token(), |request, _| header_or_anonymous(request, "authorization"));
    check_responses(&fleet, "authorization", &USERS, async |user, response| {
        assert!(!matches!(outcome(&response), Outcome::Bypassed(_)), "{user}");
        assert_eq!(text(response).await, user);
    })
    .await;
    assert_eq!(calls.count(), 3, "one call per partition");
    // Without a partition the headers decide.
    for (name, value) in [("authorization", "unknown"), ("x-api-key", "x")] {
        let response = send(&fleet[0], get_with(URI, name, value)).await;
        assert_eq!(outcome(&response), Outcome::Bypassed(BypassReason::Identity), "{name}");
    }
}

/// Fails if a partition replaces the guard on a header that it does not read: authentication may be inside the layer.
#[tokio::test(start_paused = true)]
async fn partition_of_a_tenant_does_not_mix_its_users() {
    let by_tenant = || Identity::new().partition_by(|_| Some("acme"));
    for (identity, executions) in [(by_tenant(), 3), (by_tenant().ignore_header("authorization"), 1)] {
        let calls = Calls::default();
        let fleet = fleet(&calls, identity, |request, _| header_or_anonymous(request, "authorization"));
        check_responses(&fleet, "authorization", &USERS, async |user, response| {
            assert!(text(response).await == user || executions == 1, "{user}");
        })
        .await;
        assert_eq!(calls.count(), executions);
    }
}

/// Fails if a header that is part of the key disables the layer, or if another one no longer does.
#[tokio::test(start_paused = true)]
async fn header_in_the_key_does_not_bypass() {
    let calls = Calls::default();
    let apps = support::fleet(
        |layer| layer.ttl(secs(60)).key(|key| key.header("x-tenant-id")),
        &calls,
        |request, _| header_or_anonymous(request, "x-tenant-id"),
    );
    check_responses(&apps, "x-tenant-id", &USERS, async |tenant, response| assert_eq!(text(response).await, tenant))
        .await;
    assert_eq!(calls.count(), 3);
    let both = request("GET", URI, &[("x-tenant-id", "ada"), ("authorization", "x")], "");
    assert_eq!(outcome(&send(&apps[0], both).await), Outcome::Bypassed(BypassReason::Identity));
}

/// Fails if the lookup for `HEAD`, a range or `only-if-cached` ignores the partition.
#[tokio::test(start_paused = true)]
async fn partition_applies_to_variants_heads_and_ranges() {
    let calls = Calls::default();
    let fleet = fleet(&calls, by_token(), |request, _| {
        let [user, language] = ["authorization", "accept-language"].map(|name| header_or_anonymous(request, name));
        ([("vary", "accept-language")], format!("{user} in {language}"))
    });
    let get_with = |user: &str, name: &'static str, value: &str| {
        let mut request = get_as("authorization", user);
        request.headers_mut().insert(name, value.parse().unwrap());
        request
    };
    let only_if_cached = |user| get_with(user, "cache-control", "only-if-cached");
    let range = |user| get_with(user, "range", "bytes=0-2");
    let head = |user| {
        let mut request = head(URI);
        *request.headers_mut() = get_as("authorization", user).headers().clone();
        request
    };
    for user in USERS {
        assert_eq!(send(&fleet[0], only_if_cached(user)).await.status(), 504, "{user}: other partitions do not count");
        assert_eq!(outcome(&send(&fleet[1], range(user)).await), Outcome::Bypassed(BypassReason::Range), "{user}");
        assert_eq!(outcome(&send(&fleet[1], head(user)).await), Outcome::Led, "{user}");
        for language in ["de", "da"] {
            let requests = [0, 1].map(|replica| (fleet[replica].clone(), get_with(user, "accept-language", language)));
            assert_eq!(texts(send_all(requests).await).await, vec![format!("{user} in {language}"); 2]);
        }
        send(&fleet[0], get_as("authorization", user)).await;
        let expected = format!("{user} in {ANONYMOUS}");
        assert_eq!(text(send(&fleet[1], only_if_cached(user)).await).await, expected);
        assert_eq!(text(send(&fleet[1], range(user)).await).await, user[..3]);
        assert_eq!(header(&send(&fleet[0], head(user)).await, "content-length"), Some(&*expected.len().to_string()));
    }
    assert_eq!(calls.count(), 3 * (1 + 1 + 2 + 1), "a range, a `HEAD`, two languages and none");
}

/// Fails if a partition has a separate key instead of a variant of the same key.
#[tokio::test(start_paused = true)]
async fn invalidation_applies_to_all_partitions() {
    let (calls, memory) = (Calls::default(), Memory::new());
    let layer = |memory| SingleflightLayer::new(memory, "test").ttl(secs(60)).identity(by_token());
    let handle = layer(memory.replica()).handle();
    let fleet = [memory.replica(), memory].map(|memory| app(&layer(memory), &calls, |_, _| "fine"));
    let put = || request("PUT", URI, &[("authorization", "ada"), ("content-length", "0")], "");
    for round in 0..3 {
        for user in USERS {
            let requests = [0, 1].map(|replica| (fleet[replica].clone(), get_as("authorization", user)));
            assert_eq!(count_led(&send_all(requests).await), 1, "{user} in round {round}");
        }
        match round {
            0 => handle.invalidate(URI).await.unwrap(),
            _ => assert_eq!(outcome(&send(&fleet[0], put()).await), Outcome::Bypassed(BypassReason::Method)),
        }
    }
}

/// Fails if `rfc9111_authorization` ignores a header that permits sharing.
#[tokio::test(start_paused = true)]
async fn response_to_authorization_is_shared_if_it_permits_that() {
    for cache_control in ["public", "s-maxage=60", "max-age=60, must-revalidate"] {
        let calls = Calls::default();
        let fleet = fleet(&calls, Identity::new().rfc9111_authorization(), move |_, call| {
            ([("cache-control", cache_control)], call.to_string())
        });
        let first = spawn(&fleet[0], get_as("authorization", "ada"));
        sleep(millis(500)).await;
        check_responses(&fleet, "authorization", &USERS, async |_, response| {
            assert_eq!(text(response).await, "1", "{cache_control}");
        })
        .await;
        assert_eq!(outcome(&first.await.unwrap()), Outcome::Led);
        assert_eq!(calls.count(), 1, "{cache_control}");
    }
}

/// Fails if the response for one user reaches another one, for example because `share` permits it.
#[tokio::test(start_paused = true)]
async fn response_to_authorization_is_not_shared_by_default() {
    for cache_control in ["max-age=60", "proxy-revalidate", "public=1", "private", "no-store"] {
        for share in [Share::Default, Share::For(secs(60)), Share::WaitingOnly] {
            let fleet = support::fleet(
                |layer| {
                    let layer = layer.ttl(secs(60)).share(move |_| share);
                    layer.identity(Identity::new().rfc9111_authorization())
                },
                &Calls::default(),
                move |request, _| ([("cache-control", cache_control)], header_or_anonymous(request, "authorization")),
            );
            let first = spawn(&fleet[0], get_as("authorization", "ada"));
            sleep(millis(500)).await;
            check_responses(&fleet, "authorization", &USERS, async |user, response| {
                let text = text(response).await;
                assert!(
                    text == user || text == ANONYMOUS,
                    "{cache_control} {share:?}: {user} received the response for {text}"
                );
            })
            .await;
            assert_eq!(text(first.await.unwrap()).await, "ada");
        }
    }
}

/// Fails if the key becomes uncacheable: a client with invalid credentials could then disable the layer for all others.
#[tokio::test(start_paused = true)]
async fn key_stays_cacheable_after_a_response_to_authorization() {
    let calls = Calls::default();
    let layer = layer().identity(Identity::new().rfc9111_authorization()).ttl(secs(5)).stale_while_revalidate(secs(60));
    let app = app(&layer, &calls, |request, _| header_or_anonymous(request, "authorization"));
    let burst = || (0..5).map(|_| (app.clone(), get(URI)));
    for invalid in ["x", "y"] {
        assert_eq!(outcome(&send(&app, get_as("authorization", invalid)).await), Outcome::Led);
    }
    let responses = send_all(burst()).await;
    assert_eq!((count_led(&responses), count_joined(&responses)), (1, 4));
    assert_eq!(calls.count(), 3);

    // The cached response remains as well.
    sleep(secs(7)).await;
    assert!(is_stale(&send(&app, get_as("authorization", "z")).await));
    sleep(secs(2)).await;
    for response in send_all(burst()).await {
        assert!(is_stale(&response));
        assert_eq!(text(response).await, ANONYMOUS);
    }
}
