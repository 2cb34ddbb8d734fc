//! The tags of rules, `settle` windows and expiries: a write on one version must have the same effect on the other.
//!
//! The fixtures contain these samples, so a sample cannot change once it is recorded.

use serde_json::json;

use self::Effect::{Expired, InDoubt, Kept, Removed, Settling};
use crate::{
    commands::{Command, Key, Layer, Method, Page, Request, Served, Value},
    fleet::MixedFleet,
    groups::call,
    observe::until,
    process::Replica,
    samples::{GRPC, lines, page, request, value},
};

/// Writes, and their effect on results that were cached before them.
struct Sample {
    writes: Vec<Command>,
    results: Vec<(Read, Effect)>,
}

#[derive(Clone, Copy, Debug)]
enum Effect {
    Kept,
    Removed,
    /// Removed, and the next execution sees a `RecentWrite`.
    Settling,
    /// Served stale until it is refreshed.
    Expired,
    /// Expired by a write of unknown outcome, which the release may take a second to honour.
    InDoubt,
}

/// A way to read a cached result.
#[derive(Debug)]
enum Read {
    Page(Request),
    Variant(Request),
    Reply(Request),
    /// The value of a [`Key::Stale`], with its tags.
    Value(u64, &'static [&'static str]),
    SettlingValue(u64),
}

impl Read {
    fn is_value(&self) -> bool {
        matches!(self, Self::Value(..) | Self::SettlingValue(_))
    }

    /// Returns the text that `replica` serves. If the work runs, it returns `text`.
    async fn on(&self, replica: &Replica, text: &str) -> Served<String> {
        let send = async |request, page| {
            let Served { outcome, content } = replica.request(request, &page).await;
            // Only a gRPC message starts with control characters, which encode its length.
            Served { outcome, content: content.body.trim_start_matches(char::is_control).to_owned() }
        };
        let run = async |command| {
            let Served::<Value> { outcome, content } = replica.ask(command).await;
            replica.execute(Command::Drain).await;
            Served { outcome, content: content.text }
        };

        match self {
            Self::Page(request) => send(request, page(&[], text)).await,
            Self::Variant(request) => send(request, page(&[("vary", "accept-language")], text)).await,
            Self::Reply(request) => send(request, grpc_reply(text)).await,
            Self::Value(key, tags) => run(Command::Run { key: Key::Stale(*key), value: value(text, tags) }).await,
            Self::SettlingValue(key) => {
                run(Command::RunSettling { key: Key::Number(*key), value: value(text, &[]) }).await
            }
        }
    }

    async fn assert_shows(&self, effect: Effect, replica: &Replica) {
        let expected = match effect {
            Kept => ("hit", "old"),
            Removed => ("led", "new"),
            Settling => ("led", "new in a window"),
            Expired => ("stale", "old"),
            InDoubt => return self.assert_is_current(effect, replica).await,
        };
        let served = self.on(replica, "new").await;
        assert_eq!((&*served.outcome, &*served.content), expected, "{self:?}");

        if matches!(effect, Expired) {
            let refreshed = Served { outcome: "hit".to_owned(), content: "new".to_owned() };
            until(refreshed, async || self.on(replica, "new").await).await;
        }
    }

    /// Like `assert_shows`, but without the outcome, which depends on whether `replica` shares the result with another one.
    async fn assert_is_current(&self, effect: Effect, replica: &Replica) {
        let read = async || self.on(replica, "new").await.content;
        match effect {
            Kept => assert_eq!(read().await, "old", "{self:?}"),
            Removed => assert_eq!(read().await, "new", "{self:?}"),
            Settling => assert_eq!(read().await, "new in a window", "{self:?}"),
            Expired | InDoubt => until("new".to_owned(), read).await,
        }
    }
}

fn get(layer: &Layer, path: &str) -> Read {
    Read::Page(request(layer.clone(), "GET", path, &[], ""))
}

