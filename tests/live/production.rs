//! The example `production`, which `docs/production.md` explains, on two replicas.

use std::{collections::BTreeMap, fs};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use reqwest::{Client, Method, Response};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::support::{
    PATIENCE, Server,
    example::{self, Example},
    until,
};

const REPLICAS: [usize; 2] = [0, 1];

struct Shop {
    replicas: [Example; 2],
    client: Client,
    /// Holds the database and the log of both replicas.
    files: TempDir,
}

/// A client of one replica.
#[derive(Clone, Copy)]
struct Visitor<'a> {
    shop: &'a Shop,
    replica: usize,
    cookie: Option<&'a str>,
}

struct Page {
    status: u16,
    cache_status: String,
    body: String,
}

impl Shop {
    async fn start(redis: &str) -> Self {
        let files = tempfile::tempdir().unwrap();
        let environment = [
            ("LISTEN", "127.0.0.1:0"),
            ("REDIS_URL", redis),
            // A busy machine must not look like an outage.
            ("REDIS_BUDGET_MS", "60000"),
            ("TMPDIR", files.path().to_str().unwrap()),
        ];
        let log = || fs::File::options().append(true).create(true).open(files.path().join("log")).unwrap();
        let start = || Example::start_logging("production", &[], &environment, log().into());
        Self { replicas: [start().await, start().await], client: Client::new(), files }
    }

    fn anonymous(&self, replica: usize) -> Visitor<'_> {
        Visitor { shop: self, replica, cookie: None }
    }

    /// Returns the cookie of a new session.
    async fn login(&self, name: &str) -> String {
        let response = self.anonymous(0).write(Method::POST, "/login", name).await;
        response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned()
    }

    async fn until_cached(&self, path: &str) {
        for replica in REPLICAS {
            until(true, async || self.anonymous(replica).get(path).await.is_hit()).await;
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.files.path().join("log")).unwrap()
    }
}

impl Visitor<'_> {
    async fn send(self, method: Method, path: &str, body: &str) -> Response {
        let url = format!("http://{}{path}", self.shop.replicas[self.replica].place);
        let mut request = self.shop.client.request(method, url).body(body.to_owned());
        if let Some(cookie) = self.cookie {
            request = request.header("cookie", cookie);
        }
        timeout(PATIENCE, request.send()).await.expect("a request hangs").unwrap()
    }

    async fn write(self, method: Method, path: &str, body: &str) -> Response {
        self.send(method, path, body).await.error_for_status().unwrap()
    }

    async fn get(self, path: &str) -> Page {
        let response = self.send(Method::GET, path, "").await;
        let cache_status = response.headers()["cache-status"].to_str().unwrap().to_owned();
        Page { status: response.status().as_u16(), cache_status, body: response.text().await.unwrap() }
    }
}

impl Page {
    fn is_hit(&self) -> bool {
        self.cache_status.starts_with("catalog; hit")
    }
}

/// What the public pages must show after the acknowledged writes.
struct Expected {
    products: BTreeMap<u64, String>,
    reviews: BTreeMap<u64, String>,
}

impl Expected {
    /// Returns the path and the body of each page that shows this product.
    fn pages(&self, id: u64) -> [(String, String); 3] {
        [
            ("/products?page=1".into(), self.products.iter().map(|(id, name)| format!("{id}: {name}\n")).collect()),
            (format!("/products/{id}"), self.products.get(&id).cloned().unwrap_or_default()),
            (format!("/products/{id}/reviews"), self.reviews.get(&id).cloned().unwrap_or_default()),
        ]
    }
}

/// Fails if the guide shows other settings than these tests run. Only its imports may differ from the example.
#[test]
fn guide_opens_with_the_settings_of_the_example() {
    let first_block = include_str!("../../docs/production.md").split("```").nth(1).unwrap();
    let excerpt = &first_block[first_block.find("\nconst ").unwrap()..];
    let example = include_str!("../../examples/production/main.rs");
    assert!(excerpt.contains("\npub fn cached("), "docs/production.md must open with the function `cached`");
    assert!(example.contains(excerpt), "copy the settings from the example into docs/production.md");
}

