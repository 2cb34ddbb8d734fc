//! A rolling deploy: a replica of the release and one of the checkout on one Redis. Each scenario runs with both in each role.
//!
//! Locks, jobs and idempotency keys must exclude each other, and invalidations must reach both versions. Flights and cached pages need
//! not be shared, so no scenario requires that. Where the versions do share one, its result must be whole, and reach nobody else.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use serde::de::DeserializeOwned;
use support::{Server, cluster::Cluster};

use crate::{
    commands::{Command, Held, Key, Layer, Page, Request, Served, Value},
    observe::until,
    process::{Replica, Version},
    samples::{self, assert_whole, get, noise, page, request, value},
};

/// Two replicas, and the servers that have their data.
pub struct MixedFleet<'a> {
    pub servers: &'a [Server],
    pub a: Replica,
    pub b: Replica,
    database: u8,
}

/// Defines two tests for each scenario: `a` is the release in one of them, and the checkout in the other.
macro_rules! in_both_roles {
    ($($scenario:ident $flags:tt;)*) => {
        $(mod $scenario {
            in_both_roles!(@ $scenario $flags; release_first 0);
            in_both_roles!(@ $scenario $flags; checkout_first 1);
        })*
    };
    (@ $scenario:ident $flags:tt; $test:ident $order:literal) => {
        #[tokio::test]
        async fn $test() {
            use super::*;

            let servers = [Server::start_with(&[])];
            MixedFleet::start(Version::PAIRS[$order], &servers, &servers[0].url(), &$flags).await.$scenario().await;
        }
    };
}

/// Defines these scenarios twice: with the keys that the versions derive, and with keys under which they share no page and no flight.
macro_rules! with_and_without_shared_pages {
    ($($scenario:ident [$($flag:literal),*];)*) => {
        in_both_roles! { $($scenario [$($flag),*];)* }

        mod own_variants {
            use super::*;

            in_both_roles! { $($scenario ["--own-variants" $(, $flag)*];)* }
        }
    };
}

// A scenario belongs here if its failure would cost a wrong or outdated result, a repeated effect, or the limit of a database.
with_and_without_shared_pages! {
    burst_receives_whole_results [];
    follower_replaces_a_leader_without_a_result [];
    stored_data_opens [];
    audiences_stay_apart [];
    stream_arrives_whole [];
    broken_stream_resumes_on_the_other [];

    writes_reach_the_other [];
    writes_reach_the_pages_of_both [];
    writes_reach_the_near_cache ["--near-cache"];
    writes_reach_nested_layers [];
    write_during_a_flight_prevents_its_storing [];
    write_without_a_rule_reaches_all_pages [];
    purge_tags_reach_all_hosts [];
    rules_reach_the_other [];
    windows_reach_the_other [];
    expiries_reach_the_other [];
    failed_write_expires_the_pages_of_the_other [];
    grpc_write_reaches_the_replies_of_the_other [];
}

in_both_roles! {
    pages_for_other_headers_are_misses ["--default-key"];

    value_for_errors_is_a_miss_for_the_other [];
    purge_all_reaches_results_without_tags [];
    group_write_reaches_the_other [];
    late_commit_reaches_the_other [];
    lost_writer_is_purged_by_the_other [];
    write_waits_for_the_lag_of_the_other [];

    lock_has_one_holder [];
    evicted_lock_stays_taken [];
    job_runs_once [];
    evicted_job_is_not_repeated [];
    invalidated_job_is_not_restored [];
    duplicate_waits_for_the_first_attempt [];
    attempt_of_a_dead_replica_is_not_repeated [];
    write_with_a_large_response_is_not_repeated [];
    multipart_retry_is_replayed [];

    permits_are_shared [];
    limit_holds_after_each_has_used_it [];
}

/// Fails if the versions do not work together in a database other than 0, which their messages name.
#[tokio::test]
async fn fleet_works_in_another_database() {
    for versions in Version::PAIRS {
        let servers = [Server::start_with(&[])];
        let url = format!("{}1", servers[0].url());
        MixedFleet::start(versions, &servers, &url, &["--near-cache"]).await.writes_reach_the_near_cache().await;

        let servers = [Server::start_with(&[])];
        let fleet = MixedFleet::start(versions, &servers, &format!("{}1", servers[0].url()), &[]).await;
        fleet.writes_reach_the_other().await;
        fleet.write_during_a_flight_prevents_its_storing().await;
    }
}