fn variant(layer: &Layer, path: &str) -> Read {
    Read::Variant(request(layer.clone(), "GET", path, &[("accept-language", "da")], ""))
}

fn put(layer: &Layer, path: &str, status: u16) -> Command {
    Command::Request { request: request(layer.clone(), "PUT", path, &[], ""), page: Page { status, ..page(&[], "") } }
}

fn grpc_call(layer: &Layer, method: &str) -> Request {
    request(layer.clone(), "POST", method, &[GRPC, ("te", "trailers")], "\0\0\0\0\x03ask")
}

pub fn grpc_reply(text: &str) -> Page {
    let length = char::from(u8::try_from(text.len()).unwrap());
    Page { trailers: lines(&[("grpc-status", "0")]), ..page(&[GRPC], &format!("\0\0\0\0{length}{text}")) }
}

/// Returns the sample for a layer with the rule of [`Layer::GrpcRules`].
fn grpc_rule(layer: &Layer, effect: Effect) -> Sample {
    let reply = |method| Read::Reply(grpc_call(layer, method));
    Sample {
        writes: vec![Command::Request { request: grpc_call(layer, "/shop.Prices/SetPrice"), page: grpc_reply("") }],
        results: vec![
            (reply("/shop.Prices/GetPrice"), effect),
            (reply("/shop.Cart/Total"), effect),
            (reply("/shop.Cart/Items"), Kept),
        ],
    }
}

fn rules() -> Vec<Sample> {
    let layer = &Layer::Rules;
    vec![
        // `everything()` comes first, because it would hide the effects of the other rules.
        Sample { writes: vec![put(layer, "/no-rule", 200)], results: vec![(get(layer, "/any"), Removed)] },
        Sample {
            writes: vec![
                put(layer, "/articles/%C3%85rhus/favorite", 200),
                put(layer, "/user", 200),
                put(layer, "/uploads/a%2Fb", 200),
                Command::ApplyRules { method: "POST".into(), path: "/articles/imported/favorite".into() },
                Command::InvalidatePath("/about".into()),
            ],
            results: vec![
                (get(layer, "/articles?limit=10"), Removed),
                (get(layer, "/nested/articles"), Removed),
                (variant(layer, "/articles/%c3%85rhus/"), Removed),
                (get(layer, "/articles/imported"), Removed),
                (get(layer, "/articles/other"), Kept),
                (get(layer, "/profiles/ada"), Removed),
                (get(layer, "/feeds/ada/new"), Removed),
                (get(layer, "/files/a/b"), Removed),
                (get(layer, "/files/a/c"), Kept),
                (get(layer, "/about?print=1"), Removed),
            ],
        },
        grpc_rule(&Layer::GrpcRules, Removed),
    ]
}

fn windows() -> Vec<Sample> {
    let layer = &Layer::Settling;
    vec![Sample {
        writes: vec![
            put(layer, "/items/removed", 200),
            put(layer, "/items/accepted", 202),
            put(layer, "/variants", 200),
            Command::InvalidateSettling(Key::Number(700)),
        ],
        results: vec![
            (get(layer, "/items/removed"), Settling),
            (get(layer, "/lists/removed"), Settling),
            (get(layer, "/items/accepted"), Settling),
            (get(layer, "/lists/accepted"), Settling),
            (variant(layer, "/variants"), Settling),
            (get(layer, "/items/other"), Kept),
            (Read::SettlingValue(700), Settling),
        ],
    }]
}

fn expiries() -> Vec<Sample> {
    let layer = &Layer::Expiring;
    vec![Sample {
        writes: vec![
            put(layer, "/items/7", 200),
            put(layer, "/variants", 200),
            Command::Expire(Key::Stale(710)),
            Command::ExpireTag("expired".into()),
            // The expiry takes the place of the removal in the list of purges, but must not bring the value back.
            Command::PurgeTag("removed first".into()),
            Command::ExpireTag("removed first".into()),
        ],
        results: vec![
            (get(layer, "/items/7"), Expired),
            (get(layer, "/lists/7"), Expired),
            (get(layer, "/lists/8"), Kept),
            (variant(layer, "/variants"), Expired),
            (Read::Value(710, &[]), Expired),
            (Read::Value(711, &["expired"]), Expired),
            (Read::Value(712, &["removed first"]), Removed),
        ],
    }]
}

