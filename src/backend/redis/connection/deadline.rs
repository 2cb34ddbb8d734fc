//! When the reply to a command is late, and when it is given up.
//!
//! Only delays of Redis and the network count. Those of this process do not, and neither does a transfer that makes progress.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use pin_project::pin_project;
use tokio::time::Instant;

use super::{
    health::Health,
    link::{Command, Link, Traffic},
};
use crate::backend::{
    PatientTimer,
    redis::local::{Awaited, RedisSettings, Standing},
};

/// The number of budgets for which a reply may wait behind other data: a large body, or a long pipeline.
const QUEUED: u32 = 3;

/// Replies of this size take time to transfer.
const LARGE_REPLY: u64 = 64 * 1024;

/// This many commands take time to execute.
const LONG_PIPELINE: u64 = 512;

/// The time limits of the commands on one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimits {
    /// The time after which a reply without any progress is late.
    late: Duration,
    timeout: Duration,
    budget: Duration,
    transfer_timeout: Duration,
}

impl TimeLimits {
    pub(crate) fn for_commands(settings: &RedisSettings) -> Self {
        let RedisSettings { budget, command_timeout, transfer_timeout, .. } = *settings;
        Self { late: budget, timeout: command_timeout, budget, transfer_timeout }
    }

    pub(crate) fn for_bodies(settings: &RedisSettings) -> Self {
        Self { timeout: settings.transfer_timeout, ..Self::for_commands(settings).for_large_reply() }
    }

    /// For commands that wait on the server by design.
    pub(crate) fn for_waits(settings: &RedisSettings) -> Self {
        Self { late: Duration::MAX, ..Self::for_bodies(settings) }
    }

    /// Other replicas may read the same body at this moment, and Redis sends one after the other.
    pub(crate) fn for_large_reply(self) -> Self {
        Self { late: self.budget.saturating_mul(QUEUED), ..self }
    }
}

/// Where a late reply is counted.
pub(crate) type Witnesses<'a> = (&'a Health, &'a Awaited);

/// The time that one command has taken, including the wait for its connection.
pub(crate) struct Deadline<'a> {
    limits: &'a TimeLimits,
    /// `None` if no caller waits for the command.
    witnesses: Option<Witnesses<'a>>,
    timer: PatientTimer,
    /// The time that will have been spent when the timer expires, and that moment. `None` before the first wait.
    next: Option<(Duration, Option<Instant>)>,
    /// The traffic of the connection when it was last looked at.
    seen: Traffic,
    standing: Standing,
}

impl<'a> Deadline<'a> {
    pub(crate) fn new(limits: &'a TimeLimits, witnesses: Option<Witnesses<'a>>) -> Self {
        Self {
            limits,
            witnesses,
            timer: PatientTimer::default(),
            next: None,
            seen: Traffic::default(),
            standing: Standing::Usual,
        }
    }

    pub(crate) fn is_late(&self) -> bool {
        self.standing == Standing::Late
    }

    /// Returns the output of `future`, or `None` after the timeout. With a `link`, it is the reply to a command on that.
    pub(crate) fn wait<'b, F: Future>(&'b mut self, link: Option<&'b Link>, future: F) -> Waiting<'a, 'b, F> {
        if let Some(link) = link {
            self.seen = link.traffic();
            // The wait for the connection must not use up the time of the reply.
            if self.is_late() {
                self.next = None;
            }
        }
        Waiting { command: link.map(Link::count_command), deadline: self, future }
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>, link: Option<&Link>) -> Poll<()> {
        let TimeLimits { late, timeout, budget, transfer_timeout } = *self.limits;
        let after = |spent: Duration, until: Duration| (until, Instant::now().checked_add(until - spent));
        // A command that waits on the server by design holds up no caller of a flight.
        if late > budget && late < Duration::MAX {
            self.set_standing(Standing::Excused);
        }

        loop {
            let (spent, due) = *self.next.get_or_insert_with(|| after(Duration::ZERO, late.min(timeout)));
            let Some(due) = due else { return Poll::Pending };
            ready!(self.timer.poll(cx, due));

            let traffic = link.map_or(self.seen, Link::traffic);
            let before = std::mem::replace(&mut self.seen, traffic);
            let bytes = traffic.bytes - before.bytes;
            let replies = traffic.ended - before.ended;
            let is_one_transfer = replies == 0 && bytes >= LARGE_REPLY / 4;
            let is_long = traffic.sent.saturating_sub(before.ended) >= LONG_PIPELINE;
            // A slow server also delivers a steady stream, so other replies excuse only a short delay.
            let is_queued = bytes > 0
                && (is_long || bytes >= LARGE_REPLY * replies.max(1))
                && spent < budget.saturating_mul(QUEUED);

            let timeout = if is_one_transfer { timeout.max(transfer_timeout) } else { timeout };
            if spent >= timeout {
                return Poll::Ready(());
            }

            self.set_standing(if is_one_transfer || is_queued { Standing::Excused } else { Standing::Late });
            let until =
                if self.is_late() && !is_one_transfer { timeout } else { spent.saturating_add(budget).min(timeout) };
            self.next = Some(after(spent, until));
        }
    }

    /// A reply that was late stays so.
    fn set_standing(&mut self, standing: Standing) {
        if self.is_late() || self.standing == standing {
            return;
        }
        let before = std::mem::replace(&mut self.standing, standing);
        let Some((health, awaited)) = self.witnesses else { return };
        awaited.change(before, standing);
        if standing == Standing::Late {
            health.count_late();
        }
    }
}

