//! Settings for invalidation by requests.

use std::{fmt, sync::Arc};

use http::{Uri, request::Parts};

use super::{rule::Rule, rules::Rules};
use crate::{middleware::strings::Strings, monitor::warn_of_setting};

/// Configures which cached responses a `POST`, `PUT`, `PATCH` or `DELETE` invalidates, on all replicas.
///
/// By default, a write invalidates [`everything`](Self::everything), unless a [`route`](Self::route) or [`PurgeTags`](crate::PurgeTags) name
/// fewer pages. With [`outgoing`](crate::SingleflightLayer::outgoing), [`http_caching`](crate::SingleflightLayer::http_caching) or a custom
/// backend, the default is [`own_uri`](Self::own_uri).
///
/// ```
/// # use tower_singleflight::{Invalidation, SingleflightLayer, backend::Memory};
/// let invalidation = Invalidation::new()
///     .route("PUT /items/{id}", ["/items", "/items/{id}"])
///     .route("/login", []); // changes no page
/// let layer = SingleflightLayer::new(Memory::new(), "items").invalidation(invalidation);
/// ```
///
/// In any case, a write invalidates its own URI, and on the same host the `Location` of a 201, the `Content-Location` of a 2xx,
/// and the `Destination` of `MOVE` and `COPY`. The [tags](crate::middleware::SingleflightLayer::tags) in a
/// `Cache-Group-Invalidation` header (RFC 9875) are purged too, for the same host and layer name.
///
/// The guide says [which writes count](crate::docs::invalidation#which-writes-count). A dry run of Laravel's Precognition
/// invalidates nothing. The write itself runs as it does without the layer, and ends when its client leaves.
///
/// A read that overlaps a write receives either the old or the new page, and may have to wait while the handler runs twice. If
/// writes arrive faster than the handler finishes, nothing is cached, and `Cache-Status` shows `lease lost`. After a write, the
/// layer revalidates only with a strong `ETag`.
///
/// # Redirects
///
/// A write invalidates the page in its `Location` only after a 201, because the client may have chosen the destination of a
/// redirect, as after a login. However, any `Location` purges a cached redirect, 404 or 410, both there and at the write's own
/// path. That prevents a redirect loop when an article is renamed and then renamed back. If your rename handler sends no
/// `Location`, give it a rule with the target `/articles/{any}`. Inertia's 409 with `X-Inertia-Redirect` or `X-Inertia-Location`
/// counts as a redirect.
///
/// # Writes of unknown outcome
///
/// The pages of [such a write](crate::docs::invalidation#writes-of-unknown-outcome), or the values of a `Group::write`, expire
/// immediately. For 64 s, a result whose work begins `a` after the failure and takes `e` is then fresh for `a − e`, and for at
/// least a second. It has no `stale_while_revalidate` window, except under [`expiring`](Self::expiring).
///
/// - A streamed response that breaks off has an unknown outcome too. So does a gRPC status about an oversized message, which a
///   gateway reports even if its upstream has committed and has sent too large a reply.
/// - Any client can cause an unknown outcome. A flood of them ends no running execution: later reads wait, and share the next one.
/// - Nothing waits for the expiry after a client has left, so a request within the next round trip to Redis can miss it.
/// - A custom backend has no stamps. The process removes the results, and again after 1, 2, 4 and up to 64 s, for its last 4096 failures.
///
/// # Open writes
///
/// A write [is open](crate::docs::invalidation#writes-that-commit-after-their-headers) if its body is unfinished 5 ms after its
/// head (100 ms with a declared length), or if it has an [extension](crate::docs::keys#extensions) that the layer does not know by
/// default, even a declared one. `ConnectInfo` and client certificates do not count, nor does any extension on an
/// [`outgoing`](crate::SingleflightLayer::outgoing) layer. A gRPC write that streams its replies is open from its first message.
///
/// It closes when its body and its response's extensions have both been dropped, so middleware that commits must hold one of them
/// until then. That costs a second invalidation, two more commands, and one for each second. The outcome becomes unknown if the server
/// never asks for the body, if the replica is silent for 5 s, or after [`max_work`](crate::Limits::max_work). It is also unknown if
/// middleware reads the whole body and then holds the head for over 1 ms, because the layer cannot see whether the client has left meanwhile.
///
/// Under `expiring` and with a custom backend, no write is open. It invalidates again when the server takes its body, and before that ends.
/// An `IdempotencyLayer` inside this layer finishes its handler without the client, and this layer invalidates again after it.
#[derive(Clone)]
#[must_use]
pub struct Invalidation {
    pub(crate) is_enabled: bool,
    /// Whether a write without a rule invalidates all responses. `None` leaves that to the other settings of the layer.
    pub(crate) everything: Option<bool>,
    pub(crate) collections: bool,
    pub(crate) expires: bool,
    pub(crate) rules: Arc<Rules>,
    also: Option<Arc<Also>>,
}

