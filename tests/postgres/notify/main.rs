//! The recipe "Writes that go around the layer" of `docs/database.md`, with the trigger taken from that guide.

mod recipe;

use std::{future::pending, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{Path, Request, State},
    response::IntoResponse,
    routing::get,
};
use sqlx::{AssertSqlSafe, PgPool, postgres::PgListener, query_scalar, raw_sql};
use support::{LONG, MS, Server, postgres::Postgres, wait::Polling};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Notify,
};
use tower::ServiceExt;
use tower_singleflight::{CacheTags, SingleflightLayer, backend::Redis};

use self::recipe::purge_on_notify;

const GUIDE: &str = include_str!("../../../docs/database.md");

/// So that the speed of the machine decides nothing.
const PATIENCE: Duration = Duration::from_secs(60);

const TABLE: &str = "CREATE TABLE products (id int PRIMARY KEY, name text)";

/// A service that caches its pages for an hour, and never sees a write.
struct Shop {
    app: Router,
    pool: PgPool,
    redis: Server,
    postgres: Postgres,
}

impl Shop {
    async fn start() -> Self {
        let postgres = Postgres::start_with(30, "max_prepared_transactions = 1");
        let pool = PgPool::connect(&postgres.url).await.unwrap();
        let redis = Server::start();
        let routes = Router::new().route("/products", get(list)).route("/products/{id}", get(product));
        let app = routes.layer(layer(&redis).await).with_state(pool.clone());

        let shop = Self { app, pool, redis, postgres };
        shop.execute(TABLE).await;
        shop.execute("CREATE ROLE listener LOGIN").await;
        shop.execute("INSERT INTO products VALUES (1, 'hat'), (2, 'shoe')").await;
        shop.execute(block("sql")).await;
        shop
    }

    /// Starts the listener as another process would, and checks that it makes up for a write that came before it.
    async fn listen(&self, port: u16) {
        assert_eq!(self.read("/products/1").await, "hat");
        self.execute("UPDATE products SET name = 'cap' WHERE id = 1").await;
        assert_eq!(self.read("/products/1").await, "hat");

        let url = format!("postgres://listener@127.0.0.1:{port}/postgres");
        tokio::spawn(purge_on_notify(url, layer(&self.redis).await.handle()));
        self.await_page("/products/1", "cap").await;
    }

    async fn execute(&self, sql: &str) {
        raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    async fn execute_without_trigger(&self, sql: &str) {
        self.execute("ALTER TABLE products DISABLE TRIGGER purge").await;
        self.execute(sql).await;
        self.execute("ALTER TABLE products ENABLE ALWAYS TRIGGER purge").await;
    }

    /// Executes a write that changes a cached page, and returns how many messages about purges Redis has published for it.
    async fn messages_for(&self, sql: &str, path: &str, expected: &str) -> usize {
        assert_ne!(self.read(path).await, expected);
        self.redis.run::<()>(&["CONFIG", "RESETSTAT"]).await;
        self.execute(sql).await;

        // A read could miss the cache, and so show the write before its purge.
        let count = async || {
            let stats: String = self.redis.run(&["INFO", "commandstats"]).await;
            stats.split_once("cmdstat_publish:calls=")?.1.split_once(',')?.0.parse().ok()
        };
        polling().until(true, async || count().await.is_some()).await;
        self.await_page(path, expected).await;
        count().await.unwrap()
    }

    async fn read(&self, path: &str) -> String {
        let request = Request::get(path).header("host", "shop.test").body(Body::empty()).unwrap();
        let response = self.app.clone().oneshot(request).await.unwrap();
        String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap()
    }

    async fn await_page(&self, path: &str, expected: &str) {
        polling().until(expected.to_owned(), async || self.read(path).await).await;
    }
}

fn polling() -> Polling {
    Polling { timeout: PATIENCE, max_interval: 50 * MS }
}

async fn layer(server: &Server) -> SingleflightLayer {
    let redis = Redis::builder("shop").budget(PATIENCE).command_timeout(PATIENCE).connect(&server.url()).await;
    SingleflightLayer::new(redis.unwrap(), "pages").ttl(LONG)
}

async fn product(State(pool): State<PgPool>, Path(id): Path<i32>) -> impl IntoResponse {
    let name = query_scalar::<_, String>("SELECT name FROM products WHERE id = $1").bind(id).fetch_optional(&pool);
    (CacheTags::new([format!("product:{id}")]), name.await.unwrap().unwrap_or_default())
}

async fn list(State(pool): State<PgPool>) -> impl IntoResponse {
    let names = query_scalar::<_, String>("SELECT name FROM products ORDER BY id").fetch_all(&pool);
    (CacheTags::new(["products"]), names.await.unwrap().join(" "))
}

/// Returns the recipe's code block in this language.
fn block(language: &str) -> &'static str {
    let (_, section) = GUIDE.split_once("## Writes that go around the layer").unwrap();
    let (_, rest) = section.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// Returns the port of a relay. Upon `forget`, its open connections fall silent without closing, as behind a NAT that has dropped them.
async fn relay(upstream: u16, forget: Arc<Notify>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(("127.0.0.1", upstream)).await.unwrap();
            let forget = Arc::clone(&forget);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = forget.notified() => pending().await,
                    _ = copy_bidirectional(&mut client, &mut server) => {}
                }
            });
        }
    });
    port
}