fn failed_writes() -> Vec<Sample> {
    let layer = &Layer::Rules;
    vec![Sample {
        writes: vec![put(&Layer::Plain, "/failed", 500), put(layer, "/uploads/failed", 500)],
        results: vec![(get(&Layer::Plain, "/failed"), InDoubt), (get(layer, "/files/failed"), InDoubt)],
    }]
}

/// Returns the samples for `Group::write`.
fn group_writes() -> Vec<Sample> {
    vec![Sample {
        writes: [Key::Number(720), Key::Settling(721)].map(|key| call(Method::Write, key, Some("committed"))).into(),
        results: vec![
            (Read::Value(720, &[]), Removed),
            (Read::SettlingValue(721), Settling),
            (Read::Value(722, &[]), Kept),
        ],
    }]
}

/// Returns the samples for `Group::write_many`, and for the `writes` of a gRPC layer.
fn wide_writes() -> Vec<Sample> {
    let file = json!({ "ttl": "1day", "methods": ["/shop.Stock/Count"], "writes": ["/shop.Stock/Add"] });
    let layer = &Layer::GrpcFromFile(file.to_string());
    let add = Command::Request { request: grpc_call(layer, "/shop.Stock/Add"), page: grpc_reply("") };
    vec![
        Sample {
            writes: vec![Command::WriteMany(vec![Key::Number(730), Key::Number(731)])],
            results: vec![
                (Read::Value(730, &[]), Removed),
                (Read::Value(731, &[]), Removed),
                (Read::Value(732, &[]), Kept),
            ],
        },
        Sample { writes: vec![add], results: vec![(Read::Reply(grpc_call(layer, "/shop.Stock/Count")), Removed)] },
    ]
}

/// Returns samples for the section `invalidation` of settings files, whose meaning `Debug` does not show.
fn from_files() -> Vec<Sample> {
    let file = |section| json!({ "ttl": "1day", "stale_while_revalidate": "1day", "invalidation": section });
    let everything = &Layer::FromFile(file(json!({ "everything": true })).to_string());
    let rules = json!({ "expiring": true, "rules": "PUT /items/{id}=/lists,/lists/7;/login=" });
    let rules = &Layer::FromFile(file(rules).to_string());
    let mut grpc = file(json!({ "expiring": true, "rules": ["/shop.Prices/Set*=/shop.Prices/Get*,/shop.Cart/Total"] }));
    grpc["methods"] = json!("/shop.Prices/Get*, /shop.Cart/*");

    vec![
        Sample {
            writes: vec![put(everything, "/no-rule", 200), put(rules, "/items/7", 200)],
            results: vec![
                (get(everything, "/everything"), Removed),
                (get(rules, "/lists/7"), Expired),
                (get(rules, "/lists/8"), Kept),
            ],
        },
        grpc_rule(&Layer::GrpcFromFile(grpc.to_string()), Expired),
    ]
}

fn all() -> Vec<Sample> {
    [rules(), windows(), expiries(), failed_writes(), from_files()].into_iter().flatten().collect()
}

fn results(samples: &[Sample]) -> impl Iterator<Item = &(Read, Effect)> {
    samples.iter().flat_map(|sample| &sample.results)
}