/// Fails if the guide shows another shutdown than these tests run. It leaves out only the line that prints the address.
#[test]
fn guide_ends_with_the_shutdown_of_the_example() {
    let last_block = include_str!("../../docs/production.md").rsplit("```").nth(1).unwrap();
    let (_, function) = last_block.split_once("\nasync fn serve(").expect("docs/production.md ends with `serve`");
    let (_, body) = function.split_once('\n').unwrap();
    let lines = include_str!("../../examples/production/main.rs").split_inclusive('\n');
    let example: String = lines.filter(|line| !line.contains("println!")).collect();
    assert!(body.contains("begin_shutdown") && example.contains(body), "copy the end of `main` into the guide");
}

/// Fails if a rule lacks a target, if the counter empties the cache, or if either router has the `Identity` of the other.
#[tokio::test]
async fn visitors_get_current_pages_mostly_from_the_cache() {
    const VISITS: usize = 400;
    example::build();
    let redis = Server::start();
    let shop = Shop::start(&redis.url()).await;
    shop.until_cached("/products").await;
    let users = [("ada", shop.login("ada").await), ("bob", shop.login("bob").await)];
    let mut expected = Expected { products: [(1, "tea".into()), (2, "coffee".into())].into(), reviews: [].into() };

    let mut random = StdRng::seed_from_u64(1);
    let mut hits = 0;
    for visit in 0..VISITS {
        let user = users.get(random.random_range(0..=users.len()));
        let visitor = Visitor { shop: &shop, replica: random.random_range(0..2), cookie: user.map(|user| &*user.1) };
        let id = random.random_range(1..=2);
        let text = format!("text {visit}");

        visitor.write(Method::POST, &format!("/products/{id}/views"), "").await;
        match (visit % 20, user) {
            (0, _) => {
                visitor.write(Method::PUT, &format!("/products/{id}"), &text).await;
                expected.products.insert(id, text);
            }
            (10, Some((name, _))) => {
                visitor.write(Method::POST, &format!("/account/reviews/{id}"), &text).await;
                *expected.reviews.entry(id).or_default() += &format!("{name}: {text}\n");
            }
            _ if visit % 200 == 99 => {
                visitor.write(Method::DELETE, &format!("/products/{id}"), "").await;
                expected.products.remove(&id);
            }
            _ => {}
        }

        let visitor = Visitor { replica: 1 - visitor.replica, ..visitor };
        for (path, body) in expected.pages(id) {
            let page = visitor.get(&path).await;
            assert_eq!(page.body, body, "{path} in visit {visit}: {}", page.cache_status);
            hits += usize::from(page.is_hit());
        }

        let account = visitor.get("/account").await;
        let own = user.map_or((401, String::new()), |(name, _)| (200, format!("signed in as {name}\n")));
        assert_eq!((account.status, account.body), own, "visit {visit}");
    }

    // `verify` reports after 5 s, which is also the job's interval.
    until(true, async || shop.log().contains(&format!("tallied {VISITS} views"))).await;
    shop.anonymous(0).write(Method::POST, "/products/1/views", "").await;
    until(true, async || shop.log().contains(&format!("tallied {} views", VISITS + 1))).await;

    let log = shop.log();
    let reads = 4 * VISITS;
    println!("{hits} of {reads} reads were hits, and {VISITS} were personal\n{log}");
    assert!(hits > reads / 2);
    assert!(log.lines().all(|line| line.contains("INFO")));
}