/// Fails if a purge by one version in the database 1 removes what the other version has stored in the database 0.
#[tokio::test]
async fn purges_stay_in_their_database() {
    for [production, staging] in Version::PAIRS {
        let servers = [Server::start_with(&[])];
        let fleet = MixedFleet::start([production; 2], &servers, &servers[0].url(), &["--near-cache"]).await;
        let staging = Replica::start(staging, &format!("{}1", servers[0].url()), &[]).await;
        let (kept, last) = (Cached::Value(1, &["values"]), Cached::Value(2, &[]));
        fleet.cache(&kept).await;
        fleet.cache(&last).await;

        staging.execute(Command::PurgeTag("values".into())).await;
        staging.execute(Command::PurgeAll).await;
        // Messages arrive in order.
        fleet.a.execute(Command::Invalidate(Key::Number(2))).await;
        until("new".to_owned(), async || last.read(&fleet.b, "new").await).await;
        assert_eq!(kept.read(&fleet.b, "purged").await, "old", "{production:?}");
    }
}

/// Fails if the versions listen on other channels or nodes of a cluster. Only the cluster bus, which can lose messages, would then
/// carry their changes to each other's near caches.
#[tokio::test]
async fn versions_share_the_channels_of_each_node() {
    let cluster = patient_cluster().await;
    let _fleet = MixedFleet::start(Version::PAIRS[0], &cluster.servers, &cluster.url(), &["--near-cache"]).await;

    for node in &cluster.servers {
        for channels in ["sf2:shop:inbox:near*", "sf2:shop:inbox:all*"] {
            until(BTreeSet::from([2]), async || subscribers(node, channels).await).await;
        }
    }
}

/// Returns the numbers of subscribers that the channels with this pattern have.
async fn subscribers(node: &Server, pattern: &str) -> BTreeSet<u32> {
    let mut counts = BTreeSet::new();
    for channel in node.run::<Vec<String>>(&["PUBSUB", "CHANNELS", pattern]).await {
        counts.insert(node.run::<(String, u32)>(&["PUBSUB", "NUMSUB", &channel]).await.1);
    }
    counts
}

/// Starts a cluster of two nodes, neither of which counts as failed if a busy machine holds it up.
pub async fn patient_cluster() -> Cluster {
    let cluster = Cluster::start(2, 0).await;
    for server in &cluster.servers {
        let () = server.run(&["CONFIG", "SET", "cluster-node-timeout", "3600000"]).await;
    }
    cluster
}

impl<'a> MixedFleet<'a> {
    pub async fn start([a, b]: [Version; 2], servers: &'a [Server], url: &str, flags: &[&str]) -> Self {
        let database = url.rsplit('/').next().and_then(|path| path.parse().ok()).unwrap_or(0);
        Self { servers, database, a: Replica::start(a, url, flags).await, b: Replica::start(b, url, flags).await }
    }

    fn has_one_version(&self) -> bool {
        self.a.version == self.b.version
    }

    /// Fails if `b` follows a flight of `a`, and cannot read its result: in the notice, after it, or from an upload.
    pub async fn burst_receives_whole_results(&self) {
        for length in [10, 20_000, 200_000] {
            let request = get(&format!("/burst/{length}"), &[]);
            let page = page(&[("etag", "\"burst\"")], &noise(length));
            let (follows, replies) =
                self.burst::<Served<Page>>(Command::Request { request, page: page.clone() }, 10).await;
            assert_eq!(replies.iter().any(|served| served.outcome == "joined elsewhere"), follows);
            replies.into_iter().for_each(|served| assert_whole(served.content, &page));
        }

        // Without a TTL, a request that arrives after the flight runs again. Only the first one is known to have arrived.
        let request = request(Layer::Uncached, "GET", "/burst", &[], "");
        let (follows, replies) =
            self.burst::<Served<Page>>(Command::Request { request, page: page(&[], "once") }, 1).await;
        let outcome = if follows { "joined elsewhere" } else { "led" };
        assert_eq!((&*replies[0].outcome, &*replies[0].content.body), (outcome, "once"));

        let run = Command::Run { key: Key::Text("burst".into()), value: value("once", &[]) };
        let (_, replies) = self.burst::<Served<Value>>(run, 10).await;
        assert!(replies.iter().all(|served| served.content.text == "once"));
    }

