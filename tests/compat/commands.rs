//! The commands that a test sends to a replica, and their replies.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The `near_cache_lag` of a replica with `--lag`.
pub const LAG: Duration = Duration::from_millis(500);

/// Names and values of headers.
pub type Lines = Vec<(String, String)>;

/// A command, with the type of its reply after the arrow. A reply is a `Result` with the text of an error.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Sends a request through a layer. If the handler runs, it returns `page`. -> `Served<Page>`
    Request { request: Request, page: Page },
    /// Invalidates a URI of [`Layer::Plain`]. -> `()`
    InvalidateUri(String),
    /// Calls the group. If the work runs, it returns `value`. -> `Served<Value>`
    Run { key: Key, value: Value },
    /// Like `Run`, with `run_strict`. -> `Value`
    RunStrict { key: Key, value: Value },
    /// -> `()`
    Put { key: Key, value: Value },
    /// -> `()`
    Invalidate(Key),
    /// -> `()`
    PurgeTag(String),
    /// -> `()`
    PurgeAll,
    /// Waits for the lock, and holds it until `Unlock`. -> `Held`
    Lock { token: String },
    /// -> `Option<Held>`, which is `None` if the lock is taken
    TryLock { token: String },
    /// Releases the lock of this token, whichever replica took it. -> `()`
    Unlock { token: String },
    /// -> `Option<Held>`
    Holder,
    /// Tries to take another lock, which has a prefix, and holds it. -> `bool`
    TryPrefixedLock,
    /// Makes all work wait, or lets it end. -> `()`
    Hold(bool),
    /// The number of executions that have started. -> `u64`
    Executions,
    /// Waits until Redis has all results. -> `()`
    Drain,
    /// All metrics, in the format of Prometheus. -> `String`
    Metrics,
    /// Sends a `GET` through [`Layer::Plain`], whose handler produces its body in parts. -> `Served<Download>`
    Stream(Stream),
    /// Lets each handler of a `Stream` produce this many parts. -> `()`
    AllowParts(usize),
    /// The number of bytes that the client of the last `Stream` has read. -> `usize`
    Received,
    /// Resolves an idempotency key with a response that has this body, or releases it. -> `String`, its previous `KeyState`
    Resolve { scope: String, key: String, body: Option<String> },
    /// Reads a settings file in JSON. -> `Option<String>`, the error
    Parse(Settings, String),
    /// Applies the rules of [`Layer::Rules`] for a write. -> `()`
    ApplyRules { method: String, path: String },
    /// Invalidates a path of [`Layer::Rules`]. -> `()`
    InvalidatePath(String),
    /// -> `()`
    Expire(Key),
    /// -> `()`
    ExpireTag(String),
    /// Like `Run`, with `settle`. After a `RecentWrite`, the work appends " in a window" to its text. -> `Served<Value>`
    RunSettling { key: Key, value: Value },
    /// Like `Invalidate`, with `settle`. -> `()`
    InvalidateSettling(Key),
    /// The write routes that the live page names beside a mismatch of [`Layer::Journal`]. -> `Option<Vec<String>>`
    WritesBeforeMismatch,
    /// Like `Request`, from a client that leaves at `GiveUp`. -> `Option<Served<Page>>`, which is `None` if it has left
    ImpatientRequest { request: Request, page: Page },
    /// -> `()`
    GiveUp,
    /// -> `()`
    PurgeTags(Vec<String>),
    /// Calls the group, as a caller that leaves at `GiveUp`. -> `Ended`
    Call(Call),
    /// Commits a write to these keys of the group. -> `()`
    WriteMany(Vec<Key>),
}

