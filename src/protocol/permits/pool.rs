//! The permits of one limit in the store. `permits.lua` does the same in Redis.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use super::{
    super::time::{Instant, Store},
    messages::{Claim, DAY, FURTHER, Grant, OUT_OF_ORDER, Reply, Report},
};

/// The last report of each replica, with the grants since.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pool<M> {
    members: BTreeMap<M, Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    seq: u64,
    at: Instant<Store>,
    granted: u64,
    held: u64,
    ranks: VecDeque<u64>,
}

impl Member {
    fn queued(&self) -> u64 {
        self.ranks.len() as u64 + self.ranks.back().map_or(0, |last| last.saturating_sub(FURTHER + 1))
    }
}

/// What a reported rank says about the first waiter of a replica.
struct First {
    priority: u64,
    /// On the clock of the store, plus one day and another one for each priority before its own.
    arrival: u64,
    is_in_order: bool,
}

impl First {
    fn new(reported: Instant<Store>, rank: u64) -> Self {
        let days = rank.saturating_sub(DAY / 2);
        Self { priority: days / DAY, arrival: reported.as_micros() + rank, is_in_order: days % DAY > OUT_OF_ORDER }
    }
}

impl<M> Default for Pool<M> {
    fn default() -> Self {
        Self { members: BTreeMap::new() }
    }
}

impl<M: Copy + Ord> Pool<M> {
    /// Applies the report of a replica, and gives away all free permits. Returns the reply, and the messages for other replicas.
    ///
    /// `is_connected` returns whether a replica receives messages, if the store can tell. It decides only about grants, because
    /// Redis needs a command for each answer.
    pub fn report(
        &mut self,
        now: Instant<Store>,
        from: M,
        report: &Report,
        is_connected: impl Fn(M) -> Option<bool>,
    ) -> (Reply, Vec<(M, Grant)>) {
        self.expire(now, from, report);
        let is_new = !self.members.contains_key(&from);
        self.update(now, from, report);

        let mut told: Vec<M> = if is_new { self.members.keys().copied().collect() } else { Vec::new() };
        let first = |member: &Member| {
            let waits = now.since(member.at) < report.leases.short;
            member.ranks.front().filter(|_| waits).map(|rank| First::new(member.at, *rank))
        };
        let is_in_order = self.members.values().filter_map(first).all(|it| it.is_in_order);
        // Equal claims take turns, beginning after the replica that reports.
        let order = |id: M, member: &Member| {
            let First { priority, arrival, .. } = first(member)?;
            Some((priority, if is_in_order { arrival } else { member.held }, id <= from, id))
        };

        let others = self.members.iter().filter(|(id, member)| **id != from && first(member).is_some());
        let queued_elsewhere = others.map(|(_, member)| member.queued()).sum();
        let mut used: u64 = self.members.values().map(|member| member.held).sum();
        while used < report.limit {
            // A grant to a replica that has just died would stay unused until its lease ends.
            let reachable = self.members.iter_mut().filter(|(id, _)| is_connected(**id) != Some(false));
            let waiting = reachable.filter_map(|(id, member)| Some((order(*id, member)?, member)));
            let Some(((.., id), member)) = waiting.min_by_key(|(order, _)| *order) else { break };
            member.ranks.pop_front();
            member.granted += 1;
            member.held += 1;
            used += 1;
            told.push(id);
        }

        let others = self.members.iter().filter(|(id, _)| **id != from);
        let rival = others.filter_map(|(id, member)| order(*id, member)).min().map(|(priority, arrival, _, id)| {
            let present = now.as_micros() + (priority + 1) * DAY;
            let waited = is_in_order.then(|| Duration::from_micros(present.saturating_sub(arrival)));
            Claim { priority, held: self.members[&id].held, waited }
        });
        let replicas = self.members.len() as u64;
        let grant = |member: &Member| Grant { seq: member.seq, granted: member.granted, replicas };
        let messages = self.members.iter().filter(|(id, _)| **id != from && told.contains(id));
        let messages = messages.map(|(id, member)| (*id, grant(member))).collect();
        (Reply { grant: grant(&self.members[&from]), is_new, used, queued_elsewhere, rival }, messages)
    }

    /// Frees the permits of replicas that no longer report.
    fn expire(&mut self, now: Instant<Store>, from: M, report: &Report) {
        self.members.retain(|_, member| now.since(member.at) < report.leases.member);

        // After a pause of the store, all replicas look silent to the first report. So silence counts up to the one before it.
        let Some(heard) = self.members.get(&from).map(|member| member.at) else { return };
        for member in self.members.values_mut() {
            if heard.since(member.at) >= report.leases.short {
                // Its next report restores the total without the grants that it has not seen.
                *member = Member { granted: 0, held: 0, ranks: VecDeque::new(), ..*member };
            }
        }
    }

    fn update(&mut self, now: Instant<Store>, from: M, report: &Report) {
        let before = self.members.get(&from);
        if before.is_some_and(|member| member.seq > report.seq) {
            return;
        }

        // These grants are on their way to the first waiters of the report.
        let unseen = before.map_or(0, |member| member.granted.saturating_sub(report.seen));
        let ranks = report.ranks.iter().skip(usize::try_from(unseen).unwrap_or(usize::MAX));
        let ranks = ranks.copied().collect();
        let member =
            Member { seq: report.seq, at: now, granted: report.seen + unseen, held: report.held + unseen, ranks };
        self.members.insert(from, member);
    }
}