/// The closure of [`Invalidation::also`].
type Also = dyn Fn(&Parts) -> Vec<Uri> + Send + Sync;

impl Default for Invalidation {
    fn default() -> Self {
        Self {
            is_enabled: true,
            everything: None,
            collections: false,
            expires: false,
            rules: Arc::default(),
            also: None,
        }
    }
}

impl Invalidation {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Disables automatic invalidation on writes. [`Handle::invalidate`](crate::middleware::Handle::invalidate) still works.
    pub fn none() -> Self {
        Self { is_enabled: false, ..Self::default() }
    }

    /// Makes a write without a rule invalidate all responses of the layers with this name, on all hosts.
    /// Default: on, except where [`own_uri`](Self::own_uri) is the default.
    ///
    /// A write has a rule if a [`route`](Self::route) names it, or if it returns [`PurgeTags`](crate::PurgeTags). Other layers, groups and
    /// locks are not affected. Responses stay cached only between two such writes, so give frequent ones a rule.
    /// Every response gets a tag, so on Redis Cluster a hit needs a second round trip. Any client who can make such a write succeed, even
    /// a login, can empty the cache.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn everything(self) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables `everything`: use `Invalidation::new`");
        Self { everything: Some(true), ..self }
    }

    /// Makes a write without a rule invalidate only its own URI, as in an HTTP cache (RFC 9111 §4.4). This replaces
    /// [`everything`](Self::everything). Default: on only with `outgoing`, `http_caching` or a custom backend.
    ///
    /// **Lists, other queries and related pages then stay outdated until their TTL ends**, unless a rule or a tag names them. A write
    /// that ends without a response has no [`PurgeTags`](crate::PurgeTags), so it misses the pages of its tags.
    ///
    /// An HTTP/1 request with an absolute URI (`GET http://host/path`) is cached separately from `GET /path`, so a write to
    /// `/path` then invalidates that response only through a rule.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn own_uri(self) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables `own_uri`: use `Invalidation::new`");
        Self { everything: Some(false), ..self }
    }

    /// Adds a rule: a successful write to the route `write` invalidates the routes in `reads`, with any host, query, variant and
    /// user. A new rule also covers responses that are already cached. Default: no rules.
    ///
    /// Patterns have axum's syntax, and `write` may start with a method, as in `"PUT /users/{id}"`. A parameter in `reads` takes the
    /// value of the write's parameter with the same name, if both follow the same literal segment or both are the first segment.
    /// Otherwise it matches any value, because the `{id}` of `/tasks/{id}` is not that of `/users/{id}`. Paths are compared after
    /// percent-decoding. Inside `Router::nest`, a pattern matches with or without a prefix of up to 16 segments. All matching rules
    /// apply, including those on other clones of the layer.
    ///
    /// Where axum has matched a route, the rule cancels [`everything`](Self::everything) only if `write` is that whole route, with the
    /// prefix of `nest` and with any names for its parameters. After any other match both apply, and the log gives the full pattern.
    ///
    /// - There is no matched route without axum, in a fallback, around a whole router, or outside `nest_service`. Any matching rule then
    ///   cancels `everything`, so `/products/prices` needs its own rule beside `/products/{id}`.
    /// - A target covers its path with or without a trailing slash. The write's own URI is always invalidated, but you must list its route
    ///   to cover other queries.
    /// - Parameters are compared without their letter case, a plus sign, leading zeros and a UUID's hyphens. If a record has two
    ///   names, such as an id and a slug, give the target's parameter another name.
    /// - A rule does not always narrow an [unknown outcome](crate::docs::invalidation#writes-of-unknown-outcome).
    /// - A write with `X-HTTP-Method-Override`, `X-HTTP-Method`, `X-Method-Override` or `?_method=` has the rules of both methods, and
    ///   `everything` applies unless both have a rule. The layer cannot see `_method` in a form's body, so omit the method for such a route.
    /// - The log names a target that has matched no read, at the first write after 20 requests that were no hits, or after a minute.
    ///
    /// At the level `INFO`, the log also names the frequent writes that invalidate everything. It gives a remedy for a rule that
    /// can never apply, rules that are missing on the layer for writes, `PurgeTags` on a read, and a fallback whose stray `POST`
    /// requests empty the cache.
    ///
    /// # Panics
    ///
    /// If a pattern is malformed or has the syntax of another router, such as `/products*`, `/products/:id` or `/products/[id]`, or if the
    /// method is not one that writes. Parse a [`Rule`] to get an error instead. Also if called on [`none`](Self::none).
    pub fn route(self, write: &str, reads: impl Strings) -> Self {
        match Rule::of_routes(write, reads) {
            Ok(rule) => self.rule(rule),
            Err(error) => panic!("`Invalidation::route`: {error}"),
        }
    }

    /// Adds a parsed rule, like [`route`](Self::route). Default: no rules.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn rule(mut self, rule: Rule) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables rules: use `Invalidation::new`");
        Arc::make_mut(&mut self.rules).add(rule);
        self
    }

    /// Makes writes end the TTL of responses instead of removing them. Within
    /// [`stale_while_revalidate`](crate::SingleflightLayer::stale_while_revalidate), the old response is served while one replica
    /// refreshes it, so no client waits. **This gives up read-your-writes**: the writer can see the old page too. Default: off.
    ///
    /// A 202 still removes them, and so does a custom backend. For single pages or tags, use [`Handle::expiring`](crate::Handle::expiring).
    #[doc(alias = "soft purge")]
    pub fn expiring(self) -> Self {
        Self { expires: true, ..self }
    }

    /// Applies a settings file, which must not cause a panic.
    pub(crate) fn with_settings(mut self, everything: Option<bool>, mut rules: impl Iterator<Item = Rule>) -> Self {
        if self.is_enabled {
            self.everything = everything.or(self.everything);
            return rules.fold(self, Self::rule);
        }
        if everything == Some(true) || self.expires || rules.next().is_some() {
            warn_of_setting("`invalidation` has no effect, because the code sets `Invalidation::none`");
        }
        self
    }

    /// Returns whether the application has said what its writes change, other than by rules.
    pub(crate) fn is_customized(&self) -> bool {
        self.also.is_some() || self.collections || self.everything.is_some()
    }

    /// Also invalidates everything below a path that `DELETE`, `MOVE` or `COPY` removes or replaces, as for WebDAV collections.
    /// Default: off.
    ///
    /// This requires status 201, 202, 204 or 207, or a 200 with `Content-Length: 0`, and never applies to `/`. Responses get a
    /// [tag](crate::middleware::SingleflightLayer::tags) for each of their parent paths, so on Redis Cluster a hit needs a second round trip.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn collections(self) -> Self {
        assert!(self.is_enabled, "`Invalidation::none` disables `collections`: use `Invalidation::new`");
        Self { collections: true, ..self }
    }

    /// Invalidates additional URIs, written as clients request them. A URI without a host takes the host of the request. Default:
    /// none.
    ///
    /// Inside axum's `Router::nest`, the request's URI lacks the prefix, so read `OriginalUri` from its extensions. Strings that
    /// are not valid URIs are ignored. This is not a rule, so [`everything`](Self::everything) still applies.
    ///
    /// # Panics
    ///
    /// If called on [`none`](Self::none).
    pub fn also<I>(self, uris: impl Fn(&Parts) -> I + Send + Sync + 'static) -> Self
    where
        I: IntoIterator<Item: TryInto<Uri>>,
    {
        assert!(self.is_enabled, "`Invalidation::none` disables `also`: use `Invalidation::new`");
        let also = move |head: &Parts| uris(head).into_iter().filter_map(|uri| uri.try_into().ok()).collect();
        Self { also: Some(Arc::new(also)), ..self }
    }

    /// Returns the further URIs that a request invalidates.
    pub(crate) fn further_uris(&self, head: &Parts) -> Vec<Uri> {
        self.also.as_ref().map_or_else(Vec::new, |also| also(head))
    }
}

impl fmt::Debug for Invalidation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invalidation").field("is_enabled", &self.is_enabled).finish_non_exhaustive()
    }
}