impl Drop for Deadline<'_> {
    fn drop(&mut self) {
        if let Some((_, awaited)) = self.witnesses {
            awaited.change(self.standing, Standing::Usual);
        }
    }
}

/// A future under a deadline.
///
/// Written by hand, because the future of an `async fn` would contain its argument twice.
#[pin_project]
pub(crate) struct Waiting<'a, 'b, F> {
    deadline: &'b mut Deadline<'a>,
    command: Option<Command<'b>>,
    #[pin]
    future: F,
}

impl<F: Future> Future for Waiting<'_, '_, F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(cx) {
            return Poll::Ready(Some(output));
        }
        this.deadline.poll_timeout(cx, this.command.as_ref().map(|command| command.0)).map(|()| None)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, duplex},
        time::sleep,
    };

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BUDGET: Duration = Duration::from_millis(250);
    const LIMITS: TimeLimits = TimeLimits {
        late: BUDGET,
        timeout: Duration::from_secs(1),
        budget: BUDGET,
        transfer_timeout: Duration::from_secs(5),
    };

    /// Returns whether a reply that takes `time` is late, or `None` if it times out. Every 100 ms, `bytes` arrive, and `replies` of the
    /// `queued` commands before it end.
    async fn is_late(time: Duration, bytes: usize, replies: usize, queued: usize) -> Option<bool> {
        let link = Link::new();
        let (client, mut server) = duplex(1 << 20);
        let mut client = link.observe(client);
        client.write_all(b"GET").await.unwrap();
        let mut earlier: Vec<_> = (0..queued).map(|_| link.count_command()).collect();

        let mut deadline = Deadline::new(&LIMITS, None);
        let traffic = async {
            let mut buffer = vec![0; bytes];
            for _ in 0..100 {
                sleep(100 * MS).await;
                server.write_all(&buffer).await.unwrap();
                client.read_exact(&mut buffer).await.unwrap();
                earlier.truncate(earlier.len().saturating_sub(replies));
            }
            pending::<()>().await;
        };
        let reply = tokio::select! {
            reply = deadline.wait(Some(&link), sleep(time)) => reply,
            () = traffic => unreachable!(),
        };
        reply.map(|()| deadline.is_late())
    }

    #[tokio::test(start_paused = true)]
    async fn progress_excuses_a_reply_within_limits() {
        for (case, time, bytes, replies, queued, expected) in [
            ("in time", 200, 0, 0, 0, Some(false)),
            ("silence", 300, 0, 0, 0, Some(true)),
            ("silence behind a long pipeline", 300, 0, 0, 5000, Some(true)),
            ("no reply", 1100, 0, 0, 0, None),
            ("a slow server with steady traffic", 400, 20_000, 20, 100, Some(true)),
            ("a long pipeline", 700, 20_000, 500, 5000, Some(false)),
            ("a pipeline that is too long", 900, 20_000, 500, 5000, Some(true)),
            ("behind large replies", 700, 200_000, 1, 10, Some(false)),
            ("one large reply", 4000, 100_000, 0, 0, Some(false)),
            ("an endless reply", 5100, 100_000, 0, 0, None),
        ] {
            assert_eq!(is_late(time * MS, bytes, replies, queued).await, expected, "{case}");
        }
    }
}
