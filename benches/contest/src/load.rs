//! The clients: an open loop that sends each request on time, whatever has become of the earlier ones.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use reqwest::{
    Method, RequestBuilder,
    header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout_at},
};

use crate::{
    oracle::{Oracle, stamp},
    standby::Progress,
    tally::{Outcome, Sample, Tally},
    workload::{Action, Arrival},
};

/// How long a client waits before it closes its connection.
pub const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Clients(Arc<Shared>);

struct Shared {
    http: reqwest::Client,
    addresses: [String; 2],
    /// Each request has these.
    headers: HeaderMap,
    oracle: Mutex<Oracle>,
    /// `None` if all reads go to the primary.
    standby: Option<Progress>,
}

impl Clients {
    pub fn new(
        addresses: [String; 2],
        further_headers: &[(&'static str, &'static str)],
        standby: Option<Progress>,
    ) -> Self {
        let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("blog.test"))]);
        for &(name, value) in further_headers {
            headers.insert(name, HeaderValue::from_static(value));
        }
        Self(Arc::new(Shared { http: http_client(), addresses, headers, oracle: Mutex::default(), standby }))
    }

    /// Sends the requests, but stops as soon as more than `max_failures` have failed.
    pub async fn offer(&self, arrivals: Vec<Arrival>, max_failures: usize) -> Tally {
        let start = Instant::now();
        let mut running = JoinSet::new();
        let mut samples = Vec::new();
        let mut failures = 0;

        for arrival in arrivals {
            sleep_until(start + arrival.after).await;
            running.spawn(self.clone().visit(start, arrival));
            while let Some(sample) = running.try_join_next().map(Result::unwrap) {
                failures += usize::from(sample.outcome == Outcome::Failed);
                samples.push(sample);
            }
            if failures > max_failures {
                break;
            }
        }

        samples.extend(running.join_all().await);
        Tally(samples)
    }

    async fn visit(self, start: Instant, Arrival { after, replica, action }: Arrival) -> Sample {
        let outcome = async {
            match action {
                Action::Read { uri } => self.read(replica, &uri).await,
                Action::Comment { article } => self.write(replica, Method::POST, article).await,
                Action::Edit { article } => self.write(replica, Method::PUT, article).await,
            }
        };

        // From the planned arrival, so that a late load generator cannot hide a delay.
        let deadline = start + after + TIMEOUT;
        let outcome = timeout_at(deadline, outcome).await.ok().flatten().filter(|_| Instant::now() <= deadline);
        Sample { after, latency: (start + after).elapsed(), outcome: outcome.unwrap_or(Outcome::Failed) }
    }

    /// Returns `None` if the request fails.
    pub async fn read(&self, replica: usize, uri: &str) -> Option<Outcome> {
        let start = Instant::now();
        let applied_until = self.0.standby.as_ref().map_or(start, Progress::applied_until);
        let page = send(self.request(replica, Method::GET, uri)).await?;

        Some(match self.0.oracle.lock().unwrap().outdated_at(&page) {
            Some(time) if time < applied_until => Outcome::OlderThanDatabase,
            Some(time) if time < start => Outcome::OldWithinLag,
            _ => Outcome::Current,
        })
    }

    /// Edits an article with `PUT`, or comments on it with `POST`.
    async fn write(&self, replica: usize, method: Method, article: usize) -> Option<Outcome> {
        let (part, uri) = match method {
            Method::PUT => (format!("a{article}"), format!("/articles/article-{article}")),
            _ => (format!("c{article}"), format!("/articles/article-{article}/comments")),
        };
        let version = self.0.oracle.lock().unwrap().begin(&part, Instant::now());

        // The author and the topic are those in seed.sql.
        let request = self
            .request(replica, method, &uri)
            .bearer_auth(format!("user-{}", article % 100))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(format!("topic=topic-{}&body={}+Some+new+text", article % 10, stamp(&part, version)));
        send(request).await?;

        self.0.oracle.lock().unwrap().acknowledge(&part, version, Instant::now());
        Some(Outcome::Written)
    }

    fn request(&self, replica: usize, method: Method, uri: &str) -> RequestBuilder {
        self.0
            .http
            .request(method, format!("http://{}{uri}", self.0.addresses[replica]))
            .headers(self.0.headers.clone())
    }
}

pub fn http_client() -> reqwest::Client {
    // Varnish closes a connection after 5 idle seconds, which would fail a request that is just being sent.
    reqwest::Client::builder().no_proxy().pool_idle_timeout(Duration::from_secs(4)).build().unwrap()
}

async fn send(request: RequestBuilder) -> Option<String> {
    request.send().await.ok()?.error_for_status().ok()?.text().await.ok()
}
