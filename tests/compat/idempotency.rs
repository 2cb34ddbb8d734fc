//! Idempotency keys: a retry that reaches the other version must not run the handler again.

use support::Server;

use crate::{
    commands::{Command, Layer, Page, Request, Served},
    fixture::Fixture,
    fleet::MixedFleet,
    observe::{Messages, until},
    process::Replica,
    samples::{assert_whole, lines, noise, page, request},
};

const PAYMENT: &str = r#"{"cents": 250}"#;

fn attempt(account: &str, key: &str, method: &str, path: &str, body: &str) -> Request {
    request(Layer::Idempotent, method, path, &[("x-account", account), ("idempotency-key", key)], body)
}

fn payment(key: &str) -> Request {
    attempt("ada", key, "POST", "/payments", PAYMENT)
}

/// Returns a multipart request. Its file contains the delimiter `--first` inside a line, where it counts as content.
fn upload(boundary: &str, text: &str) -> Request {
    let part = format!("Content-Disposition: form-data; name=\"file\"\r\n\r\n{text} --first");
    let mut upload =
        attempt("ada", "upload", "POST", "/receipts", &format!("--{boundary}\r\n{part}\r\n--{boundary}--\r\n"));
    upload.headers.push(("content-type".into(), format!("multipart/form-data; boundary={boundary}")));
    upload
}

