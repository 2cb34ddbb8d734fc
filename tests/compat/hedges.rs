//! Hedges: a caller gives up on one version, and its retry starts a second execution on the other.

use crate::{
    commands::{Command, Ended, Key, Method, Page, Served, Value},
    fleet::MixedFleet,
    groups::{call, read, returned},
    observe::until,
    process::Replica,
    samples::{get, page, value},
};

/// A flight is old enough for a hedge after this many microseconds.
const OLD: u64 = 1_000_000;

/// The work that hangs.
#[derive(Clone, Copy)]
enum Hung {
    Handler,
    /// That of a group with `hedge`.
    Work,
}

impl Hung {
    /// Starts a call that leaves at `GiveUp`, and returns a future of its text, which is `None` if it has left.
    fn start(self, replica: &Replica, text: &str) -> impl Future<Output = Option<String>> + use<> {
        let reply = replica.ask::<serde_json::Value>(match self {
            Self::Handler => Command::ImpatientRequest { request: get("/hangs", &[]), page: page(&[], text) },
            Self::Work => call(Method::Run, Key::Hedged(1), Some(text)),
        });
        async move {
            let reply = reply.await;
            match self {
                Self::Handler => Some(serde_json::from_value::<Option<Served<Page>>>(reply).unwrap()?.content.body),
                Self::Work => match serde_json::from_value(reply).unwrap() {
                    Ended::Returned(value) => Some(value.text),
                    Ended::Left => None,
                    Ended::Failed => panic!("no work fails"),
                },
            }
        }
    }
}

impl MixedFleet<'_> {
    /// Fails if `b` does not learn that a client of `a` has given up, or if the hung leader ignores or replaces the hedge's result.
    pub async fn hedge_outruns_the_other(&self) {
        self.assert_race_is_won_by(&self.b, "of b", Hung::Handler).await;
    }

    /// Fails if the hedge of `b` takes the lease from `a`, or keeps its client waiting although `a` has finished.
    pub async fn leader_outruns_the_hedge_of_the_other(&self) {
        self.assert_race_is_won_by(&self.a, "of a", Hung::Handler).await;
    }

    /// Like [`Self::hedge_outruns_the_other`], for a group.
    pub async fn group_hedge_outruns_the_other(&self) {
        self.assert_race_is_won_by(&self.b, "of b", Hung::Work).await;
    }

    /// Like [`Self::leader_outruns_the_hedge_of_the_other`], for a group.
    pub async fn group_leader_outruns_the_hedge_of_the_other(&self) {
        self.assert_race_is_won_by(&self.a, "of a", Hung::Work).await;
    }

    /// Fails if a retry on `a` cannot escape the hung work of a group without `hedge`, as in the deploy that enables that setting.
    pub async fn group_hedge_outruns_a_plain_run(&self) {
        let Self { a, b, .. } = self;
        b.execute(Command::Hold(true)).await;
        let leader = b.ask::<Served<Value>>(Command::Run { key: Key::Number(1), value: value("of b", &[]) });
        self.until_led_by(b, 1).await;

        let first = Hung::Work.start(a, "of the first call");
        until(true, async || self.has_follower().await).await;
        self.give_up_on_a(first).await;
        assert_eq!(a.ask::<Ended>(call(Method::Run, Key::Hedged(1), Some("of a"))).await, returned("of a"));
        a.execute(Command::Drain).await;

        b.execute(Command::Hold(false)).await;
        leader.await;
        b.execute(Command::Drain).await;
        assert_eq!([read(a, 1, "not cached").await, read(b, 1, "not cached").await], ["of a"; 2]);
    }

    async fn assert_race_is_won_by(&self, winner: &Replica, text: &str, hung: Hung) {
        let Self { a, b, .. } = self;
        for replica in [a, b] {
            replica.execute(Command::Hold(true)).await;
        }

        let first = hung.start(a, "of a");
        self.until_leading(1).await;
        let owner = self.of_the_flight("o").await;
        let fence = self.give_up_on_a(first).await;

        let retry = hung.start(b, "of b");
        until(1, async || b.executions().await).await;
        let hedge = self.text_of_the_flight("q").await;
        assert!(hedge.starts_with(&format!("{fence}:")), "released replicas cannot read {hedge:?}");
        assert_eq!(self.of_the_flight("o").await, owner, "the leader keeps its lease");

        let later = hung.start(a, "of a second hedge");
        winner.execute(Command::Hold(false)).await;
        assert_eq!([retry.await.as_deref(), later.await.as_deref()], [Some(text); 2]);

        for replica in [a, b] {
            replica.execute(Command::Hold(false)).await;
            replica.execute(Command::Drain).await;
        }
        for replica in [a, b] {
            assert_eq!(hung.start(replica, "not cached").await.as_deref(), Some(text));
            assert_eq!(replica.executions().await, 1);
        }
    }

    /// Makes `caller` leave the flight once that is old enough for a hedge, and waits until Redis knows. Returns the flight's fence.
    async fn give_up_on_a(&self, caller: impl Future<Output = Option<String>>) -> String {
        let fence = self.text_of_the_flight("f").await;
        until(true, async || self.now().await > fence.parse::<u64>().unwrap() + OLD).await;

        self.a.execute(Command::GiveUp).await;
        assert_eq!(caller.await, None);
        until(fence.clone(), async || self.text_of_the_flight("q").await).await;
        fence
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
