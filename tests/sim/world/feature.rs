//! The parts of the world that a seed includes or leaves out as a whole (swarm testing).

use std::{collections::BTreeSet, fmt, str::FromStr};

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident = $weight:literal,)*) => {
        /// A setting, a trait of the service or its clients, or a fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the share of the seeds that include it, on average.
            pub fn chance(self) -> f64 {
                match self {
                    $(Self::$name => f64::from($weight) / 100.0,)*
                }
            }
        }
    };
}

features! {
    // The settings.
    /// The service is one process with the backend `Memory`. This cancels the features that need a fleet.
    InMemory = 5,
    Ttl = 60,
    MaxExecutions = 50,
    /// `limit_bypassed`, which needs `MaxExecutions`.
    LimitBypassed = 40,
    /// `wait_timeout` with `Overload::Refuse`.
    Shedding = 12,
    /// `wait_timeout` with `Overload::Bypass`, unless `Shedding` is drawn too.
    WaitTimeout = 10,
    StaleWhileRevalidate = 30,
    StaleIfError = 25,
    NearCache = 30,
    /// `near_cache_lag`, which needs `NearCache`. It can be too short for a `DistantRedis`.
    NearCacheLag = 50,
    OutageCache = 30,
    /// `max_buffered` and `max_spooled` fit only a few downloads.
    SmallBudgets = 15,
    /// `spool_dir` cannot be written.
    NoDisk = 10,
    /// `Invalidation::everything`. Without this feature and `DefaultReach`, the layer has `own_uri`.
    Everything = 25,
    /// Neither `everything` nor `own_uri` is called, unless `Everything` is drawn too.
    DefaultReach = 40,
    /// `Invalidation::route` connects the writes to an article with its page and the lists.
    Rules = 30,
    /// `settle`, with a window that may be shorter than the lag.
    Settle = 25,
    /// `Invalidation::expiring`.
    Expire = 12,
    /// `verify`, for a twentieth, a fifth or all of the hits.
    Verify = 25,

    // The service.
    /// Responses declare their lifetime, and the layer has `http_caching`.
    MaxAge = 30,
    /// Lists show the articles, so a write changes more than its own URI.
    Lists = 30,
    /// Lists and articles have tags, which writes purge.
    Tags = 50,
    /// Those tags are response extensions instead of headers.
    TagExtensions = 50,
    /// Some pages belong to one client.
    PrivatePages = 25,
    /// Some pages are requested only once.
    LongTail = 35,
    /// Some bodies are too large to be cached.
    Downloads = 40,
    /// Some bodies are server-sent events, and the layer has `share_streams`.
    EventStreams = 15,
    /// Each execution produces other bytes.
    VaryingBodies = 20,
    /// Reads go to a standby that lags.
    Lag = 12,
    /// Some writes answer 202, and are applied later.
    AcceptedWrites = 12,
    /// Some writes commit, and then end in a 500 or an error.
    FailingWrites = 12,
    /// Writes have an extension that the layer does not know, as if outer middleware had handed over a transaction.
    WriteExtensions = 35,
    /// One write waits for a row lock for several seconds, so it commits long after an impatient client has left.
    LockedWrite = 12,
    /// A job changes the most popular article or a list once, and does not tell the layer.
    Job = 25,
    /// The database drops a queued query whose caller has left.
    CancelledQueries = 35,
    /// A round trip to Redis takes several milliseconds.
    DistantRedis = 20,

    // The clients.
    Writes = 60,
    /// Writes to a URI that nobody reads change an article and its list.
    Favorites = 25,
    /// Pairs of writes change the most popular article, so that the second races with the refill after the first.
    RacingWrites = 10,
    /// Clients give up after a second or two.
    ImpatientClients = 60,
    Retries = 25,
    /// One replica receives nearly all requests.
    UnevenTraffic = 25,
    /// One more replica receives all writes and no reads, so no read makes it repair a failed invalidation.
    AdminReplica = 10,
    /// Some requests have credentials, and bypass the layer.
    SignedIn = 15,
    /// A write to the most popular article commits just before each episode.
    WriteBeforeFault = 25,
    /// Such a write commits during each episode.
    WriteInFault = 25,

    // The episodes. Each begins and ends during the run.
    /// One write changes all pages, and calls `purge_all`.
    Import = 12,
    /// Requests for the popular pages exceed the capacity of the database.
    Crowd = 15,
    /// Requests for cold pages exceed the capacity of the database.
    Crawler = 18,
    /// The same for a second at most, so the database can often work them off before any client leaves.
    Burst = 15,
    /// A group of clients downloads slowly, or stops reading for a while.
    SlowReaders = 15,
    /// The database takes many times as long.
    Slowdown = 18,
    /// All queries fail.
    DatabaseErrors = 10,
    /// One execution hangs before its query, while all others are as fast as usual.
    HungExecution = 8,
    /// One body stops halfway, and stays open.
    StalledBody = 12,
    /// One body ends in an error halfway.
    BrokenBody = 12,
    /// Redis closes and refuses connections, and keeps its data.
    RedisDown = 8,
    /// The same, but it returns empty.
    RedisRestart = 6,
    /// Redis keeps its connections, and answers nothing.
    RedisHangs = 8,
    /// Redis refuses the commands that need memory.
    RedisFull = 6,
    /// `FLUSHALL`.
    RedisFlush = 6,
    /// Redis closes all connections, and loses what was written in the last half second.
    RedisFailover = 6,
    /// Redis closes all connections, and accepts new ones.
    ConnectionReset = 6,
    /// Nothing passes between one replica and Redis.
    Partition = 6,
    /// One replica is replaced, and shuts down gracefully.
    Deploy = 10,
    /// One replica is paused, and still receives requests.
    Freeze = 8,
    /// One replica is killed, and restarted later.
    Kill = 8,

    // The handling of task-local values.
    /// The layer carries the tenant into tasks, and so keeps reads running after their clients have left.
    Scope = 15,
}

impl Feature {
    /// Returns whether it keeps at least one replica from using Redis, or makes Redis lose data.
    pub fn disturbs_redis(self) -> bool {
        use Feature::*;
        self.loses_data() || matches!(self, RedisDown | RedisHangs | RedisFull | ConnectionReset | Partition)
    }

    pub fn loses_data(self) -> bool {
        matches!(self, Self::RedisRestart | Self::RedisFlush | Self::RedisFailover)
    }

    pub fn needs_a_fleet(self) -> bool {
        use Feature::*;
        self.disturbs_redis()
            || self.stops_a_replica()
            || matches!(self, NearCache | NearCacheLag | OutageCache | DistantRedis | AdminReplica)
    }

    pub fn stops_a_replica(self) -> bool {
        matches!(self, Self::Deploy | Self::Freeze | Self::Kill)
    }
}

/// A set of features. Its text is a list with commas, such as `Ttl,Writes,Lag`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Features(pub BTreeSet<Feature>);

impl Features {
    pub fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature)
    }

    pub fn without(&self, feature: Feature) -> Self {
        Self(self.0.iter().copied().filter(|other| *other != feature).collect())
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(|feature| format!("{feature:?}")).collect();
        f.write_str(&names.join(","))
    }
}

impl FromStr for Features {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |name: &str| {
            let found = Feature::ALL.iter().find(|feature| format!("{feature:?}").eq_ignore_ascii_case(name));
            found.copied().ok_or_else(|| format!("{name:?} is no feature: choose from {:?}", Feature::ALL))
        };
        text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(parse).collect::<Result<_, _>>().map(Self)
    }
}
