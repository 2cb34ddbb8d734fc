//! What a fleet leaves in Redis while it is at work: a running flight with a follower and the head of a stream, and a key that is
//! uncacheable for one audience.

use crate::{
    audiences,
    commands::{Command, Download, Served},
    fleet::MixedFleet,
    observe::until,
    process::Replica,
    samples::{get, page},
    streams::stream,
};

const STREAM: &str = "/unfinished";
const REFUSED: &str = "/reports/8";

impl MixedFleet<'_> {
    /// Leaves `a` with work that never ends.
    pub async fn leave_work_unfinished(&self) {
        let Self { a, b, .. } = self;
        self.refuse_twice(REFUSED).await;

        let before = a.executions().await;
        a.execute(Command::AllowParts(1)).await;
        let _leader = a.ask::<Served<Download>>(Command::Stream(stream(STREAM)));
        self.until_leading(before + 1).await;
        until(true, async || self.of_the_flight("p").await.is_some()).await;
        let _follower = b.ask::<Served<Download>>(Command::Stream(stream(STREAM)));
        until(true, async || self.has_follower().await).await;
    }
}

/// Fails if a write cannot end the flight of a replica that is gone, or if the refusals of one audience keep another from caching.
///
/// The lease and the uncacheable period end a day after their recording, so nothing here may depend on whether they still run.
pub async fn assert_open(replica: &Replica) {
    let streamed = get(STREAM, &[]);
    replica.execute(Command::InvalidateUri(streamed.uri.clone())).await;

    for request in [streamed, audiences::of_staff(REFUSED)] {
        for (text, outcome) in [("new", "led"), ("not cached", "hit")] {
            let served = replica.request(&request, &page(&[], text)).await;
            assert_eq!((&*served.outcome, &*served.content.body), (outcome, "new"), "{request:?}");
        }
    }
}