/// Fails if the job does not purge, or if a login, a view, a rule or the job invalidates an unrelated page.
#[tokio::test]
async fn job_and_rules_invalidate_only_their_pages() {
    example::build();
    let redis = Server::start();
    let shop = Shop::start(&redis.url()).await;
    shop.until_cached("/popular").await;
    shop.until_cached("/products/2").await;

    shop.login("ada").await;
    shop.anonymous(0).write(Method::PUT, "/products/1", "cocoa").await;
    shop.anonymous(1).write(Method::POST, "/products/2/views", "").await;
    until(true, async || shop.log().contains("tallied 1 views")).await;

    for replica in REPLICAS {
        assert_eq!(shop.anonymous(replica).get("/popular").await.body, "2: 1 views\n");
        assert!(shop.anonymous(replica).get("/products/2").await.is_hit());
    }
}

/// Fails if a customer can read the staff's page, or if the rule for reviews misses it.
#[tokio::test]
async fn staff_see_a_new_review_and_customers_are_refused() {
    example::build();
    let redis = Server::start();
    let shop = Shop::start(&redis.url()).await;
    let cookies = [shop.login("admin").await, shop.login("ada").await];
    let [admin, ada] = REPLICAS.map(|replica| Visitor { shop: &shop, replica, cookie: Some(&cookies[replica]) });
    until(true, async || admin.get("/staff/reviews").await.is_hit()).await;
    assert_eq!(ada.send(Method::GET, "/staff/reviews", "").await.status(), 403);

    ada.write(Method::POST, "/account/reviews/1", "good").await;
    assert_eq!(admin.get("/staff/reviews").await.body, "1: ada: good\n");
}

/// Fails if `SIGTERM` kills the process, or if the job keeps it alive.
#[tokio::test]
async fn sigterm_stops_the_program() {
    example::build();
    let redis = Server::start();
    let mut shop = Shop::start(&redis.url()).await;
    shop.until_cached("/products").await;

    shop.replicas[0].signal(Signal::TERM);
    assert!(timeout(PATIENCE, shop.replicas[0].ended()).await.expect("it stops after SIGTERM").success());
}

/// Fails if `SIGTERM` cuts off a write, or if the other replica keeps the page that the write has changed.
#[tokio::test]
async fn write_that_spans_the_shutdown_is_answered_and_invalidates() {
    example::build();
    let redis = Server::start();
    let mut shop = Shop::start(&redis.url()).await;
    shop.until_cached("/products").await;

    // The interim response shows that the handler is waiting for the body.
    let address = shop.replicas[0].place.clone();
    let mut client = TcpStream::connect(&address).await.unwrap();
    let host = &shop.replicas[1].place;
    let head = format!("PUT /products/1 HTTP/1.1\r\nhost: {host}\r\nexpect: 100-continue\r\ncontent-length: 5\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut interim = [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()];
    timeout(PATIENCE, client.read_exact(&mut interim)).await.expect("the handler starts").unwrap();

    shop.replicas[0].signal(Signal::TERM);
    until(true, async || TcpStream::connect(&address).await.is_err()).await;
    client.write_all(b"cocoa").await.unwrap();
    let mut response = String::new();
    timeout(PATIENCE, client.read_to_string(&mut response)).await.expect("the write ends").unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    assert!(timeout(PATIENCE, shop.replicas[0].ended()).await.expect("it stops after the write").success());
    assert_eq!(shop.anonymous(1).get("/products").await.body, "1: cocoa\n2: coffee\n");
}

/// Fails if a replica misses the write of the other one, as with an outage cache, or if a login, a write or a personal page needs Redis.
#[tokio::test]
async fn site_answers_while_redis_is_down() {
    example::build();
    let mut redis = Server::start();
    let shop = Shop::start(&redis.url()).await;
    shop.until_cached("/products/1/reviews").await;

    redis.kill();
    let cookie = shop.login("ada").await;
    let ada = Visitor { shop: &shop, replica: 1, cookie: Some(&cookie) };
    assert_eq!(shop.anonymous(0).get("/products/1/reviews").await.body, "");

    ada.write(Method::POST, "/account/reviews/1", "good").await;
    assert_eq!(shop.anonymous(0).get("/products/1/reviews").await.body, "ada: good\n");
    assert_eq!(ada.get("/account").await.body, "signed in as ada\n");
}
