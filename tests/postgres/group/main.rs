//! The handlers that open `docs/group.md`, on two replicas.

mod recipe;

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
};
use sqlx::{PgPool, query_scalar, raw_sql};
use support::{
    MS, Server,
    postgres::Postgres,
    wait::{PATIENCE, Polling},
};
use tokio::task::JoinSet;
use tower::ServiceExt;
use tower_singleflight::backend::Redis;
use uuid::Uuid;

use self::recipe::{UserId, router};

const MEMBER: i64 = 1;
const STRANGER: i64 = 2;

/// The view counts the queries that read it.
const SCHEMA: &str = "
    CREATE TABLE stored (id uuid PRIMARY KEY, text text);
    CREATE SEQUENCE loads;
    CREATE VIEW notes AS SELECT * FROM stored WHERE (SELECT nextval('loads')) > 0;
    CREATE TABLE grants AS SELECT 1::int8 AS user_id, '00000000-0000-0000-0000-000000000000'::uuid AS note_id";

const LOADS: &str = "SELECT last_value - 1 + is_called::int FROM loads";
const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";

const POLLING: Polling = Polling { timeout: PATIENCE, max_interval: MS.saturating_mul(50) };

struct Fleet {
    replicas: Vec<Router>,
    admin: PgPool,
    _redis: Server,
    _postgres: Postgres,
}

impl Fleet {
    async fn start() -> Self {
        let postgres = Postgres::start(30);
        let admin = PgPool::connect(&postgres.url).await.unwrap();
        raw_sql(SCHEMA).execute(&admin).await.unwrap();

        let server = Server::start();
        let mut replicas = Vec::new();
        for _ in 0..2 {
            let redis = Redis::builder("notes").budget(PATIENCE).command_timeout(PATIENCE).connect(&server.url()).await;
            replicas.push(router(&postgres.url, redis.unwrap()).await.unwrap());
        }
        Self { replicas, admin, _redis: server, _postgres: postgres }
    }

    /// Returns the status and the body. Clients alternate between the replicas.
    fn send(&self, client: usize, user: i64, method: &str, body: &'static str) -> impl Future<Output = String> + use<> {
        let request = Request::builder().method(method).uri(format!("/notes/{}", Uuid::nil())).extension(UserId(user));
        let response = self.replicas[client % 2].clone().oneshot(request.body(Body::from(body)).unwrap());
        async {
            let (head, body) = response.await.unwrap().into_parts();
            let body = to_bytes(body, usize::MAX).await.unwrap();
            format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body)).trim().to_owned()
        }
    }

    fn burst(&self, clients: usize, method: &str, body: &'static str) -> JoinSet<String> {
        (0..clients).map(|client| self.send(client, MEMBER, method, body)).collect()
    }

    async fn read_both(&self) -> Vec<String> {
        self.burst(2, "GET", "").join_all().await
    }

    async fn count(&self, sql: &str) -> i64 {
        query_scalar(sql).fetch_one(&self.admin).await.unwrap()
    }

    /// Sends 30 requests, whose first ones hold all ten connections before any of them has passed its permission check.
    async fn exhaust_pools(&self, method: &str, body: &'static str) -> Vec<String> {
        let mut lock = self.admin.begin().await.unwrap();
        raw_sql("LOCK TABLE grants").execute(&mut *lock).await.unwrap();
        let clients = self.burst(30, method, body);
        POLLING.until(10, async || self.count(BLOCKED).await).await;
        lock.commit().await.unwrap();
        clients.join_all().await
    }
}

/// Fails if the guide opens with other code than is tested here.
#[test]
fn guide_has_the_recipe() {
    let (_, recipe) = include_str!("recipe.rs").split_once("\n\n").unwrap();
    let first_block = include_str!("../../../docs/group.md").split("```").nth(1).unwrap();
    assert_eq!(first_block, format!("rust,ignore\n{}", recipe.replace("pub(super) ", "")));
}

/// Fails if a reader or a writer needs a second connection, if not-found is not shared or outlives a write, or if a hit skips the check.
#[tokio::test]
async fn handlers_share_a_query_while_they_hold_all_connections() {
    let fleet = Fleet::start().await;
    assert_eq!(fleet.exhaust_pools("GET", "").await, ["404"; 30]);
    assert_eq!(fleet.count(LOADS).await, 1);

    assert_eq!(fleet.exhaust_pools("PUT", "draft").await, ["200"; 30]);
    assert_eq!(fleet.read_both().await, ["200 draft"; 2]);
    assert_eq!(fleet.send(0, STRANGER, "GET", "").await, "403");
    assert_eq!(fleet.send(0, STRANGER, "PUT", "spam").await, "403");

    assert_eq!(fleet.send(0, MEMBER, "PUT", "final").await, "200");
    assert_eq!(fleet.send(1, MEMBER, "GET", "").await, "200 final");
}

/// Fails if the old row stays cached when the database commits after the writers have left.
#[tokio::test]
async fn commit_shows_after_its_clients_have_left() {
    let fleet = Fleet::start().await;
    raw_sql("INSERT INTO stored SELECT note_id, 'old' FROM grants").execute(&fleet.admin).await.unwrap();
    assert_eq!(fleet.read_both().await, ["200 old"; 2]);

    let mut lock = fleet.admin.begin().await.unwrap();
    raw_sql("SELECT FROM stored FOR UPDATE").execute(&mut *lock).await.unwrap();
    let mut writers = fleet.burst(4, "PUT", "new");
    POLLING.until(4, async || fleet.count(BLOCKED).await).await;
    // hyper drops the handler of a client that disconnects.
    writers.shutdown().await;

    // The old row is cached again, so a single removal at the drop would not be enough.
    let loads = fleet.count(LOADS).await;
    let is_reloaded = async || {
        assert_eq!(fleet.read_both().await, ["200 old"; 2]);
        fleet.count(LOADS).await > loads
    };
    POLLING.until(true, is_reloaded).await;

    lock.commit().await.unwrap();
    POLLING.until(true, async || fleet.read_both().await == ["200 new"; 2]).await;
}
