//! The server of `docs/grpc-and-clients.md`, with tonic's generated client.

use std::time::Duration;

use rustix::process::Signal;
use support::{MS, wait::until};
use tokio::task::JoinSet;
use tonic::{
    Code, Request,
    transport::{Channel, Endpoint},
};

use crate::{
    fleet::{COMMITS, Fleet},
    proto::{Price, Product, shop_client::ShopClient},
};

const ADA: &str = "ada.signed";
const BOB: &str = "bob.signed";

/// The connections of a replica's pool, which is sqlx's default.
const POOL: i64 = 10;

/// A user's connection to one replica, under one of two host names.
#[derive(Clone)]
struct Client {
    shop: ShopClient<Channel>,
    token: &'static str,
    deadline: Option<Duration>,
}

impl Client {
    fn new(fleet: &Fleet, replica: usize, token: &'static str) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{}", fleet.replicas[replica].address)).unwrap();
        let host = ["http://shop.test", "http://shop.internal"][replica].parse().unwrap();
        Self { shop: ShopClient::new(endpoint.origin(host).connect_lazy()), token, deadline: None }
    }

    fn call<T>(&self, message: T) -> Request<T> {
        let mut call = Request::new(message);
        call.metadata_mut().insert("authorization", format!("Bearer {}", self.token).parse().unwrap());
        self.deadline.inspect(|deadline| call.set_timeout(*deadline));
        call
    }

    async fn price(&self, id: i64) -> Result<i64, Code> {
        cents(self.shop.clone().get_price(self.call(Product { id })).await)
    }

    async fn quote(&self, id: i64) -> Result<i64, Code> {
        cents(self.shop.clone().get_quote(self.call(Product { id })).await)
    }

    async fn set(self, id: i64, new: i64) -> Result<i64, Code> {
        cents(self.shop.clone().set_price(self.call(Price { id, cents: new })).await)
    }
}

fn cents(reply: tonic::Result<tonic::Response<Price>>) -> Result<i64, Code> {
    reply.map(|reply| reply.into_inner().cents).map_err(|status| status.code())
}

/// Returns the price of a product, and the quotes for Ada and Bob.
async fn replies(fleet: &Fleet, replica: usize, id: i64) -> [i64; 3] {
    let [ada, bob] = [ADA, BOB].map(|token| Client::new(fleet, replica, token));
    [bob.price(id).await, ada.quote(id).await, bob.quote(id).await].map(Result::unwrap)
}

fn for_price(cents: i64) -> [i64; 3] {
    [cents, cents - 10, cents - 20]
}

/// Starts the replicas, and caches the replies about the first two products on both.
async fn warm_fleet() -> Fleet {
    let fleet = Fleet::start("grpc").await;
    for (replica, id) in [(0, 1), (1, 1), (0, 2), (1, 2)] {
        assert_eq!(replies(&fleet, replica, id).await, for_price(100));
    }
    fleet
}

/// Fails if a user receives another's quote, if the public price is not shared, or if a hit skips the authentication.
#[tokio::test]
async fn server_shares_only_the_public_method_among_users() {
    let fleet = warm_fleet().await;
    assert_eq!(Client::new(&fleet, 0, ADA).price(1).await, Ok(100));
    assert_eq!(replies(&fleet, 1, 1).await, for_price(100));
    // Each host has one price and two quotes for each product.
    assert_eq!(fleet.count("loads").await, 12);

    let stranger = Client::new(&fleet, 0, "ada.forged");
    assert_eq!([stranger.price(1).await, stranger.quote(1).await], [Err(Code::Unauthenticated); 2]);
    assert_eq!(Client::new(&fleet, 0, BOB).set(1, 1).await, Err(Code::PermissionDenied));
    assert_eq!(replies(&fleet, 0, 1).await, for_price(100));
    assert_eq!(fleet.count("loads").await, 12);
    assert!(!fleet.log().contains("the layer"), "{}", fleet.log());
}

/// Fails if the status of a write overtakes its purge on a slow Redis, or if the purge reaches another product.
#[tokio::test]
async fn server_invalidates_the_tagged_replies_on_both_hosts() {
    let fleet = warm_fleet().await;
    fleet.link.delay(100 * MS);
    assert_eq!(Client::new(&fleet, 0, ADA).set(1, 200).await, Ok(200));

    for replica in [1, 0] {
        assert_eq!(replies(&fleet, replica, 1).await, for_price(200));
    }
    let loads = fleet.count("loads").await;
    assert_eq!(replies(&fleet, 1, 2).await, for_price(100));
    assert_eq!(fleet.count("loads").await, loads);
}

/// Fails if a deadline that passes during the commit leaves a reply outdated, also after the client has retried.
#[tokio::test]
async fn server_invalidates_after_a_deadline_during_the_commit() {
    let fleet = warm_fleet().await;
    let hasty = Client { deadline: Some(1000 * MS), ..Client::new(&fleet, 0, ADA) };

    let commits = fleet.hold(COMMITS).await;
    for _ in 0..2 {
        assert!(matches!(hasty.clone().set(1, 200).await, Err(Code::Cancelled | Code::DeadlineExceeded)));
        // An invalidation at the deadline would come too early, and these reads would cache the old price again.
        assert_eq!(replies(&fleet, 1, 1).await, for_price(100));
    }
    commits.release().await;

    // Waits for the commit. The row is the reference, because a deadline can also pass before the handler starts.
    fleet.execute("BEGIN; LOCK products; COMMIT").await;
    let stored = async || for_price(fleet.number("SELECT cents FROM products WHERE id = 1").await);
    for replica in [0, 1] {
        until(true, async || replies(&fleet, replica, 1).await == stored().await).await;
    }
}

/// Fails if writes that hang keep the whole pool after their clients have left.
#[tokio::test]
async fn server_frees_the_connections_of_hung_writes() {
    let fleet = Fleet::start("grpc").await;
    let ada = Client::new(&fleet, 0, ADA);

    let _row = fleet.hold("SELECT FROM products WHERE id = 1 FOR UPDATE").await;
    let mut writes: JoinSet<_> = (0..POOL).map(|_| ada.clone().set(1, 200)).collect();
    let has_begun = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'UPDATE products%'";
    until(true, async || fleet.number(has_begun).await > 0).await;
    writes.shutdown().await;

    fleet.until_blocked(0).await;
    assert_eq!(ada.price(3).await, Ok(100));
}

/// Fails if a replica exits before it has purged for a write whose client has left.
#[tokio::test]
async fn server_invalidates_after_sigterm_during_the_commit() {
    let mut fleet = warm_fleet().await;
    let commits = fleet.hold(COMMITS).await;
    let write = tokio::spawn(Client::new(&fleet, 0, ADA).set(1, 200));
    fleet.until_blocked(1).await;
    write.abort();

    fleet.replicas[0].signal(Signal::TERM);
    until(true, async || tokio::net::TcpStream::connect(&fleet.replicas[0].address).await.is_err()).await;
    commits.release().await;
    fleet.replicas[0].until_exit().await;
    assert_eq!(replies(&fleet, 1, 1).await, for_price(200));
}
