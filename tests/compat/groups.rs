//! The calls of a group that no release has, beside replicas that call `run`. The checkout runs in the process of the test.

use std::time::Duration;

use support::Server;
use tokio::sync::oneshot;
use tower_singleflight::Group;

use crate::{
    commands::{Command, Key, Served, Value},
    fleet::MixedFleet,
    observe::{PATIENCE, until},
    process::{Replica, Version, checkout_handle},
    release::{Release, Releases},
    samples::value,
};

const DAY: Duration = Duration::from_secs(86_400);

/// Fails if a release runs its own work beside borrowed work, or the reverse, or keeps waiting for a leader that has left.
#[tokio::test]
async fn borrowed_work_shares_its_flight_with_a_release() {
    for release in Release::all().oldest_and_newest() {
        let servers = [Server::start_with(&[])];
        let fleet = MixedFleet::start([Version::Release(release); 2], &servers, &servers[0].url(), &[]).await;
        let redis = checkout_handle(&servers[0]).await;
        let group = Group::<Value>::new(redis.clone(), "values").ttl(DAY).lease_ttl(DAY).max_work(DAY);
        let released =
            |id| fleet.a.ask::<Served<Value>>(Command::Run { key: Key::Number(id), value: value("old", &[]) });
        let borrowed = |id: u64| {
            let group = group.clone();
            let (finish, work) = oneshot::channel();
            (finish, tokio::spawn(async move { group.run_borrowed(id, || work).await }))
        };
        let until_followed = || until(true, async || fleet.has_follower().await);

        fleet.a.execute(Command::Hold(true)).await;
        let leader = released(0);
        fleet.until_leading(1).await;
        let (_, follower) = borrowed(0);
        until_followed().await;
        fleet.a.execute(Command::Hold(false)).await;
        assert_eq!(follower.await.unwrap(), Ok(leader.await.content));

        for (id, expected) in [(1, "new"), (2, "old")] {
            let (finish, leader) = borrowed(id);
            // The count of `a` stays the same, and this waits for the full lease of any leader.
            fleet.until_leading(1).await;
            let follower = released(id);
            until_followed().await;
            if expected == "new" {
                finish.send(value("new", &[])).unwrap();
            } else {
                leader.abort();
            }
            assert_eq!(follower.await.content.text, expected);
            redis.drain(PATIENCE).await;
        }
    }
}

/// Fails if a release serves a value that is only kept for errors, or if its invalidation spares such a value.
#[tokio::test]
async fn value_for_errors_is_a_miss_for_a_release() {
    for release in Release::all().oldest_and_newest() {
        let server = Server::start_with(&[]);
        let old = Replica::start(Version::Release(release), &server.url(), &[]).await;
        let redis = checkout_handle(&server).await;
        let group = Group::new(redis.clone(), "values").ttl(Duration::from_millis(1)).stale_if_error(DAY);
        let failing = async |id: u64| Box::pin(group.run(id, async || Err(()))).await;
        for id in [1, 2] {
            group.put(id, &value("kept", &[])).await.unwrap();
            until(None, async || group.get(id).await.unwrap()).await;
            assert_eq!(failing(id).await, Ok(value("kept", &[])));
        }
        redis.drain(PATIENCE).await;

        assert_eq!(old.run(&Key::Number(1), &value("current", &[])).await.content.text, "current");
        old.execute(Command::Invalidate(Key::Number(2))).await;
        assert_eq!(failing(2).await, Err(()));
    }
}