    /// Fails if `b` starts a job that `a` is running, or does not receive its result.
    pub async fn job_runs_once(&self) {
        let job = Command::RunStrict { key: Key::Text("job".into()), value: value("once", &[]) };
        let (follows, replies) = self.burst::<Value>(job, 10).await;
        assert!(follows, "both replicas have run the job");
        assert!(replies.iter().all(|value| value.text == "once"));
    }

    /// Sends a command this many times to each replica while `a` leads. Returns whether `b` has followed, and its replies. Fails unless
    /// each flight runs once.
    async fn burst<T: DeserializeOwned>(&self, command: Command, callers: usize) -> (bool, Vec<T>) {
        let Self { a, b, .. } = self;
        let before = (a.executions().await, b.executions().await);
        let send = |replica: &Replica| (0..callers).map(|_| replica.ask::<T>(command.clone())).collect::<Vec<_>>();

        a.execute(Command::Hold(true)).await;
        let leading = send(a);
        self.until_leading(before.0 + 1).await;
        let following = send(b);
        let follows = self.until_following_or_running(before.1).await;
        a.execute(Command::Hold(false)).await;

        let mut replies = Vec::new();
        for reply in leading.into_iter().chain(following) {
            replies.push(reply.await);
        }
        a.execute(Command::Drain).await;
        b.execute(Command::Drain).await;
        let expected = (before.0 + 1, before.1 + u64::from(!follows));
        assert_eq!((a.executions().await, b.executions().await), expected, "executions");
        (follows, replies.split_off(callers))
    }

    /// Fails if `b` follows `a`, and then ignores its renewed lease, receives what it must not share, or does not take over. It kills `a`.
    pub async fn follower_replaces_a_leader_without_a_result(&self) {
        let Self { a, b, .. } = self;
        let failure = Page { status: 500, ..page(&[], "of a") };
        let private = page(&[("set-cookie", "user=ada")], "of a");
        for (path, result) in [("/fails", Some(failure)), ("/private", Some(private)), ("/dies", None)] {
            let request = |page| Command::Request { request: get(path, &[]), page };
            let before = (a.executions().await, b.executions().await);

            a.execute(Command::Hold(true)).await;
            let leader = a.ask::<Served<Page>>(request(result.clone().unwrap_or(page(&[], "of a"))));
            self.until_leading(before.0 + 1).await;

            let follower = b.ask::<Served<Page>>(request(page(&[], "of b")));
            if self.until_following_or_running(before.1).await {
                assert_eq!(b.executions().await, before.1, "{path}: `b` has not waited");
            }
            if result.is_some() {
                a.execute(Command::Hold(false)).await;
                assert_eq!(leader.await.content.body, "of a", "{path}");
            } else {
                a.kill();
            }

            let served = follower.await;
            assert_eq!((&*served.outcome, &*served.content.body), ("led", "of b"), "{path}");
            b.execute(Command::Drain).await;
        }
    }

    pub async fn until_leading(&self, executions: u64) {
        self.until_led_by(&self.a, executions).await;
    }

    /// Waits until `leader` has started this many executions, and has renewed the lease of the last one. The first lease is shorter than
    /// a second, so a follower could rightly take over from a leader that a busy machine holds up.
    pub async fn until_led_by(&self, leader: &Replica, executions: u64) {
        until(executions, async || leader.executions().await).await;

        let (now, _): (u64, u64) = self.servers[0].run(&["TIME"]).await;
        let is_far =
            |deadline: Vec<u8>| String::from_utf8(deadline).unwrap().parse::<u64>().unwrap() / 1_000_000 > now + 3600;
        until(true, async || self.of_the_flight("d").await.is_some_and(is_far)).await;
    }

