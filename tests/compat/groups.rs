//! The borrowed work, the writes and the values for errors of a group.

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

fn returned(text: &str) -> Ended {
    Ended::Returned(value(text, &[]))
}

/// Returns the text of a number. If the work runs, it returns `text`.
async fn read(replica: &Replica, number: u64, text: &str) -> String {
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
    /// Fails if `b` serves a value that `a` only keeps for errors, or if its invalidation spares such a value.
    pub async fn value_for_errors_is_a_miss_for_the_other(&self) {
        let Self { a, b, .. } = self;
        keep_for_errors(a, 1).await;
        assert_eq!(read(b, 1, "current").await, "current");

        keep_for_errors(a, 2).await;
        b.execute(Command::Invalidate(Key::Number(2))).await;
        assert_eq!(a.ask::<Ended>(call(Method::Run, Key::ForErrors(2), None)).await, Ended::Failed);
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
