//! Hedges: a client gives up on one version, and its retry starts a second execution on the other.

use crate::{
    commands::{Command, Page, Served},
    fleet::MixedFleet,
    observe::until,
    process::Replica,
    samples::{get, page},
};

/// A flight is old enough for a hedge after this many microseconds.
const OLD: u64 = 1_000_000;

impl MixedFleet<'_> {
    /// Fails if `b` does not learn that a client of `a` has given up, or if the hung leader ignores or replaces the hedge's result.
    pub async fn hedge_outruns_the_other(&self) {
        self.assert_race_is_won_by(&self.b, "of b").await;
    }

    /// Fails if the hedge of `b` takes the lease from `a`, or keeps its client waiting although `a` has finished.
    pub async fn leader_outruns_the_hedge_of_the_other(&self) {
        self.assert_race_is_won_by(&self.a, "of a").await;
    }

    async fn assert_race_is_won_by(&self, winner: &Replica, text: &str) {
        let Self { a, b, .. } = self;
        let request = || get("/hangs", &[]);
        let send = |text| Command::Request { request: request(), page: page(&[], text) };
        for replica in [a, b] {
            replica.execute(Command::Hold(true)).await;
        }

        let first =
            a.ask::<Option<Served<Page>>>(Command::ImpatientRequest { request: request(), page: page(&[], "of a") });
        self.until_leading(1).await;
        let fence = self.text_of_the_flight("f").await;
        let owner = self.of_the_flight("o").await;
        until(true, async || self.now().await > fence.parse::<u64>().unwrap() + OLD).await;
        a.execute(Command::GiveUp).await;
        assert_eq!(first.await, None);
        until(fence.clone(), async || self.text_of_the_flight("q").await).await;

        let retry = b.ask::<Served<Page>>(send("of b"));
        until(1, async || b.executions().await).await;
        let hedge = self.text_of_the_flight("q").await;
        assert!(hedge.starts_with(&format!("{fence}:")), "released replicas cannot read {hedge:?}");
        assert_eq!(self.of_the_flight("o").await, owner, "the leader keeps its lease");

        let later = a.ask::<Served<Page>>(send("of a second hedge"));
        winner.execute(Command::Hold(false)).await;
        assert_eq!([retry.await.content.body, later.await.content.body], [text; 2]);

        for replica in [a, b] {
            replica.execute(Command::Hold(false)).await;
            replica.execute(Command::Drain).await;
        }
        for replica in [a, b] {
            assert_eq!(replica.request(&request(), &page(&[], "not cached")).await.content.body, text);
            assert_eq!(replica.executions().await, 1);
        }
    }

    async fn text_of_the_flight(&self, field: &str) -> String {
        String::from_utf8_lossy(&self.of_the_flight(field).await.unwrap_or_default()).into_owned()
    }

    /// Returns the time of Redis in microseconds, from which fences are taken.
    async fn now(&self) -> u64 {
        let (seconds, micros): (u64, u64) = self.servers[0].run(&["TIME"]).await;
        seconds * 1_000_000 + micros
    }
}
