//! Seeded simulations of a small fleet on a paused clock, with a network that delays, loses and repeats messages.
//!
//! A failing seed is printed. `SIM_SEED=n cargo sim` runs only this seed. `SIM_SEEDS=n` sets the number of seeds
//! per plan. `SIM_SECONDS=n` runs each plan for this time, with new seeds.

#![allow(clippy::disallowed_methods, reason = "a simulation reads its paused clock")]

mod counts;
mod exchange;
mod fleet;
mod net;
mod peers;
mod shadow;
mod streams;

use std::{
    fmt::Debug,
    ops::AddAssign,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::{Duration, Instant},
};

use self::{exchange::Policy, fleet::Plan};

/// Returns the seeds of a plan, and whether they are too few to reach all events.
fn seeds(usual: u64) -> (Box<dyn Iterator<Item = u64>>, bool) {
    let number = |name| std::env::var(name).ok().map(|n| n.parse().unwrap_or_else(|_| panic!("{name} is a number")));
    if let Some(seed) = number("SIM_SEED") {
        (Box::new([seed].into_iter()), true)
    } else if let Some(seconds) = number("SIM_SECONDS") {
        let end = Instant::now() + Duration::from_secs(seconds);
        (Box::new((rand::random::<u32>().into()..).take_while(move |_| Instant::now() < end)), false)
    } else {
        (Box::new(0..number("SIM_SEEDS").unwrap_or(usual)), false)
    }
}

fn run_all<P: Debug, T: AddAssign + Debug + Default>(
    plan: &P,
    usual: u64,
    run: impl AsyncFn(&P, u64) -> T,
    assert_not_empty: impl Fn(&T, &P),
) {
    let (seeds, too_few) = seeds(usual);
    let mut total = T::default();
    for seed in seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        match catch_unwind(AssertUnwindSafe(|| runtime.block_on(run(plan, seed)))) {
            Ok(tally) => total += tally,
            Err(panic) => {
                eprintln!("seed {seed} of {plan:?}");
                resume_unwind(panic);
            }
        }
    }
    println!("{plan:?}: {total:?}");
    if !too_few {
        assert_not_empty(&total, plan);
    }
}

fn run_groups(plan: &Plan) {
    run_all(plan, 400, fleet::run, fleet::Tally::assert_not_empty);
}

#[test]
fn work_runs_once_at_a_time_without_faults() {
    run_groups(&Plan { faults: false, failures: false, ..Plan::default() });
    run_groups(&Plan { faults: false, failures: false, ttl_ms: 200, stale_ms: 100, ..Plan::default() });
}

#[test]
fn all_callers_return_after_failures_panics_and_cancellations() {
    run_groups(&Plan { faults: false, ..Plan::default() });
    run_groups(&Plan { faults: false, ttl_ms: 200, stale_ms: 100, ..Plan::default() });
}

#[test]
fn all_callers_get_valid_answers_on_faulty_network() {
    run_groups(&Plan::default());
    run_groups(&Plan { ttl_ms: 200, stale_ms: 100, ..Plan::default() });
}

#[test]
fn lost_notices_cost_only_latency() {
    run_groups(&Plan { faults: false, failures: false, deaf: true, ..Plan::default() });
    run_groups(&Plan { faults: false, failures: false, deaf: true, ttl_ms: 500, ..Plan::default() });
}

/// Fails within ten seeds of a plan after each of these changes:
///
/// - `Set-Cookie`, `private` or a 400 is shared.
/// - `authorization` or `cookie` no longer identifies a user.
/// - A response to credentials is shared although it does not allow that.
/// - `private="x-user"` does not remove the header.
/// - The headers in `Vary` are not compared.
/// - HEAD leads for GET.
/// - A `PUT` or the application does not invalidate the response.
/// - Records live three times as long as they should.
#[test]
fn clients_receive_only_responses_that_they_may_share() {
    for policy in [Policy::Route, Policy::Origin] {
        for (rfc, faults) in [(false, false), (true, false), (false, true)] {
            let plan = exchange::Plan { policy, rfc, faults };
            run_all(&plan, 150, exchange::run, exchange::Tally::assert_not_empty);
        }
    }
}

/// Fails if a client receives a clean end after anything but the whole body of one execution, if a deterministic body does not survive a
/// fault, or if a task remains.
#[test]
fn streamed_body_arrives_whole_or_with_an_error() {
    for fault in streams::FAULTS {
        run_all(&fault, 40, streams::run, streams::Tally::assert_not_empty);
    }
}

/// Fails if a hostile client or upstream affects another client, causes a panic, or leaves a task, a connection or a permit.
#[test]
fn clients_receive_their_pages_among_hostile_peers() {
    run_all(&"hostile peers", 20, async |_, seed| peers::run(seed).await, |tally, _| tally.assert_not_empty());
}

/// 100 000 requests each. Fails if a request or an execution is not counted, or counted twice.
#[test]
fn every_request_counts_once() {
    run_all(&"counts", 10, async |_, seed| counts::run(false, seed).await, |tally, _| tally.assert_not_empty());
}

#[test]
fn every_request_counts_once_on_faulty_network() {
    run_all(&"counts, faults", 10, async |_, seed| counts::run(true, seed).await, |tally, _| tally.assert_not_empty());
}

#[test]
fn shadow_mode_reports_no_mismatch_for_writes_that_race_with_reads() {
    for (own_uri, has_network) in [(false, false), (true, false), (true, true)] {
        let plan = shadow::Plan { own_uri, has_network, is_personal: false };
        run_all(&plan, 10, shadow::run, shadow::Tally::assert_enough_comparisons);
    }
}

#[test]
fn frequent_writes_hide_no_personal_response_from_shadow_mode() {
    let plan = shadow::Plan { own_uri: false, has_network: false, is_personal: true };
    run_all(&plan, 3, shadow::run, shadow::Tally::assert_enough_comparisons);
}
