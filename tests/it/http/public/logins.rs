//! A login inside a public layer.

use std::{convert::Infallible, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::map_request,
    response::{IntoResponse, Response},
    routing::get as on_get,
};
use http::{HeaderMap, StatusCode};
use http_body_util::{Full, Limited};
use hyper::{body::Incoming, server::conn::http1};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use support::log::Log;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    time::sleep,
};
use tower::{Layer, ServiceExt, service_fn};
use tower_singleflight::{BodyKey, Identity, Mode, Share, SingleflightLayer};

use super::{public, seen, visit};
use crate::http::support::{
    Calls, URI, app, fleet, get, get_with, is_hit, millis, request, secs, send, send_all, spawn, text, texts,
};

fn user(headers: &HeaderMap) -> Option<&str> {
    headers.get("cookie")?.to_str().ok()?.strip_prefix("sid=")
}

fn signed_in(name: &str) -> Request {
    visit(&[("cookie", &format!("sid={name}"))])
}

/// The ways in which a login answers a guest.
const GUEST_ANSWERS: [(u16, (&str, &str)); 8] = [
    (302, ("location", "/login")),
    (303, ("location", "/login")),
    (307, ("location", "/login")),
    (400, ("x-missing", "cookie")),
    (401, ("www-authenticate", "Bearer")),
    (403, ("x-missing", "cookie")),
    (200, ("set-cookie", "sid=guest")),
    (200, ("cache-control", "private")),
];

fn account(headers: &HeaderMap, (status, header): (u16, (&'static str, &'static str))) -> Response {
    match user(headers) {
        Some(name) => format!("account of {name}").into_response(),
        None => (StatusCode::from_u16(status).unwrap(), [header], "sign in").into_response(),
    }
}