/// Makes both replicas cache the results of each sample, and `writer` apply its writes.
async fn apply(samples: &[Sample], reader: &Replica, writer: &Replica) {
    for Sample { writes, results } in samples {
        for (read, _) in results {
            assert_eq!(read.on(reader, "old").await.outcome, "led", "{read:?}");
            if !read.is_value() {
                read.on(writer, "old").await;
            }
            // Otherwise a result that was never stored would pass for a removed one.
            read.assert_shows(Kept, reader).await;
            read.assert_shows(Kept, writer).await;
        }

        for write in writes {
            writer.ask::<serde_json::Value>(write.clone()).await;
        }
        writer.execute(Command::Drain).await;
    }
}

async fn assert_effects(samples: &[Sample], replica: &Replica) {
    for (read, effect) in results(samples) {
        read.assert_shows(*effect, replica).await;
    }
}

pub async fn write(replica: &Replica) {
    apply(&all(), replica, replica).await;
}

/// Fails if the hash of a rule's tag, a marker in the list of purges, the mark of an expired record or the times of writes change.
pub async fn assert_open(replica: &Replica) {
    for (read, effect) in results(&all()) {
        // The window of a write still counts for a page that is a miss anyway.
        let is_unchanged = read.is_value() || matches!(effect, Settling);
        read.assert_shows(if is_unchanged { *effect } else { Removed }, replica).await;
    }
}

/// The same for a replica that need not find the pages.
pub async fn assert_nothing_is_outdated(replica: &Replica) {
    for (read, effect) in results(&all()) {
        if read.is_value() {
            read.assert_shows(*effect, replica).await;
        } else if !matches!(effect, Kept) {
            read.assert_is_current(*effect, replica).await;
        }
    }
}

pub async fn write_by_group(replica: &Replica) {
    apply(&group_writes(), replica, replica).await;
}

/// Fails if a value returns that `Group::write` has removed, or if the window of that write is lost.
pub async fn assert_group_writes_open(replica: &Replica) {
    assert_effects(&group_writes(), replica).await;
}

pub async fn write_wide(replica: &Replica) {
    apply(&wide_writes(), replica, replica).await;
}

/// Fails if a result returns that `Group::write_many` or a method in `writes` has removed.
pub async fn assert_wide_open(replica: &Replica) {
    assert_effects(&wide_writes(), replica).await;
}

/// Stores one response in the window of a write, and one outside any window.
pub async fn write_provisional(replica: &Replica) {
    replica.ask::<Served<Page>>(put(&Layer::Provisional, "/written", 200)).await;
    for path in ["/written", "/untouched"] {
        let page = page(&[("cache-control", "max-age=86400")], "old");
        assert_eq!(replica.request(&request(Layer::Provisional, "GET", path, &[], ""), &page).await.outcome, "led");
    }
}

/// Fails if the window of a write lets the page of another build stand in for a new one.
pub async fn assert_provisional_misses(replica: &Replica) {
    for path in ["/written", "/untouched"] {
        get(&Layer::Provisional, path).assert_shows(Removed, replica).await;
    }
}