    /// Waits until `b` follows the flight of `a`, or has more than these executions. Returns whether it follows, which it must only if
    /// both have the same version.
    pub async fn until_following_or_running(&self, executions: u64) -> bool {
        let mut follows = false;
        until(true, async || {
            follows = self.has_follower().await;
            follows || self.b.executions().await > executions
        })
        .await;
        assert!(follows || !self.has_one_version(), "replicas of one version do not share a flight");
        follows
    }

    pub async fn has_follower(&self) -> bool {
        self.of_the_flight("w").await.is_some_and(|inboxes| !inboxes.is_empty())
    }

    /// Returns a field in the state of the running flight. All replicas read the same fields, so their names are fixed.
    pub async fn of_the_flight(&self, field: &str) -> Option<Vec<u8>> {
        // One script, because this is polled while a hundred other keys may have a state.
        const FIND: &str = "if ARGV[2] ~= '0' then redis.call('SELECT', ARGV[2]) end
        for _, state in ipairs(redis.call('KEYS', 'sf2:shop:*:s')) do
            if redis.call('HEXISTS', state, 'o') == 1 then return redis.call('HGET', state, ARGV[1]) end
        end";
        for server in self.servers {
            if let Some(value) = server.run(&["EVAL", FIND, "0", field, &self.database.to_string()]).await {
                return Some(value);
            }
        }
        None
    }

    /// Fails if `b` misses a value, a job, an idempotency key or an invalidation of `a`, or serves a page of `a` wrongly.
    pub async fn stored_data_opens(&self) {
        samples::write(&self.a).await;
        samples::assert_open_beside_the_writer(&self.b).await;
    }

    /// Fails if a page that `a` has stored for one header answers a request to `b` with another one, or with none.
    async fn pages_for_other_headers_are_misses(&self) {
        for (path, headers) in [("/shop", &[("x-shop", "b")][..]), ("/bare", &[])] {
            self.a.request(&get(path, &[("x-shop", "a")]), &page(&[], "of a")).await;
            self.a.execute(Command::Drain).await;
            for outcome in ["led", "hit"] {
                let served = self.b.request(&get(path, headers), &page(&[], "of b")).await;
                assert_eq!((&*served.outcome, &*served.content.body), (outcome, "of b"), "{path}");
            }
        }
    }

    /// Fails if a write of `a` misses a page that both replicas have cached, each with its own copy or with a common one.
    async fn writes_reach_the_pages_of_both(&self) {
        let by_rule = request(Layer::Rules, "PUT", "/articles/first/favorite", &[], "");
        let by_rule = (Cached::Page("/articles"), Command::Request { request: by_rule, page: page(&[], "") });
        let pages = writes().into_iter().filter(|(cached, _)| !matches!(cached, Cached::Value(..)));
        for (cached, write) in pages.chain([by_rule]) {
            let read = async |replica, text| match cached {
                // Only a layer with rules gives its pages their tags.
                Cached::Page(path @ "/articles") => {
                    let request = request(Layer::Rules, "GET", path, &[("x-shop", "a")], "");
                    Replica::request(replica, &request, &page(&[], text)).await.content.body
                }
                _ => cached.read(replica, text).await,
            };
            for (replica, text) in
                [(&self.a, "old"), (&self.b, "old"), (&self.a, "not cached"), (&self.b, "not cached")]
            {
                assert_eq!(read(replica, text).await, "old", "before {write:?}");
            }
            self.a.ask::<serde_json::Value>(write.clone()).await;
            assert_eq!([read(&self.a, "new").await, read(&self.b, "new").await], ["new"; 2], "after {write:?}");
        }
    }

    /// Fails if `b` returns a result that it has stored and read after `a` has changed it.
    pub async fn writes_reach_the_other(&self) {
        for (cached, write) in writes() {
            self.cache(&cached).await;
            self.a.ask::<serde_json::Value>(write.clone()).await;
            assert_eq!(cached.read(&self.b, "new").await, "new", "after {write:?}");
        }
    }

