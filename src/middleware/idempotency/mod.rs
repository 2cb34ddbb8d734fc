//! [`IdempotencyLayer`]: a retried `POST` takes effect once, on any replica.
//!
//! The [guide](crate::docs::locks#idempotency-keys) shows how to add the layer to a service, and says what Redis cannot promise.
//!
//! # What clients receive
//!
//! Send a unique value, such as a UUID, in the `Idempotency-Key` header of each write, and the same value with each retry. Once the
//! first request has been processed, a retry receives its response with `Idempotent-Replayed: true`, for as long as the service
//! [remembers the key](IdempotencyLayer::retention).
//!
//! **Retry with the same key** after a network error, and after a 409 or 5xx without `Idempotent-Replayed`. Do not switch to a new key
//! while the outcome is unknown. Bodies are compared byte for byte, so a retry must not serialize its JSON differently.
//!
//! The layer follows the IETF draft "The Idempotency-Key HTTP Header Field", with one difference: the draft answers a concurrent
//! duplicate with 409, whereas here it first [waits](IdempotencyLayer::wait_timeout) for the response. `wait_timeout(Duration::ZERO)`
//! follows the draft.
//!
//! The layer's own errors are `application/problem+json`, with a `type` such as `urn:tower-singleflight:idempotency:key-reused`. The
//! handler does not run for a request that receives one of them:
//!
//! | Problem type | Status | Cause | What the client should do |
//! |---|---|---|---|
//! | `missing-key` | 400 | A `POST` or `PATCH` has no key, and the service [requires one](IdempotencyLayer::require_key). | Send a key. |
//! | `malformed-key` | 400 | The key is empty, malformed or too long. | Send one header with 1 to 255 printable ASCII characters, quoted or bare. |
//! | `missing-scope` | 400 | The request identifies no user or tenant who could own the key. | Authenticate the request. |
//! | `incomplete-body` | 400 | The request body broke off, or stalled for 30 s. | Retry with the same key. |
//! | `in-progress` | 409 | The first request with this key is still running. | Retry with the same key after `Retry-After`. |
//! | `body-too-large` | 413 | The request body exceeds the [limit](IdempotencyLayer::max_request_body). | Send a smaller body. |
//! | `key-reused` | 422 | The key was used with another method, path, query or body. | Use a new key for a new request, and repeat the exact request in a retry. |
//! | `outcome-unknown` | 500 | An earlier attempt started but [left no response](#unknown-outcomes). | Retry later with the same key. Use a new key only after you have checked that the attempt had no effect. |
//! | `response-too-large` | 500 | An earlier attempt was processed, but its response was [too large to replay](IdempotencyLayer::max_response_body). | Read the member `original_status` and any `Location` header. Do not send the request again with a new key. |
//! | `store-unavailable` | 503 | The backend is unavailable or full, or may evict the key. An earlier attempt may have been processed. | Retry with the same key after `Retry-After`. |
//!
//! Each error also has a JSON member `error` with `type`, `code` and `message`, without which stripe-node takes it for a success.
//!
//! # Unknown outcomes
//!
//! The outcome of a request is unknown if its replica is silent for [`lease_ttl`](IdempotencyLayer::lease_ttl), if the handler panics,
//! returns an `Err`, or sends a 5xx or 408 that is not [exempt](IdempotencyLayer::exempt), or if the response body breaks off or stalls for
//! 30 s. So is that of a success beside an [undeclared extension](#middleware-outside).
//!
//! The write may have committed, so the layer does not run the handler again. It logs the key, and adds the [`IdempotencyKey`] to the
//! extensions of the `outcome-unknown` response. Look the key up in your database, and then use the layer's
//! [handle](IdempotencyLayer::handle) on any replica:
//!
//! - If the write committed, call [`resolve`](IdempotencyHandle::resolve) with the response that retries should receive. This cannot be
//!   undone.
//! - If the write had no effect, call [`release`](IdempotencyHandle::release), so that the next retry runs the handler. First make sure
//!   that the attempt has ended, because a replica that is cut off from Redis may still commit.
//!
//! If your handler's transaction already detects duplicate keys, set [`rerun_unknown`](IdempotencyLayer::rerun_unknown) instead of
//! resolving outcomes by hand.
//!
//! # Middleware outside
//!
//! With the transaction [inside this layer](crate::docs::layers#order-of-layers), a response is stored before the client receives it. A
//! payment then completes and is replayed even if its client leaves.
//!
//! Outer middleware that commits hands its transaction to the handler in a request extension, and this layer cannot see that commit.
//! **So if a request has an undeclared extension, its 2xx or 3xx is delivered but not stored**, and retries receive `outcome-unknown`.
//! The log names each such type at its first request. If it holds no transaction, declare it with
//! [`ignore_extensions`](IdempotencyLayer::ignore_extensions). Otherwise move its middleware inside this layer.
//!
//! The extension that holds the scope needs no declaration if your application has no other, not even a declared one. The layer finds
//! out by calling your closure without it. Declare it if the closure then returns the same scope from a header, or with
//! `panic = "abort"`. The layer does not notice a transaction in that extension, in a `task_local!`, or beside a scope from
//! `ConnectInfo` or a client certificate.
//!
//! # Services in other languages
//!
//! Run the repository's `reverse-proxy` example in front of the service. `--idempotency-scope` names the header that identifies
//! the user, which your authenticating gateway must set:
//!
//! ```sh
//! cargo run --release --features idempotency --example reverse-proxy -- \
//!     --upstream http://127.0.0.1:8080 --redis redis://127.0.0.1/ --idempotency-scope X-Account
//! ```
//!
//! Writes without a key pass through unprotected. Without `--redis`, keys live only in the proxy's memory. Over HTTP/1,
//! each write with a key opens a new upstream connection. If the upstream refuses the connection or the HTTP/2 stream, the
//! write has not run, so the proxy forwards the next retry. It does the same after a status in
//! `--idempotency-exempt`. After any other 5xx or 408, or if the upstream times out or closes the connection, the outcome is unknown,
//! and you resolve it with these commands:
//!
//! ```sh
//! reverse-proxy --redis redis://127.0.0.1/ state   ACCOUNT KEY
//! reverse-proxy --redis redis://127.0.0.1/ release ACCOUNT KEY                  # it had no effect
//! reverse-proxy --redis redis://127.0.0.1/ resolve ACCOUNT KEY 201 '{"id": 7}'  # it had its effect
//! ```
//!
//! Put `--` before a scope or key that starts with `-`.

mod handle;
mod layer;
#[expect(clippy::disallowed_methods, reason = "an owner is random, and renewals follow the clock")]
mod lease;
mod problem;
mod record;
mod request;
#[expect(clippy::disallowed_methods, reason = "measures how long a duplicate waits")]
mod service;
mod transaction;
mod unread;

pub use self::{
    handle::{IdempotencyHandle, KeyState},
    layer::IdempotencyLayer,
    request::IdempotencyKey,
    service::{Idempotency, IdempotentBody},
};