/// Fails if the guide shows other code than is tested here.
#[test]
fn guide_has_the_recipe() {
    let (_, recipe) = include_str!("recipe.rs").split_once("\n\n").unwrap();
    assert_eq!(block("rust,ignore"), recipe.replace("pub(super) ", ""));
}

/// Fails if the trigger misses a kind of write, or if a notification purges more than its tags.
#[tokio::test]
async fn listener_purges_the_tags_of_each_write() {
    let shop = Shop::start().await;
    shop.listen(shop.postgres.port).await;

    // A change without a notification shows only if its page is purged along with others.
    assert_eq!(shop.read("/products/1").await, "cap");
    shop.execute_without_trigger("UPDATE products SET name = 'fez' WHERE id = 1").await;
    assert_eq!(shop.read("/products").await, "fez shoe");

    for (write, page, before, after, list) in [
        ("UPDATE products SET name = 'boot' WHERE id = 2", "/products/2", "shoe", "boot", "fez boot"),
        ("INSERT INTO products VALUES (3, 'sock')", "/products/3", "", "sock", "fez boot sock"),
        ("DELETE FROM products WHERE id = 2", "/products/2", "boot", "", "fez sock"),
        ("UPDATE products SET id = 2 WHERE id = 3", "/products/2", "", "sock", "fez sock"),
    ] {
        assert_eq!(shop.read(page).await, before);
        shop.execute(write).await;
        shop.await_page(page, after).await;
        shop.await_page("/products", list).await;
    }
    assert_eq!(shop.read("/products/1").await, "cap");
}

/// Fails if the listener purges once per notification, or misses a row of a bulk change.
#[tokio::test]
async fn listener_purges_once_per_transaction() {
    let shop = Shop::start().await;
    shop.execute_without_trigger("INSERT INTO products SELECT generate_series(3, 5000), 'sock'").await;
    shop.listen(shop.postgres.port).await;

    let one_purge = shop.messages_for("UPDATE products SET name = 'boot' WHERE id = 2", "/products/2", "boot").await;
    // `purge_all` repeats its message on a further channel, for clusters.
    let one_purge_all = one_purge + 1;
    for (write, page, after, messages) in [
        ("UPDATE products SET name = 'clog' WHERE id <= 500", "/products/500", "clog", one_purge),
        ("UPDATE products SET name = 'mule'", "/products/4000", "mule", one_purge_all),
        ("TRUNCATE products", "/products/2", "", one_purge_all),
    ] {
        assert_eq!(shop.messages_for(write, page, after).await, messages, "{write}");
    }
}

/// Fails if the trigger notifies for each row of a bulk change, or counts rows per statement or per connection.
#[tokio::test]
async fn trigger_bounds_the_notifications_of_a_transaction() {
    let shop = Shop::start().await;
    let mut listener = PgListener::connect(&shop.postgres.url).await.unwrap();
    listener.listen("purge").await.unwrap();
    let mut writer = shop.postgres.connect().await;

    for (write, expected) in [
        ("INSERT INTO products SELECT generate_series(3, 5000), 'sock'", (1002, true)),
        ("UPDATE products SET name = 'clog' WHERE id <= 1000", (1001, false)),
        ("DO $$ BEGIN FOR n IN 1..5000 LOOP DELETE FROM products WHERE id = n; END LOOP; END $$", (1002, true)),
    ] {
        raw_sql(AssertSqlSafe(format!("{write}; NOTIFY purge, 'end'"))).execute(&mut writer).await.unwrap();
        let mut tags = Vec::new();
        loop {
            match listener.recv().await.unwrap().payload() {
                "end" => break,
                tag => tags.push(tag.to_owned()),
            }
        }
        assert_eq!((tags.len(), tags.contains(&"*".into())), expected, "{write}");
    }
}