/// Fails if a user receives a guest's answer or another user's page, or if each request pays for a first attempt.
#[tokio::test(start_paused = true)]
async fn each_user_receives_their_own_page() {
    let log = Log::install();
    for answer in GUEST_ANSWERS {
        let calls = Calls::default();
        let app = app(&public(), &calls, move |request, _| account(request.headers(), answer));
        for name in ["ada", "bob", "ada", "cem", "ada"] {
            let response = send(&app, signed_in(name)).await;
            assert!(!response.headers().contains_key(answer.1.0), "{answer:?}");
            assert_eq!(text(response).await, format!("account of {name}"));
        }
        assert_eq!(calls.count(), 6, "{answer:?}");

        let guest = send(&app, visit(&[("accept-language", "de"), ("cookie", "AWSALB=1")])).await;
        assert_eq!((guest.status().as_u16(), calls.count()), (answer.0, 7));
        let cause = if answer.1.0 == "set-cookie" { "sets a cookie" } else { "removed the credentials" };
        log.assert(&[&["WARN", "route \"/report\" is not public", cause, "public(false)"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn burst_of_users_and_guests_costs_few_attempts() {
    for answer in GUEST_ANSWERS {
        let calls = Calls::default();
        let configure = |layer: SingleflightLayer| layer.ttl(secs(60)).public(true).max_executions(10);
        let apps = fleet(configure, &calls, move |request, _| account(request.headers(), answer));
        let name = |number: usize| (number % 5 < 4).then(|| number.to_string());
        let requests = (0..50).map(|number| name(number).map_or_else(|| get(URI), |name| signed_in(&name)));
        let pages =
            texts(send_all(requests.enumerate().map(|(number, request)| (apps[number % 2].clone(), request))).await)
                .await;

        let expected: Vec<_> =
            (0..50).map(|number| name(number).map_or("sign in".into(), |name| format!("account of {name}"))).collect();
        assert_eq!(pages, expected);
        // Each replica may need two attempts until the key is known to be uncacheable.
        assert!(calls.count() <= 54, "{answer:?}: {}", calls.count());
    }
}

#[tokio::test(start_paused = true)]
async fn original_request_is_whole() {
    let login = |request: &Request, _| {
        (if user(request.headers()).is_some() { StatusCode::OK } else { StatusCode::FORBIDDEN }, seen(request))
    };
    let lines =
        [("accept", "text/x-component, */*"), ("cookie", "sid=ada"), ("cookie", "a=b"), ("if-none-match", "\"1\"")];
    let response = send(&app(&public(), &Calls::default(), login), visit(&lines)).await;
    assert_eq!(text(response).await, seen(&visit(&lines)));

    let search = async |headers: HeaderMap, words: String| {
        user(&headers).map(|name| format!("{words} for {name}")).ok_or(StatusCode::UNAUTHORIZED)
    };
    let app = Router::new().fallback(search).layer(public().body_key(BodyKey::digest()));
    assert_eq!(text(send(&app, request("POST", URI, &[("cookie", "sid=ada")], "tea")).await).await, "tea for ada");
}

/// Fails if a cached redirect to the login reaches a user who has signed in.
#[tokio::test(start_paused = true)]
async fn cached_redirect_is_only_for_guests() {
    let layer = public().share(|_| Share::For(secs(60)));
    let app = app(&layer, &Calls::default(), |request, _| account(request.headers(), GUEST_ANSWERS[0]));
    send(&app, get(URI)).await;
    assert_eq!(text(send(&app, signed_in("ada")).await).await, "account of ada");
    assert!(is_hit(&send(&app, get(URI)).await));
}

#[tokio::test(start_paused = true)]
async fn other_answers_are_not_repeated_and_a_bad_request_is_not_logged() {
    let log = Log::install();
    for (status, expected) in [(301, 1), (404, 1), (429, 1), (503, 1), (400, 2)] {
        let calls = Calls::default();
        send(&app(&public(), &calls, move |_, _| StatusCode::from_u16(status).unwrap()), signed_in("ada")).await;
        assert_eq!(calls.count(), expected, "{status}");
    }
    log.assert(&[]);
}

/// Fails if one refusal keeps visitors with cookies from sharing a page for good.
#[tokio::test(start_paused = true)]
async fn page_that_becomes_public_is_shared_again() {
    let calls = Calls::default();
    let app = app(&public(), &calls, |_, call| if call == 1 { StatusCode::FORBIDDEN } else { StatusCode::OK });
    send(&app, signed_in("ada")).await;
    sleep(secs(10)).await;
    send_all((0..20).map(|number| (app.clone(), signed_in(&number.to_string())))).await;
    assert_eq!(calls.count(), 3);
}

#[tokio::test(start_paused = true)]
async fn users_keep_their_pages_if_a_leader_leaves() {
    let app = app(&public(), &Calls::default(), |request, _| account(request.headers(), GUEST_ANSWERS[4]));
    for delay in [500, 1500] {
        let leader = spawn(&app, signed_in("ada"));
        sleep(millis(1)).await;
        let follower = spawn(&app, signed_in("bob"));
        sleep(Duration::from_millis(delay)).await;
        leader.abort();
        assert_eq!(text(follower.await.unwrap()).await, "account of bob");
        sleep(secs(20)).await;
    }
}

/// Fails if middleware in front of an inner layer takes a user for a guest, from the first request on, or if the handler runs for that.
#[tokio::test(start_paused = true)]
async fn route_with_an_inner_layer_receives_the_whole_request() {
    let log = Log::install();
    let per_user = || Identity::new().partition_by(|head| head.headers.get("x-name").cloned());
    for is_required in [false, true] {
        let outer = public();
        let own = outer.clone().public(false).identity(per_user());
        for (number, inner) in
            [own.clone(), own.clone().mode(Mode::Off), own.public(true).key(|key| key.header("x-name"))]
                .into_iter()
                .enumerate()
        {
            let login = map_request(move |mut request: Request| async move {
                let name =
                    user(request.headers()).or((!is_required).then_some("guest")).ok_or(StatusCode::UNAUTHORIZED)?;
                let name = name.parse().unwrap();
                request.headers_mut().insert("x-name", name);
                Ok::<_, StatusCode>(request)
            });
            let calls = Calls::default();
            let counter = calls.clone();
            let page = async move |headers: HeaderMap| {
                counter.next();
                headers["x-name"].as_bytes().to_vec()
            };
            let path = format!("/{number}");
            let app = Router::new().route(&path, on_get(page)).route_layer((login, inner)).layer(outer.clone());

            let names = ["ada", "bob", "cem"];
            let requests = names.map(|name| (app.clone(), get_with(&path, "cookie", &format!("sid={name}"))));
            assert_eq!(texts(send_all(requests).await).await, names, "{is_required} {number}");
            assert_eq!(calls.count(), 3);
        }
    }
    log.assert(&[]);
}

/// hyper's own body has no constructor, and the layer needs a second one for the original request.
#[tokio::test(start_paused = true)]
async fn login_works_behind_a_plain_hyper_server() {
    let calls = Calls::default();
    let counter = calls.clone();
    let service = public().layer(service_fn(move |request: http::Request<Incoming>| {
        counter.next();
        let response = match request.uri().path() {
            "/account" => account(request.headers(), GUEST_ANSWERS[4]),
            _ => "for all".into_response(),
        };
        async { Ok::<_, Infallible>(response) }
    }));
    let fetch = async |path: &str, name: &str| {
        let (mut client, server) = duplex(4096);
        tokio::spawn(
            http1::Builder::new().serve_connection(TokioIo::new(server), TowerToHyperService::new(service.clone())),
        );
        let request = format!("GET {path} HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\ncookie: sid={name}\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    };

    assert_eq!([fetch("/", "ada").await, fetch("/", "bob").await], ["for all"; 2]);
    assert_eq!(calls.count(), 1);
    assert_eq!(fetch("/account", "ada").await, "account of ada");
}

/// Fails if a user receives a guest's answer because the request cannot be sent twice, or if such a user never hits.
#[tokio::test(start_paused = true)]
async fn read_with_a_single_use_body_hits_but_does_not_lead() {
    let log = Log::install();
    let service = public().layer(service_fn(async |request: http::Request<Limited<Full<bytes::Bytes>>>| {
        Ok::<_, Infallible>(Response::new(Body::from(user(request.headers()).unwrap_or("guest").to_owned())))
    }));
    let read = async |request: Request| {
        text(service.clone().oneshot(request.map(|_| Limited::new(Full::default(), 1))).await.unwrap()).await
    };

    assert_eq!(
        [read(signed_in("ada")).await, read(get(URI)).await, read(signed_in("ada")).await],
        ["ada", "guest", "guest"]
    );
    log.assert(&[&["WARN", "type of request body"]]);
}
