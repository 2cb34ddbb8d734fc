//! The calls and settings of a group that 14b3a443 has added. In most scenarios only `a` uses them, so `b` can be any release.

use crate::{
    commands::{Call, Command, Ended, Key, Method, Served, Value},
    fleet::MixedFleet,
    observe::until,
    process::Replica,
    samples::value,
};

/// Returns a call whose work returns this text, or fails without one.
pub fn call(method: Method, key: Key, text: Option<&str>) -> Command {
    Command::Call(Call { method, key, result: text.map(|text| value(text, &[])) })
}

pub fn returned(text: &str) -> Ended {
    Ended::Returned(value(text, &[]))
}

/// Returns the text of a number on any release. If the work runs, it returns `text`.
pub async fn read(replica: &Replica, number: u64, text: &str) -> String {
    replica.run(&Key::Number(number), &value(text, &[])).await.content.text
}

/// Stores the result of borrowed work, and a value that only replaces errors.
pub async fn write(replica: &Replica) {
    replica.ask::<Ended>(call(Method::RunBorrowed, Key::Number(900), Some("borrowed"))).await;
    keep_for_errors(replica, 901).await;
}

/// Fails if the result of borrowed work is lost, or if an expired value no longer replaces an error, or replaces a current value.
pub async fn assert_open(replica: &Replica) {
    for method in [Method::Run, Method::RunBorrowed] {
        assert_eq!(replica.ask::<Ended>(call(method, Key::Number(900), None)).await, returned("borrowed"));
        assert_eq!(replica.ask::<Ended>(call(method, Key::ForErrors(901), None)).await, returned("kept"));
    }
    until(returned("new"), async || replica.ask(call(Method::Run, Key::ForErrors(901), Some("new"))).await).await;
}

/// Stores the text `kept`, and waits until it only replaces errors.
async fn keep_for_errors(replica: &Replica, number: u64) {
    replica.execute(Command::Put { key: Key::ForErrors(number), value: value("kept", &[]) }).await;

    let before = replica.executions().await;
    until(true, async || {
        assert_eq!(replica.ask::<Ended>(call(Method::Run, Key::ForErrors(number), None)).await, returned("kept"));
        replica.executions().await > before
    })
    .await;
    replica.execute(Command::Drain).await;
}

impl MixedFleet<'_> {
    /// Fails if `b` runs its own work beside borrowed work, or the reverse, or keeps waiting for a leader that has left.
    pub async fn borrowed_work_shares_its_flight(&self) {
        let Self { a, b, .. } = self;
        let borrowed = |number| a.ask::<Ended>(call(Method::RunBorrowed, Key::Number(number), Some("of a")));
        let plain =
            |number| b.ask::<Served<Value>>(Command::Run { key: Key::Number(number), value: value("of b", &[]) });

        b.execute(Command::Hold(true)).await;
        let leader = plain(0);
        self.until_led_by(b, 1).await;
        let follower = borrowed(0);
        until(true, async || self.has_follower().await).await;
        b.execute(Command::Hold(false)).await;
        assert_eq!(follower.await, Ended::Returned(leader.await.content));
        b.execute(Command::Drain).await;

        let ends = [(1, Command::Hold(false), returned("of a"), "of a"), (2, Command::GiveUp, Ended::Left, "of b")];
        for (number, end, of_leader, of_follower) in ends {
            a.execute(Command::Hold(true)).await;
            let leader = borrowed(number);
            self.until_leading(number).await;
            let follower = plain(number);
            until(true, async || self.has_follower().await).await;

            a.execute(end).await;
            assert_eq!((leader.await, &*follower.await.content.text), (of_leader, of_follower));
            a.execute(Command::Drain).await;
        }
    }

    /// Fails if `b` serves a value that `a` only keeps for errors, or if its invalidation spares such a value.
    pub async fn value_for_errors_is_a_miss_for_the_other(&self) {
        let Self { a, b, .. } = self;
        keep_for_errors(a, 1).await;
        assert_eq!(read(b, 1, "current").await, "current");

        keep_for_errors(a, 2).await;
        b.execute(Command::Invalidate(Key::Number(2))).await;
        assert_eq!(a.ask::<Ended>(call(Method::Run, Key::ForErrors(2), None)).await, Ended::Failed);
    }

    /// Fails if a follower on `b` waits for its own work, instead of receiving the expired value, when the work of `a` fails.
    pub async fn failure_leaves_the_expired_value_to_the_other(&self) {
        let Self { a, b, .. } = self;
        keep_for_errors(a, 1).await;
        let before = a.executions().await;

        for replica in [a, b] {
            replica.execute(Command::Hold(true)).await;
        }
        let leader = a.ask::<Ended>(call(Method::Run, Key::ForErrors(1), None));
        self.until_leading(before + 1).await;
        let follower = b.ask::<Ended>(call(Method::Run, Key::ForErrors(1), Some("of b")));
        until(true, async || self.has_follower().await).await;
        a.execute(Command::Hold(false)).await;

        assert_eq!([leader.await, follower.await], [returned("kept"), returned("kept")]);
    }

    /// Fails if `b` returns a value, or stores the result of running work, after a `write` of `a` has committed.
    pub async fn group_write_reaches_the_other(&self) {
        let Self { a, b, .. } = self;
        let write = |number| a.ask::<Ended>(call(Method::Write, Key::Number(number), Some("committed")));

        assert_eq!([read(b, 1, "old").await, read(b, 1, "not cached").await], ["old", "old"]);
        assert_eq!(write(1).await, returned("committed"));
        assert_eq!(read(b, 1, "new").await, "new");

        b.execute(Command::Hold(true)).await;
        let running = b.ask::<Served<Value>>(Command::Run { key: Key::Number(2), value: value("old", &[]) });
        self.until_led_by(b, 3).await;
        write(2).await;
        b.execute(Command::Hold(false)).await;
        running.await;
        b.execute(Command::Drain).await;
        assert_eq!(read(b, 2, "new").await, "new");
    }

    /// Fails if `b` keeps what it has cached before or after a `write` of `a` has failed or was cancelled. The database may still commit.
    pub async fn late_commit_reaches_the_other(&self) {
        let Self { a, b, .. } = self;
        for number in [1, 2] {
            assert_eq!([read(b, number, "old").await, read(b, number, "not cached").await], ["old", "old"]);
        }

        assert_eq!(a.ask::<Ended>(call(Method::Write, Key::Number(1), None)).await, Ended::Failed);
        a.execute(Command::Hold(true)).await;
        let cancelled = a.ask::<Ended>(call(Method::Write, Key::Number(2), Some("committed")));
        until(2, async || a.executions().await).await;
        a.execute(Command::GiveUp).await;
        assert_eq!(cancelled.await, Ended::Left);

        for text in ["before the commit", "after the commit"] {
            for number in [1, 2] {
                until(text.to_owned(), async || read(b, number, text).await).await;
            }
        }
    }
}
