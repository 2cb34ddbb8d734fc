//! `everything`, rules between routes, and tags in extensions, on Redis.

use fakes::ladder::{self, Site, layer, send};
use tower_singleflight::{Invalidation, backend::Redis};

use crate::support::{
    Server,
    calls::PATIENCE,
    fleet::{APP, until},
    patient,
};

/// With this budget, a busy machine does not make a replica fail open.
async fn connect(url: &str) -> Redis {
    patient(APP).connect(url).await.unwrap()
}

#[tokio::test]
async fn ladder_gives_read_your_writes() {
    let server = Server::start();
    let replicas = [connect(&server.url()).await, connect(&server.url()).await];
    ladder::each_step_outdates_what_it_names(&replicas).await;
    ladder::everything_spares_other_layers_and_groups(&replicas).await;
    ladder::rules_work_beside_replicas_without_them(&replicas).await;
    ladder::write_outdates_running_flight(&replicas).await;
    ladder::handle_applies_rules_and_invalidates_paths(&replicas).await;
    ladder::rules_apply_after_disconnect(&replicas, async { replicas[0].drain(PATIENCE).await }).await;
}

/// Fails if a write purges a target twice, or if one that no rule names adds more than one purge.
#[tokio::test]
async fn hundred_rules_add_one_purge_each() {
    let server = Server::start_with(&[]);
    let rule = |rules: Invalidation, number| rules.route("/items/{id}", [&*format!("/list{number}/{{id}}")]);
    let app =
        Site::default().behind(layer(&connect(&server.url()).await, "cost", (0..100).fold(Invalidation::new(), rule)));
    for uri in ["/items/1", "/items/1", "/other"] {
        send(&app, "PUT", uri).await;
    }
    // The member with the score 0 is the summary of the list.
    assert_eq!(server.run::<usize>(&["ZCOUNT", &format!("sf2:{APP}:{{{APP}}}:q"), "(0", "+inf"]).await, 101);
}

/// Fails if a near cache keeps a page that a rule has outdated, on the writer's replica or on another.
#[tokio::test]
async fn rules_reach_near_caches() {
    let server = Server::start();
    let site = Site::default();
    for (name, rules) in
        [("all", Invalidation::new().everything()), ("rule", Invalidation::new().route("/like", ["/list"]))]
    {
        let replica = async || {
            let redis = patient(APP).near_cache(1 << 20).connect(&server.url()).await.unwrap();
            site.behind(layer(&redis, name, rules.clone()))
        };
        let [writer, other] = [replica().await, replica().await];
        let old = send(&writer, "GET", "/list?page=2").await;
        for app in [&other, &writer, &other, &writer] {
            send(app, "GET", "/list?page=2").await;
        }

        send(&writer, "POST", "/like").await;
        assert_ne!(send(&writer, "GET", "/list?page=2").await, old);
        until(false, async || send(&other, "GET", "/list?page=2").await == old).await;
    }
}
