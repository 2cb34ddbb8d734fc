//! The rows of the table. Each runs on its backends, with both of its sizes.

use self::{Kind::*, Operation::*};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Memory,
    Redis,
}

#[derive(Clone, Copy)]
pub struct Sizes {
    pub values: [usize; 2],
    pub unit: &'static str,
    /// From this size on, few operations are counted.
    pub costly_from: usize,
}

/// A kind of request, with its response and the layer that it passes. Each says what its size is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The response's body.
    Page,
    /// A `HEAD` for that page.
    Head,
    /// 100 bytes of that page.
    Range,
    /// That page with its `If-None-Match`.
    Conditional,
    RequestHeaders,
    ResponseHeaders,
    /// Cookies that the layer ignores.
    Cookies,
    /// The credential by which the cache is partitioned.
    Partitioned,
    /// Query parameters, which the key sorts.
    Query,
    Tags,
    /// The headers that `Vary` names.
    Vary,
    Rules,
    /// The request's body, for this and the next three.
    DigestKey,
    ClosureKey,
    JsonKey,
    GraphQlQuery,
    GraphQlResponse,
    GrpcMessage,
    GrpcReply,
    GrpcRules,
    /// The response's body.
    Idempotent,
    /// The request's body.
    IdempotentUpload,
}

#[derive(Clone, Copy)]
pub enum Operation {
    Hit(Kind),
    /// Until the response is stored.
    Miss(Kind),
    Write(Kind),
    InvalidateUri,
    PurgeTags,
    /// The value of these is one string behind an `Arc`.
    RunHit,
    RunMiss,
    Get,
    Put,
    /// The size is that of the key, for this and the next.
    Invalidate,
    WriteOne,
    /// The value is a list of structs behind an `Arc`.
    RunMissOfRows,
    /// The string, with the codec `Postcard`.
    RunMissWithPostcard,
    RunManyHits,
    RunManyMisses,
    WriteMany,
    Lock,
}

const MEMORY: &[Backend] = &[Backend::Memory];
const BOTH: &[Backend] = &[Backend::Memory, Backend::Redis];

const fn bytes(small: usize, large: usize) -> Sizes {
    Sizes { values: [small, large], unit: "bytes", costly_from: 10_000 }
}

const fn items(small: usize, large: usize, unit: &'static str) -> Sizes {
    Sizes { values: [small, large], unit, costly_from: usize::MAX }
}

const fn keys(small: usize, large: usize) -> Sizes {
    Sizes { values: [small, large], unit: "keys", costly_from: 0 }
}

const BODY: Sizes = bytes(1000, 100_000);

/// Below the default of `BodyKey::max_body`.
const KEYED_BODY: Sizes = bytes(1000, 60_000);

const RULES: Sizes = items(10, 200, "rules");

pub const ROWS: &[(&str, &[Backend], Sizes, Operation)] = &[
    ("page hit", BOTH, BODY, Hit(Page)),
    ("page miss", BOTH, BODY, Miss(Page)),
    ("page write", BOTH, BODY, Write(Page)),
    ("HEAD hit", MEMORY, BODY, Hit(Head)),
    ("range hit", MEMORY, BODY, Hit(Range)),
    ("304 hit", MEMORY, BODY, Hit(Conditional)),
    ("request headers hit", MEMORY, items(4, 60, "headers"), Hit(RequestHeaders)),
    ("request headers miss", MEMORY, items(4, 60, "headers"), Miss(RequestHeaders)),
    ("response headers hit", BOTH, items(4, 60, "headers"), Hit(ResponseHeaders)),
    ("response headers miss", MEMORY, items(4, 60, "headers"), Miss(ResponseHeaders)),
    ("cookies hit", MEMORY, items(2, 40, "cookies"), Hit(Cookies)),
    ("partition hit", MEMORY, bytes(40, 2000), Hit(Partitioned)),
    ("sorted query hit", MEMORY, items(3, 100, "parameters"), Hit(Query)),
    ("tags hit", BOTH, items(3, 100, "tags"), Hit(Tags)),
    ("tags miss", BOTH, items(3, 100, "tags"), Miss(Tags)),
    ("Vary hit", MEMORY, items(1, 8, "headers"), Hit(Vary)),
    ("rules hit", MEMORY, RULES, Hit(Rules)),
    ("rules miss", MEMORY, RULES, Miss(Rules)),
    ("rules write", MEMORY, RULES, Write(Rules)),
    ("BodyKey::digest hit", MEMORY, KEYED_BODY, Hit(DigestKey)),
    ("BodyKey::by hit", MEMORY, KEYED_BODY, Hit(ClosureKey)),
    ("BodyKey::json hit", MEMORY, KEYED_BODY, Hit(JsonKey)),
    ("GraphQL hit", MEMORY, KEYED_BODY, Hit(GraphQlQuery)),
    ("GraphQL miss", MEMORY, BODY, Miss(GraphQlResponse)),
    ("gRPC hit by message", MEMORY, KEYED_BODY, Hit(GrpcMessage)),
    ("gRPC hit by reply", MEMORY, BODY, Hit(GrpcReply)),
    ("gRPC miss", MEMORY, BODY, Miss(GrpcReply)),
    ("gRPC write", MEMORY, RULES, Write(GrpcRules)),
    ("idempotent replay", BOTH, BODY, Hit(Idempotent)),
    ("idempotent first request", BOTH, BODY, Miss(Idempotent)),
    ("idempotent upload", MEMORY, BODY, Miss(IdempotentUpload)),
    ("Handle::invalidate", BOTH, bytes(20, 2000), InvalidateUri),
    ("Handle::purge_tags", BOTH, Sizes { unit: "tags", ..keys(3, 100) }, PurgeTags),
    ("Group::run hit", BOTH, BODY, RunHit),
    ("Group::run miss of a string", BOTH, BODY, RunMiss),
    ("Group::run miss of structs", MEMORY, BODY, RunMissOfRows),
    ("Group::run miss with Postcard", MEMORY, BODY, RunMissWithPostcard),
    ("Group::get", BOTH, BODY, Get),
    ("Group::put", BOTH, BODY, Put),
    ("Group::invalidate", BOTH, bytes(20, 2000), Invalidate),
    ("Group::run_many hits", BOTH, keys(10, 200), RunManyHits),
    ("Group::run_many misses", BOTH, keys(10, 50), RunManyMisses),
    ("Group::write_many", BOTH, keys(10, 100), WriteMany),
    ("Group::write", BOTH, bytes(20, 2000), WriteOne),
    ("Mutex lock and unlock", BOTH, bytes(20, 2000), Lock),
];