/// The layers of a replica. Each derives its keys, or stores its responses, in another way.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Layer {
    /// Caches for a day.
    Plain,
    /// Has no rules, so a write invalidates all its responses. The writes of the other layers invalidate their own URI.
    DefaultReach,
    /// Has no TTL, so only waiting requests share a response.
    Uncached,
    /// Has a header, a sorted query, a constant and the user in its key.
    Keyed,
    /// Ignores the host, a path parameter, a forwarding header and most of the query.
    Ignoring,
    /// Has the host as it was sent in its key, and is nested below `/nested`.
    Nested,
    /// A layer on the router, with a clone that has another TTL on `/ttl`, and a clone with `x-theme` in its key on `/keyed`.
    Stacked,
    /// Follows `Cache-Control`, and caches ranges.
    HttpCaching,
    /// Has the whole request body in its key.
    Digest,
    /// Has `/q` of a JSON request body in its key.
    Json,
    /// Has the first word of the request body in its key.
    FirstWord,
    Graphql,
    /// Has the metadata `x-theme` in its key.
    Grpc,
    /// An `IdempotencyLayer` with the scope `x-account`, also nested below `/nested`. It stores neither a 400 nor more than 20 000 bytes.
    Idempotent,
    /// `Plain` in shadow mode. It ignores the cookie `_ga`.
    Shadow,
    /// Shares event streams.
    SharingStreams,
    /// Has two permits, of the limit with this name or of its own.
    Limited(Option<String>),
    /// Has the settings in this JSON.
    FromFile(String),
    GrpcFromFile(String),
    /// `Grpc`, with the settings in this JSON too.
    GrpcWith(String),
    /// `Plain` with `everything()` and rules between routes, also nested below `/nested`.
    Rules,
    /// Has the rule `/shop.Prices/Set*=/shop.Prices/Get*,/shop.Cart/Total`.
    GrpcRules,
    /// Has a stale window and the rule `/items/{id}=/lists/{id}`. Its writes expire responses.
    Expiring,
    /// Has `settle` and the same rule. After a `RecentWrite`, its handler appends " in a window" to the body.
    Settling,
    /// Is in shadow mode, and keeps its findings for the live page.
    Journal,
    /// On `/staff/{page}`: a layer, middleware that answers "please sign in" without `Authorization`, and a clone that ignores that header.
    Guarded,
    /// `Guarded` with `limit_bypassed`, and with the two permits of the limit `postgres`.
    GuardedAndLimited,
    /// Has `settle` and a stale window. Its writes expire responses, so a provisional response keeps that window.
    Provisional,
    /// Wraps a client.
    Outgoing,
    /// Wraps a client, and has a `message_key`.
    GrpcOutgoing,
    /// Ignores the first segment of `/{_version}/avatars/{id}`, and remembers for a day that a key is uncacheable.
    Audience(Audience),
    /// Caches for between half a day and a day.
    Jittered,
    /// Has the request's headers in its key. The other layers trust `Vary`.
    DefaultKey,
}

/// One of several programs whose layers have the same name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Audience {
    pub route: Route,
    pub credentials: Credentials,
}

/// How a router reaches its layer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Route {
    Path(String),
    /// `nest_service` with this prefix.
    Service(String),
    Fallback,
}

/// The `Identity` of a layer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Credentials {
    Default,
    /// Ignores `Authorization`.
    IgnoredHeader,
    /// The same, with `partition_by`.
    Partitioned,
    /// Takes `X-Badge` for a credential.
    NamedHeader,
    Rfc9111,
    IgnoredCookies(Vec<String>),
}

/// A call of the group. Its work or its write waits for `Hold`, and then returns `result`, or fails without one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Call {
    pub method: Method,
    pub key: Key,
    pub result: Option<Value>,
}

/// A method of the group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Method {
    Run,
    RunBorrowed,
    Write,
}

/// The end of a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ended {
    Returned(Value),
    Failed,
    Left,
}

/// The types in the module `settings`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settings {
    Backend,
    Group,
    Grpc,
    Layer,
    Idempotency,
}

/// A request for a response whose body is produced in parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stream {
    pub uri: String,
    pub headers: Lines,
    /// The length of each part.
    pub parts: Vec<usize>,
    /// The position of the part in whose place the body fails.
    pub breaks_before: Option<usize>,
    pub trailers: Lines,
}

/// What the client of a [`Stream`] has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    pub headers: Lines,
    /// The body had exactly the bytes of all parts.
    pub is_whole: bool,
    pub trailers: Lines,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub layer: Layer,
    pub method: String,
    pub uri: String,
    pub headers: Lines,
    pub body: String,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub status: u16,
    pub headers: Lines,
    pub body: String,
    pub trailers: Lines,
}

/// A key of the group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Key {
    Number(u64),
    Negative(i32),
    Text(String),
    Pair(String, u64),
    /// A number, in the group with `version(2)`.
    Version2(u64),
    /// A number, in the group with a stale window.
    Stale(u64),
    /// A number, in shadow mode.
    Shadow(u64),
    /// A number, in a shadow mode that observes half of all keys.
    Sampled(u64),
    /// A number, with two permits of the limit with this name or of the group's own.
    Limited(Option<String>, u64),
    /// A key with an `Option` and a `bool`.
    Optional(Option<(u64, bool)>),
    /// A number, in a group that caches for between half a day and a day.
    Jittered(u64),
    /// A number, in a group whose values expire after a millisecond, and then replace errors for a day.
    ForErrors(u64),
    /// A number, in the group of `RunSettling`.
    Settling(u64),
    /// A number, in a group that caches for decades.
    Lasting(u64),
}

/// A value of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    pub text: String,
    pub tags: Vec<String>,
}

/// A page or a value, with its `Outcome` as text, which is empty if it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served<T> {
    pub outcome: String,
    pub content: T,
}

/// The lock while it is held. Its metadata is the token of its holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub metadata: Option<String>,
    pub fence: u64,
}
