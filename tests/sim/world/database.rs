//! A database with a pool of connections and a queue.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::{
    clock::Ms,
    feature::Feature::*,
    history::{Change, History},
    page::{ARTICLES, FILES, LISTS, Page},
    scenario::Scenario,
    traffic::{Action, Commit, Visit},
};

#[derive(Default)]
pub struct Database {
    queue: VecDeque<Query>,
    /// The queries that have a connection, with the time at which they end. They run on even if their caller has left.
    running: Vec<(Ms, Query)>,
}

struct Query {
    execution: usize,
    visit: Visit,
    reply: oneshot::Sender<Result<(), QueryFailed>>,
}

pub struct QueryFailed;

impl Database {
    pub fn send(&mut self, execution: usize, visit: Visit) -> oneshot::Receiver<Result<(), QueryFailed>> {
        let (reply, receiver) = oneshot::channel();
        self.queue.push_back(Query { execution, visit, reply });
        receiver
    }

    /// Drops the query of an execution, unless it has begun. Returns whether it was queued.
    pub fn cancel(&mut self, execution: usize) -> bool {
        let place = self.queue.iter().position(|query| query.execution == execution);
        place.and_then(|place| self.queue.remove(place)).is_some()
    }

    pub fn is_busy(&self) -> bool {
        !self.running.is_empty() || !self.queue.is_empty()
    }

    pub fn step(&mut self, now: Ms, scenario: &Scenario, history: &mut History) {
        for (_, query) in self.running.extract_if(.., |(end, _)| *end <= now) {
            history.executions[query.execution].left_database = Some(now);
            let has_failed = scenario.during(DatabaseErrors, now).is_some();
            if !has_failed {
                query.commit(now, scenario, history);
            }
            let _ = query.reply.send(if has_failed { Err(QueryFailed) } else { Ok(()) });
        }

        while self.running.len() < scenario.pool
            && let Some(query) = self.queue.pop_front()
        {
            history.executions[query.execution].read_at = Some(now);
            let slowdown = scenario.during(Slowdown, now).map_or(1.0, |episode| episode.factor);
            let time = scenario.query as f64 * query.visit.cost * slowdown;
            self.running.push((now + time as Ms, query));
        }
    }
}

impl Query {
    fn commit(&self, now: Ms, scenario: &Scenario, history: &mut History) {
        let Action::Write(commit) = self.visit.action else { return };
        let delay = if let Commit::Later(delay) = commit { delay } else { 0 };
        let pages = match self.visit.page {
            Page::Article(n) | Page::Favorite(n) => vec![Page::Article(n), Page::List(n % LISTS)],
            Page::Import => {
                let articles = (0..ARTICLES).map(Page::Article);
                articles.chain((0..LISTS).map(Page::List)).chain((0..FILES).map(Page::File)).collect()
            }
            page => vec![page],
        };

        let visible = now + delay + scenario.lag;
        let change = |page| Change { page, execution: self.execution, committed: now, visible };
        history.changes.extend(pages.into_iter().map(change));
    }
}
