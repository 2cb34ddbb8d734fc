//! Edits an article while readers request it and its list from two replicas, which read from a lagging standby.
//!
//! The durations depend on the machine, so they are only printed.

mod fleet;

use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use sqlx::{PgPool, query_scalar, raw_sql};
use support::{MS, postgres::Postgres, wait::Polling};
use tokio::time::sleep;

use self::fleet::{Fleet, Request};

const LAG: Duration = Duration::from_millis(300);

/// Ten minutes, so that no page becomes new merely because the window has ended.
const SETTLE_MS: &str = "600000";

/// Far below the window and the TTL.
const PATIENCE: Duration = Duration::from_secs(60);

const WRITES: usize = 3;

/// The write's own URI, and a target of its rule.
const PAGES: [&str; 2] = ["/articles/hello", "/articles?limit=10"];

/// The pause between two rounds, each of which reads all pages from both replicas.
const PACE: Duration = Duration::from_millis(10);

/// For how many rounds a page must stay old, after the standby has applied the write, to count as stuck.
const STUCK_ROUNDS: usize = 40;

struct Servers {
    primary: Postgres,
    standby: Postgres,
    on_primary: PgPool,
    on_standby: PgPool,
}

/// Two replicas with one article.
struct Blog<'a> {
    fleet: Fleet,
    servers: &'a Servers,
}

/// What the readers have seen after the response to a write.
#[derive(Default)]
struct Seen {
    old_reads: usize,
    /// The time until the first round without an old page began, or `None` if the pages are stuck.
    old_for: Option<Duration>,
    queries: usize,
}

impl Servers {
    async fn start() -> Self {
        let primary = Postgres::start(100);
        let standby = primary.standby(LAG);
        let on_primary = PgPool::connect(&primary.url).await.unwrap();
        let on_standby = PgPool::connect(&standby.url).await.unwrap();
        Self { primary, standby, on_primary, on_standby }
    }

    /// Returns whether the standby shows the article with this body.
    async fn has_applied(&self, body: &str) -> bool {
        let shown = query_scalar::<_, String>("SELECT body FROM articles").fetch_one(&self.on_standby).await;
        shown.unwrap() == body
    }

    /// Waits until the standby has applied all commits so far.
    async fn catch_up(&self) {
        let position: String =
            query_scalar("SELECT pg_current_wal_flush_lsn()::text").fetch_one(&self.on_primary).await.unwrap();
        let has_arrived = async || {
            let query = query_scalar("SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn").bind(&position);
            query.fetch_one(&self.on_standby).await.unwrap()
        };
        Polling { timeout: PATIENCE, max_interval: 20 * MS }.until(true, has_arrived).await;
    }

    async fn pause_standby(&self) {
        raw_sql("SELECT pg_wal_replay_pause()").execute(&self.on_standby).await.unwrap();
    }

    async fn resume_standby(&self) {
        raw_sql("SELECT pg_wal_replay_resume()").execute(&self.on_standby).await.unwrap();
    }
}

impl<'a> Blog<'a> {
    async fn start(flags: &[&str], servers: &'a Servers) -> Self {
        let fleet = Fleet::start(&[flags, &["--standby", &servers.standby.url]].concat(), &servers.primary).await;

        // Around the layer, so that no window is open before the first edit.
        let rows = "INSERT INTO users VALUES ('ada', 'first bio');
                    INSERT INTO articles (slug, author, topic, body) VALUES ('hello', 'ada', 'rust', 'draft')";
        raw_sql(rows).execute(&servers.on_primary).await.unwrap();
        servers.catch_up().await;
        Self { fleet, servers }
    }

    async fn read(&self, replica: usize, uri: &str) -> String {
        let request = Request { replica, method: Method::GET, uri: uri.into(), user: None, form: String::new() };
        let (status, page) = self.fleet.send(&request).await;
        assert_eq!(status, StatusCode::OK, "{uri}: {page}");
        page
    }

    /// Reads all pages from both replicas, and returns how many of them lack this body.
    async fn round(&self, body: &str) -> usize {
        let mut old = 0;
        for replica in 0..2 {
            for page in PAGES {
                old += usize::from(!self.read(replica, page).await.contains(body));
            }
        }
        old
    }

    /// Edits the article on one replica, with a reader beside the write.
    async fn edit(&self, replica: usize, body: &str) {
        let form = format!("topic=rust&body={body}");
        let write = Request { replica, method: Method::PUT, uri: PAGES[0].into(), user: Some("ada"), form };
        let reader = async {
            loop {
                self.round(body).await;
            }
        };
        tokio::select! {
            (status, _) = self.fleet.send(&write) => assert_eq!(status, StatusCode::NO_CONTENT),
            () = reader => {}
        }
    }

    /// Edits the article, and reads until the standby has the write and all pages show it, or for `max_rounds` beyond the former.
    async fn observe(&self, write: usize, max_rounds: usize) -> Seen {
        let body = format!("version-{write}");
        let queries = self.fleet.queries().await;

        // On a slow machine, the lag could otherwise pass before the first round has refilled the cache.
        self.servers.pause_standby().await;
        self.edit(write % 2, &body).await;
        let written = Instant::now();
        let mut seen = Seen { old_reads: self.round(&body).await, ..Seen::default() };
        seen.old_for = (seen.old_reads == 0).then_some(Duration::ZERO);
        self.servers.resume_standby().await;

        let mut rounds_since_applied = 0;
        while rounds_since_applied == 0 || (seen.old_for.is_none() && rounds_since_applied < max_rounds) {
            assert!(written.elapsed() < PATIENCE, "{body} does not appear");
            sleep(PACE).await;
            rounds_since_applied += usize::from(self.servers.has_applied(&body).await);

            let started = written.elapsed();
            let old = self.round(&body).await;
            seen.old_reads += old;
            seen.old_for = (old == 0).then(|| seen.old_for.unwrap_or(started));
        }
        seen.queries = self.fleet.queries().await - queries;
        seen
    }