/// Requests with their stored responses.
fn completed() -> Vec<(Request, Page)> {
    let headers = [("location", "/payments/7"), ("set-cookie", "a=1"), ("set-cookie", "b=2"), ("x-city", "Århus")];
    vec![
        (payment("paid"), Page { status: 201, ..page(&headers, "payment 7") }),
        (attempt("bob", "paid", "POST", "/payments", PAYMENT), page(&[], "of another account")),
        (payment(r#""a \"quoted\" key""#), page(&[], "with a quoted key")),
        (payment("failed"), Page { status: 502, ..page(&[], "an error") }),
        (payment("trailers"), Page { trailers: lines(&[("x-checksum", "7")]), ..page(&[], "with trailers") }),
        (payment("large"), page(&[], &noise(10_000))),
        (attempt("ada", "query", "PATCH", "/payments/7?b=%20&a=1", "Århus"), page(&[], "with a query")),
        (attempt("ada", "empty", "DELETE", "/payments/7", ""), Page { status: 204, ..page(&[], "") }),
        (attempt("ada", "nested", "PUT", "/nested/payments", PAYMENT), page(&[], "below a prefix")),
    ]
}

/// Leaves a key in each state that outlasts its request.
pub async fn write(replica: &Replica) {
    for (request, page) in completed() {
        assert_whole(replica.request(&request, &page).await.content, &page);
    }
    replica.request(&payment("withdrawn"), &Page { status: 400, ..page(&[], "no effect") }).await;

    for key in ["unknown", "resolved", "released"] {
        let command = Command::Request { request: payment(key), page: page(&[], "breaks off") };
        replica.try_ask::<Served<Page>>(&command).await.expect_err("its outcome is unknown");
    }
    assert_eq!(resolve(replica, "resolved", Some("by an operator")).await, "Unknown");
    assert_eq!(resolve(replica, "released", None).await, "Unknown");
}

/// Fails if the name of a key, the fingerprint of a request, the fields of an entry or the format of a response change.
pub async fn assert_open(replica: &Replica, fixture: Fixture) {
    // Version 0.1 stored a 502 as a response. Later versions record an unknown outcome.
    let replays_errors = fixture <= Fixture::Flights;
    let again = page(&[], "a second effect");
    let send = async |request: Request| replica.request(&request, &again).await.content;
    let executions = replica.executions().await;

    for (request, page) in completed() {
        match send(request).await {
            retry if page.status == 502 && !replays_errors => assert_problem(&retry, 500, "outcome-unknown"),
            retry => assert_replayed(retry, &page),
        }
    }
    assert_replayed(send(payment("resolved")).await, &page(&[], "by an operator"));
    assert_problem(&send(payment("unknown")).await, 500, "outcome-unknown");

    // Neither the host, other headers, nor the quotes of the key are part of the fingerprint.
    let mut retry = Request { uri: "http://web-2.internal/payments".into(), ..payment("\"paid\"") };
    retry.headers.extend(lines(&[("content-type", "application/json"), ("user-agent", "another")]));
    assert_replayed(send(retry).await, &completed()[0].1);

    for (method, path, body) in [
        ("PUT", "/payments", PAYMENT),
        ("POST", "/refunds", PAYMENT),
        ("POST", "/payments?a", PAYMENT),
        ("POST", "/payments", "{}"),
    ] {
        assert_problem(&send(attempt("ada", "paid", method, path, body)).await, 422, "key-reused");
    }
    assert_eq!(replica.executions().await, executions, "a retry has run the handler");

    for key in ["withdrawn", "released"] {
        assert_whole(send(payment(key)).await, &again);
    }
    assert_eq!(resolve(replica, "unknown", Some("settled")).await, "Unknown");
    assert_replayed(send(payment("unknown")).await, &page(&[], "settled"));
}

/// Leaves a key with a multipart fingerprint, and a key whose response was too large.
pub async fn write_uploads(replica: &Replica) {
    send_upload(replica).await;
    replica.request(&payment("not stored"), &page(&[], &"x".repeat(30_000))).await;
}

/// Fails if the hash without the boundary, its field, or the substitute for a large response change.
pub async fn assert_uploads_open(replica: &Replica) {
    assert_upload_is_replayed(replica, "second").await;
    let retry = replica.request(&payment("not stored"), &page(&[], "a second effect")).await;
    assert_problem(&retry.content, 500, "response-too-large");
}

async fn send_upload(replica: &Replica) {
    replica.request(&upload("first", "a receipt"), &page(&[], "uploaded")).await;
}

/// Fails unless a retry with this boundary is replayed, and another file is refused.
async fn assert_upload_is_replayed(replica: &Replica, boundary: &str) {
    let send = async |text| replica.request(&upload(boundary, text), &page(&[], "a second effect")).await.content;
    assert_replayed(send("a receipt").await, &page(&[], "uploaded"));
    assert_problem(&send("another receipt").await, 422, "key-reused");
}

impl MixedFleet<'_> {
    /// Fails if `b` does not recognize a multipart request that `a` has executed.
    pub async fn multipart_retry_is_replayed(&self) {
        send_upload(&self.a).await;
        for boundary in ["first", "second"] {
            assert_upload_is_replayed(&self.b, boundary).await;
        }
    }

    /// Fails if `b` does not wait for a running attempt of `a`, or if `a` does not tell it about the end.
    pub async fn duplicate_waits_for_the_first_attempt(&self) {
        let Self { a, b, .. } = self;
        let receipt = Page { status: 201, ..page(&[("location", "/payments/8")], "of a") };
        let send =
            |replica: &Replica, page| replica.ask::<Served<Page>>(Command::Request { request: payment("twice"), page });
        let before = (a.executions().await, b.executions().await);
        let messages = Messages::record(&self.servers[0]).await;

        a.execute(Command::Hold(true)).await;
        let first = send(a, receipt.clone());
        until(before.0 + 1, async || a.executions().await).await;
        let other = attempt("ada", "twice", "POST", "/payments", "{}");
        assert_problem(&b.request(&other, &page(&[], "of b")).await.content, 422, "key-reused");

        let duplicate = send(b, page(&[], "of b"));
        let (server, entry) = self.running_attempt().await;
        let waiting = async || server.run::<Option<String>>(&["HGET", &entry, "w"]).await;
        until(true, async || waiting().await.is_some()).await;
        let inbox = waiting().await.expect("`b` still waits");
        a.execute(Command::Hold(false)).await;

        assert_whole(first.await.content, &receipt);
        assert_replayed(duplicate.await.content, &receipt);
        assert_eq!(b.executions().await, before.1);
        // The notice names the key by the digits in the name of its entry.
        let digest = entry.split(['{', '}']).nth(1).expect("the name has a hash tag");
        let is_notice = |channel: &str, message: &[u8]| {
            let digits: String = message.iter().map(|byte| format!("{byte:02x}")).collect();
            channel == inbox.trim_end() && digits.starts_with(&format!("02{digest}"))
        };
        messages.until("the notice for `b`", is_notice).await;
    }

    /// Fails if `b` runs the handler again, or cannot read what `a` has left in place of a response that was too large.
    pub async fn write_with_a_large_response_is_not_repeated(&self) {
        let Self { a, b, .. } = self;
        a.request(&payment("too large"), &page(&[], &"x".repeat(30_000))).await;
        let retry = b.request(&payment("too large"), &page(&[], "of b")).await.content;
        assert_problem(&retry, 500, "response-too-large");
    }

    /// Fails if `b` runs the handler again after the lease of `a` has ended, or cannot resolve its key. It kills `a`.
    pub async fn attempt_of_a_dead_replica_is_not_repeated(&self) {
        let Self { a, b, .. } = self;
        a.execute(Command::Hold(true)).await;
        let _never_ends = a.ask::<Served<Page>>(Command::Request { request: payment("dies"), page: page(&[], "of a") });
        until(1, async || a.executions().await).await;
        assert_eq!(resolve(b, "dies", None).await, "Running");

        a.kill();
        // The lease lasts a day, so its deadline is moved back by that time.
        let (server, entry) = self.running_attempt().await;
        let _: i64 = server.run(&["HINCRBY", &entry, "d", "-86400000000"]).await;

        let retry = async || b.request(&payment("dies"), &page(&[], "of b")).await.content;
        assert_problem(&retry().await, 500, "outcome-unknown");
        assert_eq!(resolve(b, "dies", Some("settled")).await, "Unknown");
        assert_replayed(retry().await, &page(&[], "settled"));
        assert_eq!(b.executions().await, 0);
    }

    /// Returns the entry that has an owner, with its server. All replicas read the same fields, so their names are fixed.
    async fn running_attempt(&self) -> (&Server, String) {
        for server in self.servers {
            for entry in server.run::<Vec<String>>(&["KEYS", "sf2:shop:*}:i"]).await {
                if server.run(&["HEXISTS", &entry, "o"]).await {
                    return (server, entry);
                }
            }
        }
        panic!("no attempt has a lease");
    }
}

/// Resolves or releases a key of Ada, and returns its previous state.
async fn resolve(replica: &Replica, key: &str, body: Option<&str>) -> String {
    replica.ask(Command::Resolve { scope: "ada".into(), key: key.into(), body: body.map(str::to_owned) }).await
}

#[track_caller]
fn assert_replayed(served: Page, page: &Page) {
    let is_replayed = served.headers.contains(&("idempotent-replayed".into(), "true".into()));
    assert!(is_replayed, "{:.50} is not replayed: {} {:.200}", page.body, served.status, served.body);
    assert_whole(served, page);
}

#[track_caller]
fn assert_problem(served: &Page, status: u16, name: &str) {
    let is_named = served.body.contains(&format!("urn:tower-singleflight:idempotency:{name}"));
    assert!(served.status == status && is_named, "expected {name}, got {served:?}");
}