impl MixedFleet<'_> {
    /// Fails if a write of `a` without a rule misses another page of its layer on `b`.
    pub async fn write_without_a_rule_reaches_all_pages(&self) {
        let layer = &Layer::DefaultReach;
        let results = vec![(get(layer, "/items/7"), Removed), (get(layer, "/list"), Removed)];
        self.assert_writes_reach_both(&[Sample { writes: vec![put(layer, "/items/7", 200)], results }]).await;
    }

    /// Fails if `a` purges other tags than the responses of `b` have.
    pub async fn rules_reach_the_other(&self) {
        self.assert_writes_reach_both(&rules()).await;
        self.assert_writes_reach_both(&from_files()).await;

        let files = vec![(get(&Layer::Rules, "/files/x/y?raw"), Removed), (get(&Layer::Rules, "/files/x/z"), Kept)];
        self.assert_writes_reach_both(&[Sample {
            writes: vec![put(&Layer::Rules, "/files/x%2Fy", 200)],
            results: files,
        }])
        .await;

        // A layer that does not have the rule yet depends on the tags in the record.
        let without_rules = get(&Layer::Plain, "/profiles/bob");
        for replica in [&self.a, &self.b] {
            get(&Layer::Rules, "/profiles/bob").on(replica, "old").await;
        }
        without_rules.assert_shows(Kept, &self.b).await;
        self.a.ask::<Served<Page>>(put(&Layer::Rules, "/user", 200)).await;
        without_rules.assert_shows(Removed, &self.b).await;
    }

    /// Fails if `writes` or the `PurgeTags` of a call on `a` miss a reply that either replica has stored.
    pub async fn grpc_write_reaches_the_replies_of_the_other(&self) {
        let with_writes = Layer::GrpcWith(json!({ "writes": ["/shop.Catalog/Edit"] }).to_string());
        let find = |layer: &Layer, host: &str, tag: &str| {
            let mut call = grpc_call(layer, "/shop.Catalog/Find");
            call.uri = call.uri.replace("shop.example", host);
            call.headers.extend(lines(&[("x-theme", tag)]));
            call
        };
        let edit = async |headers: &[(&str, &str)]| {
            let mut reply = grpc_reply("");
            reply.headers.extend(lines(headers));
            self.a.request(&grpc_call(&with_writes, "/shop.Catalog/Edit"), &reply).await
        };

        let replies =
            [("shop.example", "tea", Removed), ("shop.internal", "tea", Removed), ("shop.example", "jam", Kept)];
        for (host, tag, _) in replies {
            let mut reply = grpc_reply("old");
            reply.headers.extend(lines(&[("cache-groups", &format!("\"{tag}\""))]));
            assert_eq!(self.b.request(&find(&Layer::Grpc, host, tag), &reply).await.outcome, "led");
            self.a.request(&find(&with_writes, host, tag), &reply).await;
            for replica in [&self.a, &self.b] {
                Read::Reply(find(&with_writes, host, tag)).assert_shows(Kept, replica).await;
            }
        }

        edit(&[("x-purge-tag", "tea")]).await;
        for (host, tag, effect) in replies {
            Read::Reply(find(&Layer::Grpc, host, tag)).assert_shows(effect, &self.b).await;
            Read::Reply(find(&with_writes, host, tag)).assert_is_current(effect, &self.a).await;
        }

        edit(&[]).await;
        for (host, tag, _) in replies {
            let read = Read::Reply(find(&with_writes, host, tag));
            for replica in [&self.b, &self.a] {
                assert_eq!(read.on(replica, "newer").await.content, "newer", "{read:?}");
            }
        }
    }

    /// Fails if `b` does not see a window that `a` has opened, or if the result that it stores meanwhile lasts for its whole TTL.
    pub async fn windows_reach_the_other(&self) {
        let samples = windows();
        self.assert_writes_reach_both(&samples).await;

        for (read, _) in results(&samples).filter(|(_, effect)| matches!(effect, Settling)) {
            for replica in [&self.a, &self.b] {
                until("newer in a window".to_owned(), async || read.on(replica, "newer").await.content).await;
            }
        }
    }

    /// Fails if `b` ignores an expiry by `a`, or takes it for a removal.
    pub async fn expiries_reach_the_other(&self) {
        self.assert_writes_reach_both(&expiries()).await;
    }

    /// Fails if the pages of `b` stay fresh after a write has failed on `a`.
    pub async fn failed_write_expires_the_pages_of_the_other(&self) {
        self.assert_writes_reach_both(&failed_writes()).await;
    }

    async fn assert_writes_reach_both(&self, samples: &[Sample]) {
        apply(samples, &self.b, &self.a).await;
        self.assert_effects_on_both(samples).await;
    }

    async fn assert_effects_on_both(&self, samples: &[Sample]) {
        assert_effects(samples, &self.b).await;
        for (read, effect) in results(samples) {
            read.assert_is_current(*effect, &self.a).await;
        }
    }
}
