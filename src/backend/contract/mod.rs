//! The conformance tests that every [`Backend`](super::Backend) must pass, for authors of [custom
//! backends](crate::backend#custom-backends).
//!
//! [`backend_contract_tests!`](crate::backend_contract_tests) generates one `#[tokio::test]` for each function in this module. It
//! takes an async closure that returns two replicas on the same empty store, plus a guard value that is kept alive as long as
//! they are. Return `()` if you need no guard:
//!
//! ```
//! # #[cfg(test)]
//! mod contract {
//!     use tower_singleflight::backend::Memory;
//!
//!     tower_singleflight::backend_contract_tests!(async || {
//!         let memory = Memory::new();
//!         ([memory.replica(), memory], ())
//!     });
//! }
//! ```
//!
//! The tests for expiry wait in real time.
//!
//! The macro needs tokio's `macros` and `rt` features. The tests run concurrently, so each call of the closure must use
//! its own server or namespace.

mod failures;
mod flights;
mod locks;
mod records;
mod support;
mod variants;

pub use self::{
    failures::*,
    flights::*,
    locks::{Grants, LockName, LockReplica},
    records::*,
    variants::*,
};

/// Generates one test for each function in [`backend::contract`](crate::backend::contract).
///
/// The argument is an async closure that returns `([replica, replica], keep_alive)`.
#[macro_export]
#[cfg_attr(docsrs, doc(cfg(feature = "contract")))]
macro_rules! backend_contract_tests {
    ($make:expr) => {
        $crate::backend_contract_tests! { @tests $make;
            flight_returns_result_to_follower
            fresh_record_is_a_hit
            record_without_ttl_is_a_hit_for_followers_only
            stale_record_is_refreshed_by_one_caller
            fresh_record_is_refreshed_early_by_one_caller
            large_record_is_returned_completely
            retried_begin_leads_again
            retried_completion_is_stored_once
            completion_without_lease_is_superseded
            replaced_leader_is_superseded
            leader_after_deadline_stores_its_result
            lease_is_renewed_by_its_leader_only
            abort_of_another_owner_does_nothing
            failure_is_counted_and_notifies_followers
            abandoned_flight_is_not_counted
            uncacheable_key_releases_callers
            shared_result_makes_key_cacheable
            uncacheable_result_deletes_record
            result_without_lifetime_is_stored_for_waiting_replicas
            dead_leader_is_replaced_after_its_lease
            key_is_poisoned_for_followers_after_failures
            invalidation_notifies_replicas_and_ends_flight
            put_record_is_not_replaced_by_older_flight
            record_expires_after_its_lifetime
            record_returns_its_age_and_lifetimes
            fences_grow_after_every_operation
            key_accepts_any_bytes
            keys_with_equal_concatenation_are_separate
            variants_have_separate_records
            invalidated_primary_deletes_records_of_variants
            invalidated_primary_ends_flights_of_variants
            invalidated_variant_does_not_affect_others
            fences_of_variants_grow_after_every_operation
        }
    };
    (@tests $make:expr; $($name:ident)*) => {
        $(
            #[tokio::test]
            async fn $name() {
                let (replicas, _keep_alive) = ($make)().await;
                $crate::backend::contract::$name(replicas).await;
            }
        )*
    };
}