    /// Fails if the messages of `a` do not end the copies of `b`.
    async fn writes_reach_the_near_cache(&self) {
        for (cached, write) in writes() {
            self.cache(&cached).await;
            until(true, async || self.reads_a_copy(&cached).await).await;
            self.a.ask::<serde_json::Value>(write).await;
            until("new".to_owned(), async || cached.read(&self.b, "new").await).await;
        }
    }

    /// Returns whether `b` serves a result without a read in Redis.
    async fn reads_a_copy(&self, cached: &Cached) -> bool {
        let () = self.servers[0].run(&["CONFIG", "RESETSTAT"]).await;
        cached.read(&self.b, "not cached").await;
        self.servers[0].run::<String>(&["INFO", "stats"]).await.contains("keyspace_hits:0\r")
    }

    /// Fails if `a` stores a result that `b` has invalidated or purged while its work ran.
    pub async fn write_during_a_flight_prevents_its_storing(&self) {
        let Self { a, b, .. } = self;
        let keys = [Key::Text("invalidated flight".into()), Key::Text("purged flight".into())];
        let writes = [Command::Invalidate(keys[0].clone()), Command::PurgeTag("flight".into())];
        for (key, write) in keys.into_iter().zip(writes) {
            let before = a.executions().await;
            a.execute(Command::Hold(true)).await;
            let leader = a.ask::<Served<Value>>(Command::Run { key: key.clone(), value: value("old", &["flight"]) });
            self.until_leading(before + 1).await;

            b.execute(write).await;
            a.execute(Command::Hold(false)).await;
            leader.await;
            a.execute(Command::Drain).await;

            assert_eq!(a.run(&key, &value("new", &[])).await.content.text, "new", "{key:?}");
            assert_eq!(b.run(&key, &value("not shared", &[])).await.content.text, "new", "{key:?}");
        }

        let read = get("/written-flight", &[]);
        let before = a.executions().await;
        a.execute(Command::Hold(true)).await;
        let leader = a.ask::<Served<Page>>(Command::Request { request: read.clone(), page: page(&[], "old") });
        self.until_leading(before + 1).await;

        b.request(&Request { method: "PUT".into(), ..read.clone() }, &page(&[], "")).await;
        a.execute(Command::Hold(false)).await;
        leader.await;
        a.execute(Command::Drain).await;
        assert_eq!(a.request(&read, &page(&[], "new")).await.content.body, "new");
    }

    /// Not among the scenarios for a cluster, where a message reaches such results some time after the purge.
    async fn purge_all_reaches_results_without_tags(&self) {
        let cached = Cached::Value(1, &[]);
        self.cache(&cached).await;
        self.a.execute(Command::PurgeAll).await;
        assert_eq!(cached.read(&self.b, "new").await, "new");
    }

    /// Makes `b` store the text `old`, and read it again.
    async fn cache(&self, cached: &Cached) {
        assert_eq!(cached.read(&self.b, "old").await, "old");
        assert_eq!(cached.read(&self.b, "not cached").await, "old");
    }

    /// Fails if the versions use different locks, or if one cannot pass the lock to a caller of the other.
    pub async fn lock_has_one_holder(&self) {
        let Self { a, b, .. } = self;
        let first: Held = a.ask(Command::Lock { token: "first".into() }).await;
        let second: Option<Held> = b.ask(Command::TryLock { token: "second".into() }).await;
        assert_eq!(second, None, "the lock has two holders");
        assert_eq!(b.ask::<Option<Held>>(Command::Holder).await.as_ref(), Some(&first));

        let second = b.ask::<Held>(Command::Lock { token: "second".into() });
        until(true, async || self.has_queued("second").await).await;
        a.execute(Command::Unlock { token: "first".into() }).await;
        assert_eq!(a.ask::<Option<Held>>(Command::TryLock { token: "third".into() }).await, None, "`b` is next");
        let second = second.await;
        assert!(second.fence > first.fence, "{second:?} after {first:?}");
        // A token is handed over from one version to the other.
        a.execute(Command::Unlock { token: "second".into() }).await;

        let holders = AtomicU64::new(0);
        let last_fence = AtomicU64::new(second.fence);
        let contend = async |replica: &Replica, name: &str| {
            for turn in 0..10 {
                let token = format!("{name} {turn}");
                let held: Held = replica.ask(Command::Lock { token: token.clone() }).await;
                assert_eq!(holders.fetch_add(1, SeqCst), 0, "the lock has two holders");
                assert!(last_fence.swap(held.fence, SeqCst) < held.fence, "fences must grow");
                assert_eq!(replica.ask::<Option<Held>>(Command::Holder).await, Some(held));
                holders.fetch_sub(1, SeqCst);
                replica.execute(Command::Unlock { token }).await;
            }
        };
        tokio::join!(contend(a, "a1"), contend(b, "b1"), contend(a, "a2"), contend(b, "b2"));
    }

