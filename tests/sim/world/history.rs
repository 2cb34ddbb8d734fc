//! What the clients, the handler and the database saw in one run. The oracle knows nothing else.

use std::ops::Range;

use tower_singleflight::Outcome;

use crate::{
    clock::Ms,
    feature::Feature,
    page::{Content, Page},
};

#[derive(Debug, Default)]
pub struct History {
    pub requests: Vec<Request>,
    pub executions: Vec<Execution>,
    pub changes: Vec<Change>,
    pub faults: Vec<Fault>,
    /// The processes that have called `drain`, and when.
    pub drains: Vec<(usize, Ms)>,
    /// The processes that have exited or were killed, and when.
    pub exits: Vec<(usize, Ms)>,
    pub panics: Vec<String>,
    /// What remained long after the last client had left.
    pub leftovers: Vec<String>,
}

/// One attempt of a client. Requests, executions and processes are named by their index.
#[derive(Debug)]
pub struct Request {
    pub visit: usize,
    pub page: Page,
    pub is_write: bool,
    pub process: usize,
    pub start: Ms,
    pub head: Option<Head>,
    pub end: Option<(Ms, End)>,
}

#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub at: Ms,
    pub status: u16,
    /// The execution that has produced it, unless the layer has.
    pub execution: Option<usize>,
    /// For the timeline, and as proof that the seeds reach each path. No verdict depends on it.
    pub outcome: Option<Outcome>,
}

/// How a request has ended for its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It has all that it wanted of the response, whatever the status.
    Whole,
    /// The body has ended in an error.
    Cut,
    /// The service has returned an error instead of a response.
    Error,
    GaveUp,
    ReplicaGone,
    /// The bytes or trailers were not those of the execution in the head.
    Corrupt,
}

/// One call of the handler.
#[derive(Debug)]
pub struct Execution {
    pub request: usize,
    pub page: Page,
    pub is_write: bool,
    pub process: usize,
    pub start: Ms,
    pub has_hung: bool,
    /// Before or after its query, it has not found the tenant of its page in the task-local value.
    pub has_lost_tenant: bool,
    /// The time at which its query began to run. It sees the changes that are visible by then.
    pub read_at: Option<Ms>,
    /// The time at which its query ended, or was dropped from the queue.
    pub left_database: Option<Ms>,
    pub head_at: Option<Ms>,
    pub content: Option<Content>,
    pub stalled_at: Option<Ms>,
    pub end: Option<(Ms, Finish)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finish {
    /// It has produced its whole body.
    Whole,
    /// It has answered 500, or returned an error.
    Failed,
    BodyBroke,
    /// Its future or its body was dropped.
    Cancelled,
}

/// The effect of a committed write on one page.
#[derive(Debug)]
pub struct Change {
    pub page: Page,
    pub execution: usize,
    pub committed: Ms,
    /// The time from which reads see it.
    pub visible: Ms,
}

/// An episode as it has happened.
#[derive(Clone, Debug)]
pub struct Fault {
    pub feature: Feature,
    pub span: Range<Ms>,
    /// The process that it has hit, if it hits one.
    pub process: Option<usize>,
}

impl Request {
    /// Returns whether the client has what it came for. For a write, any answer counts, because the service fails some on purpose.
    pub fn is_served(&self) -> bool {
        match self.end {
            Some((_, End::Whole)) => self.is_write || self.has_status(200),
            Some((_, End::Error)) => self.is_write,
            _ => false,
        }
    }

    /// Returns the time in which the client waited for a head.
    pub fn waiting(&self) -> Range<Ms> {
        self.start..self.head.map_or(FOREVER, |head| head.at).min(self.ended_at())
    }

    pub fn wait(&self) -> Ms {
        self.waiting().end - self.start
    }

    /// Returns whether it was a hit that needed no round trip.
    pub fn is_near_hit(&self) -> bool {
        self.head.is_some_and(|head| matches!(head.outcome, Some(Outcome::Hit { .. })) && head.at == self.start)
    }

    pub fn has_status(&self, status: u16) -> bool {
        self.head.is_some_and(|head| head.status == status)
    }

    pub fn has_ended(&self, how: End) -> bool {
        self.end.is_some_and(|(_, end)| end == how)
    }

    /// Returns whether the client has given up or was refused.
    pub fn has_left(&self) -> bool {
        self.has_ended(End::GaveUp) || self.has_status(503)
    }

    pub fn ended_at(&self) -> Ms {
        self.end.map_or(FOREVER, |(at, _)| at)
    }
}

impl Execution {
    /// Returns the time until its head, or until it was cancelled.
    pub fn working(&self) -> Range<Ms> {
        self.start..self.head_at.unwrap_or(self.ended_at())
    }

    /// Returns the time at which it has failed, or its body has broken off or stalled.
    pub fn failed_at(&self) -> Option<Ms> {
        let failure = self.end.filter(|(_, finish)| matches!(finish, Finish::Failed | Finish::BodyBroke));
        self.stalled_at.or(failure.map(|(at, _)| at))
    }

    pub fn ended_at(&self) -> Ms {
        self.end.map_or(FOREVER, |(at, _)| at)
    }

    pub fn finish(&self) -> Option<Finish> {
        self.end.map(|(_, finish)| finish)
    }
}

/// Later than any run, and small enough to add to.
pub const FOREVER: Ms = 1 << 40;