    /// Observes several writes, and prints a line about them.
    async fn report(&self, name: &str, max_rounds: usize) -> Vec<Seen> {
        assert_eq!(self.round("draft").await, 0);
        let mut writes = Vec::new();
        for write in 0..WRITES {
            writes.push(self.observe(write, max_rounds).await);
        }

        let durations: Option<Vec<_>> = writes.iter().map(|seen| Some(seen.old_for?.as_millis())).collect();
        let old_for = durations.map_or("until the TTL".into(), |durations| format!("{durations:?} ms"));
        let old_reads: usize = writes.iter().map(|seen| seen.old_reads).sum();
        let queries: usize = writes.iter().map(|seen| seen.queries).sum();
        println!("  {name:<28} {old_reads:>4} old reads, {queries:>4} queries, old for {old_for}");
        writes
    }
}

/// Fails if `settle` lets a page from the lagging standby stay, or if a handler is not told of a write to its URI or its rule on any replica.
#[tokio::test]
async fn settle_ends_old_pages_and_the_primary_avoids_them() {
    let servers = Servers::start().await;
    println!("{WRITES} writes, with a standby that lags by {LAG:?}");

    let writes = Blog::start(&["--step", "no-layer"], &servers).await.report("no layer", usize::MAX).await;
    assert!(writes.iter().all(|seen| seen.old_reads > 0 && seen.old_for.is_some()));

    let writes = Blog::start(&[], &servers).await.report("layer", STUCK_ROUNDS).await;
    assert!(writes.iter().all(|seen| seen.old_for.is_none()), "this setup cannot show what `settle` does");

    let writes = Blog::start(&["--settle-ms", SETTLE_MS], &servers).await.report("settle", usize::MAX).await;
    assert!(writes.iter().all(|seen| seen.old_reads > 0 && seen.old_for.is_some()));

    let blog = Blog::start(&["--settle-ms", SETTLE_MS, "--primary-after-write"], &servers).await;
    let writes = blog.report("settle, primary after write", usize::MAX).await;
    assert_eq!(writes.iter().map(|seen| seen.old_reads).sum::<usize>(), 0);

    // A page that the edits have not outdated still comes from the standby.
    servers.pause_standby().await;
    raw_sql("UPDATE users SET bio = 'second bio'").execute(&servers.on_primary).await.unwrap();
    assert!(blog.read(0, "/profiles/ada").await.contains("first bio"));
}

/// Returns how many pages differ from those on the primary after a write, which the standby does not apply.
async fn outdated_pages(blog: &Blog<'_>, reference: &Fleet, (method, uri, form): (Method, &str, &str)) -> usize {
    let pages = [
        "/articles",
        "/articles/hello?full",
        "/articles/hello/comments?full",
        "/search?q=draft",
        "/topics",
        "/profiles/ada",
    ];
    let reads =
        pages.map(|uri| Request { replica: 1, method: Method::GET, uri: uri.into(), user: None, form: String::new() });
    for read in &reads {
        blog.fleet.send(read).await;
    }

    blog.servers.pause_standby().await;
    let write = Request { replica: 0, method, uri: uri.into(), user: Some("ada"), form: form.into() };
    assert_eq!(blog.fleet.send(&write).await.0, StatusCode::NO_CONTENT, "{write:?}");
    let mut outdated = 0;
    for read in &reads {
        outdated += usize::from(blog.fleet.send(read).await != reference.send(read).await);
    }
    blog.servers.resume_standby().await;
    outdated
}

/// Fails if a route stays on the standby although a write reaches it only by a tag, or if no route stays there.
#[tokio::test]
async fn tags_and_rules_hide_the_lag_after_each_write() {
    let servers = Servers::start().await;
    let reference = Fleet::start(&["--step", "no-layer"], &servers.primary).await;
    let start =
        async |step| Blog::start(&["--step", step, "--settle-ms", SETTLE_MS, "--primary-after-write"], &servers).await;

    let edit = (Method::PUT, "/articles/hello", "topic=go&body=final");
    assert_eq!(outdated_pages(&start("tags").await, &reference, edit.clone()).await, 4, "tags alone show the lag");

    for write in [
        edit,
        (Method::POST, "/articles", "slug=second&topic=go&body=draft"),
        (Method::PUT, "/articles/hello/favorite", ""),
        (Method::POST, "/articles/hello/comments", "body=nice"),
        (Method::PUT, "/user", "bio=new"),
        (Method::DELETE, "/articles/hello", ""),
    ] {
        // New replicas and a new Redis, because the window of an earlier write would hide a missing rule.
        assert_eq!(outdated_pages(&start("tags-and-rules").await, &reference, write.clone()).await, 0, "{write:?}");
    }

    let blog = start("tags-and-rules").await;
    servers.pause_standby().await;
    blog.edit(0, "final").await;
    raw_sql("UPDATE users SET bio = 'second bio'").execute(&servers.on_primary).await.unwrap();
    assert!(blog.read(0, "/profiles/ada").await.contains("first bio"));
}