    /// Fails if `b` runs a job of `a` again, or if the copy of its result outlasts an invalidation by `b`.
    pub async fn invalidated_job_is_not_restored(&self) {
        let Self { a, b, .. } = self;
        let key = || Key::Text("nightly".into());
        let run = async |replica: &Replica, text| {
            replica.ask::<Value>(Command::RunStrict { key: key(), value: value(text, &[]) }).await.text
        };
        assert_eq!([run(a, "first").await, run(b, "second").await], ["first"; 2]);
        b.execute(Command::Invalidate(key())).await;
        assert_eq!([run(a, "third").await, run(b, "fourth").await], ["third"; 2]);
    }

    pub async fn has_queued(&self, token: &str) -> bool {
        for server in self.servers {
            if is_queued(server, token).await {
                return true;
            }
        }
        false
    }
}

/// Returns whether the lock on this server contains a token, which it does for the callers in its queue.
pub async fn is_queued(server: &Server, token: &str) -> bool {
    let names: Vec<String> = server.run(&["KEYS", "sf2:shop:lock:{stock}"]).await;
    let Some(name) = names.first() else { return false };
    String::from_utf8_lossy(&server.run::<Vec<u8>>(&["GET", name]).await).contains(token)
}

/// A result that a replica caches.
enum Cached {
    /// The page with this path, which has the tag `pages`.
    Page(&'static str),
    /// Two variants of the page with this path.
    Variants(&'static str),
    /// The value with this key and these tags.
    Value(u64, &'static [&'static str]),
}

impl Cached {
    /// Returns the text that `replica` serves. If the work runs, it returns `text`.
    async fn read(&self, replica: &Replica, text: &str) -> String {
        let read = async |path, request_header, response_header| {
            replica.request(&get(path, &[request_header]), &page(&[response_header], text)).await.content.body
        };
        match *self {
            Self::Page(path) => read(path, ("accept", "*/*"), ("cache-groups", "\"pages\"")).await,
            Self::Variants(path) => {
                let danish = read(path, ("accept-language", "da"), ("vary", "accept-language")).await;
                let german = read(path, ("accept-language", "de"), ("vary", "accept-language")).await;
                if danish == german { danish } else { format!("{danish} and {german}") }
            }
            Self::Value(key, tags) => replica.run(&Key::Number(key), &value(text, tags)).await.content.text,
        }
    }
}

/// Each kind of write, with a result that it changes.
fn writes() -> [(Cached, Command); 8] {
    let put = |path| Command::Request { request: request(Layer::Plain, "PUT", path, &[], ""), page: page(&[], "") };
    [
        (Cached::Page("/put"), put("/put")),
        (Cached::Page("/handle"), Command::InvalidateUri(get("/handle", &[]).uri)),
        (Cached::Variants("/variants"), put("/variants")),
        (Cached::Page("/by-tag"), Command::PurgeTag("pages".into())),
        (Cached::Value(1, &[]), Command::Invalidate(Key::Number(1))),
        (Cached::Value(2, &[]), Command::Put { key: Key::Number(2), value: value("new", &[]) }),
        (Cached::Value(3, &["values"]), Command::PurgeTag("values".into())),
        (Cached::Value(4, &["any"]), Command::PurgeAll),
    ]
}
