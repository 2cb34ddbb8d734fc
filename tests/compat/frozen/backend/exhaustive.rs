//! Patterns without a wildcard, for the public types that users may match and construct. This file stops compiling when one of them
//! gains a variant or a field, or when a field changes its type.
//!
//! `cargo-semver-checks` sees neither the types of fields, nor the enums behind the aliases `Begun` and `Notice`.

#![allow(dead_code, reason = "the compiler is the test")]

use std::time::Duration;

use bytes::Bytes;
use tower_singleflight::{
    backend::{
        Begin, Begun, Completed, Fence, Found, Lifetimes, Notice, Owner, Purge, PurgeNumber, Reason, Record, Renewed,
        Tag, Tags, TraceId, Uncacheable, Watch,
    },
    group::{Shared, Source, StrictError, Uncoordinated},
};

fn begin(begin: Begin) -> (u128, Duration, u64, u64, bool) {
    let Begin { owner: Owner(owner), lease, followed: Fence(followed), refreshes: Fence(refreshes), expects_record } =
        begin;
    (owner, lease, followed, refreshes, expects_record)
}

fn begun(begun: Begun) {
    match begun {
        Begun::Hit(found) | Begun::Stale(found) => is::<Found>(found),
        Begun::Lead { fence, failures, is_uncacheable, previous, watch } => {
            is::<(Fence, u32, bool, Option<Found>, Watch)>((fence, failures, is_uncacheable, previous, watch));
        }
        Begun::Follow { fence, left, watch } => is::<(Fence, Duration, Watch)>((fence, left, watch)),
        Begun::Uncacheable(time) => is::<Duration>(time),
        Begun::Poisoned => {}
    }
}

fn notice(notice: Notice) {
    match notice {
        Notice::Landed(fence, found) => is::<(Fence, Option<Found>)>((fence, found)),
        Notice::Uncacheable(time) => is::<Duration>(time),
        Notice::Retry | Notice::Invalidated => {}
    }
}

fn reason(reason: Reason) {
    match reason {
        Reason::Retry | Reason::Abandon => {}
        Reason::Uncacheable(Uncacheable { ttl, waited, evicts }) => is::<(Duration, bool, bool)>((ttl, waited, evicts)),
    }
}

fn replies(renewed: Renewed, completed: Completed) {
    let (Renewed::Held | Renewed::Lost) = renewed;
    let (Completed::Stored | Completed::Superseded) = completed;
}

fn record(record: Record) -> (Lifetimes, Duration, Option<TraceId>, Tags, Bytes) {
    let Record { lifetimes, cost, trace, tags, payload } = record;
    (lifetimes, cost, trace, tags, payload)
}

fn found(found: Found) -> (Fence, Duration, Record) {
    let Found { fence, age, lifetimes, cost, trace, tags, payload } = found;
    (fence, age, Record { lifetimes, cost, trace, tags, payload })
}

fn lifetimes(Lifetimes { fresh, stale, keep }: Lifetimes) -> [Duration; 3] {
    [fresh, stale, keep]
}

fn tags(Tags { tags, last_purge: PurgeNumber(last_purge) }: Tags) -> (Vec<Tag>, u64) {
    (tags, last_purge)
}

fn purge(purge: Purge) {
    match purge {
        Purge::Tags(tags) => is::<Vec<Tag>>(tags),
        Purge::All => {}
    }
}

fn shared<T>(Shared { value, source }: Shared<T>) -> (T, Source) {
    (value, source)
}

fn strict_error<E>(error: StrictError<E>) {
    match error {
        StrictError::Work(error) => is::<E>(error),
        StrictError::NotStored(reason) | StrictError::Refused(reason) => is::<Uncoordinated>(reason),
    }
}

/// Compiles only for a value of the type `T`.
fn is<T>(_: T) {}
