//! Invalidation by clients without the right to change anything.

use http::{Request, StatusCode};

use super::other_clients_succeed;
use crate::{
    reverse_proxy::{
        origin::{Origin, ok, plain},
        within,
    },
    support::{
        example::Example,
        http2::{client, full},
    },
};

/// Fails if a `DELETE` invalidates the cached response, although the inner service refuses it.
#[tokio::test]
async fn refused_delete_invalidates_nothing_behind_the_proxy() {
    within(async {
        let origin = Origin::start(move |request, before| match request.starts_with("DELETE") {
            true => plain("401 Unauthorized", "", ""),
            false => ok(&before.to_string()),
        })
        .await;
        let args = ["--upstream", &format!("http://{}", origin.address), "--ttl-ms", "600000"];
        let proxy = Example::start("reverse-proxy", &args).await;
        other_clients_succeed(&proxy, "http://a.test/hot").await;
        let mut attacker = client(&proxy).await;
        for _ in 0..50 {
            let request = Request::delete("http://a.test/hot").body(full("")).unwrap();
            assert_eq!(attacker.send_request(request).await.unwrap().status(), StatusCode::UNAUTHORIZED);
        }
        other_clients_succeed(&proxy, "http://a.test/hot").await;
        assert_eq!(origin.count(), 51, "one `GET`, and 50 `DELETE`");
    })
    .await;
}

#[tokio::test]
async fn refused_delete_invalidates_nothing_on_axum() {
    within(async {
        let replica = Example::start("axum", &["--work-ms", "1", "--result-ttl-ms", "600000"]).await;
        let uri = "http://a.test/report/7";
        let before = other_clients_succeed(&replica, uri).await;
        let mut attacker = client(&replica).await;
        let request = Request::delete(uri).body(full("")).unwrap();
        assert!(attacker.send_request(request).await.unwrap().status().is_client_error());
        assert_eq!(other_clients_succeed(&replica, uri).await, before);
        // An authorized client can delete it.
        let request = Request::delete(uri).header("authorization", "Bearer x").body(full("")).unwrap();
        assert_eq!(attacker.send_request(request).await.unwrap().status(), StatusCode::NO_CONTENT);
        assert_ne!(other_clients_succeed(&replica, uri).await, before);
    })
    .await;
}