/// Fails without `ENABLE ALWAYS`, and with triggers per statement, which a subscriber does not fire for rows.
#[tokio::test]
async fn trigger_fires_on_a_logical_subscriber() {
    let shop = Shop::start().await;
    shop.listen(shop.postgres.port).await;
    let publisher = Postgres::start_with(10, "wal_level = logical");
    let mut writer = publisher.connect().await;
    raw_sql(AssertSqlSafe(format!("{TABLE}; CREATE PUBLICATION shop FOR TABLE products")))
        .execute(&mut writer)
        .await
        .unwrap();
    // The launcher would otherwise wait for up to 5 s before it starts the subscription's worker.
    shop.execute("ALTER SYSTEM SET wal_retrieve_retry_interval = 50").await;
    shop.execute("SELECT pg_reload_conf()").await;
    let url = &publisher.url;
    shop.execute(&format!("CREATE SUBSCRIPTION shop CONNECTION '{url}' PUBLICATION shop WITH (copy_data = false)"))
        .await;

    assert_eq!(shop.read("/products/3").await, "");
    for (write, after) in [("INSERT INTO products VALUES (3, 'sock')", "sock"), ("TRUNCATE products", "")] {
        raw_sql(write).execute(&mut writer).await.unwrap();
        shop.await_page("/products/3", after).await;
    }
}

/// Fails if the guide is wrong about the changes to partitions that fire no trigger, or about its remedy.
#[tokio::test]
async fn job_that_changes_partitions_must_notify() {
    const REMEDY: &str = "NOTIFY purge, '*'";
    assert!(GUIDE.contains(REMEDY));

    let shop = Shop::start().await;
    shop.execute("DROP FUNCTION purge_product CASCADE; ALTER TABLE products RENAME TO early").await;
    shop.execute(&format!("{TABLE} PARTITION BY RANGE (id)")).await;
    let attach = "ALTER TABLE products ATTACH PARTITION early FOR VALUES FROM (0) TO (100)";
    shop.execute(attach).await;
    shop.execute(block("sql")).await;
    shop.listen(shop.postgres.port).await;

    let mut listener = PgListener::connect(&shop.postgres.url).await.unwrap();
    listener.listen("purge").await.unwrap();
    for (job, after) in [("ALTER TABLE products DETACH PARTITION early", ""), (attach, "cap"), ("TRUNCATE early", "")] {
        shop.execute(&format!("{job}; NOTIFY purge, 'done'; {REMEDY}")).await;
        for expected in ["done", "*"] {
            assert_eq!(listener.recv().await.unwrap().payload(), expected, "{job}");
        }
        shop.await_page("/products/1", after).await;
    }
}

/// Fails if the guide states a cost that the trigger no longer has.
#[tokio::test]
async fn trigger_prevents_a_prepared_transaction() {
    let shop = Shop::start().await;
    let write = raw_sql("BEGIN; DELETE FROM products; PREPARE TRANSACTION 'order'");
    let error = write.execute(&shop.pool).await.unwrap_err();
    assert!(error.to_string().contains("NOTIFY"), "{error}");
}

/// Fails if the listener does not come back, or does not purge what it has missed.
#[tokio::test]
async fn listener_recovers_a_write_while_its_connection_is_terminated() {
    let shop = Shop::start().await;
    shop.listen(shop.postgres.port).await;
    assert_eq!(shop.read("/products/2").await, "shoe");

    // The listener cannot return before the write, however slow this test is.
    shop.execute("ALTER ROLE listener NOLOGIN").await;
    let terminate = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'listener'";
    polling().until(0_i64, async || query_scalar(terminate).fetch_one(&shop.pool).await.unwrap()).await;
    shop.execute("UPDATE products SET name = 'boot' WHERE id = 2").await;
    assert_eq!(shop.read("/products/2").await, "shoe");

    shop.execute("ALTER ROLE listener LOGIN").await;
    shop.await_page("/products/2", "boot").await;
    shop.execute("UPDATE products SET name = 'clog' WHERE id = 2").await;
    shop.await_page("/products/2", "clog").await;
}

/// Fails without the heartbeat: a listener sends nothing by itself, so it would wait forever.
#[tokio::test]
async fn listener_recovers_a_write_while_its_connection_is_silent() {
    let shop = Shop::start().await;
    let forget = Arc::new(Notify::new());
    shop.listen(relay(shop.postgres.port, Arc::clone(&forget)).await).await;
    assert_eq!(shop.read("/products/2").await, "shoe");

    forget.notify_waiters();
    shop.execute("UPDATE products SET name = 'boot' WHERE id = 2").await;
    shop.await_page("/products/2", "boot").await;
}
