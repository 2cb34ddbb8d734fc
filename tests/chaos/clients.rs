//! Clients that send one request after the other, more often for a few reports than for the others.

use std::{
    fmt, mem,
    sync::{Arc, Mutex, RwLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::Deserialize;
use support::Fleet;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::fleet::Replica;

/// The number of clients of each replica.
const CLIENTS: usize = 12;

/// The number of reports.
const REPORTS: u64 = 50;

/// The time after which a client gives up.
const PATIENCE: Duration = Duration::from_secs(10);

/// The time between a response and the next request.
const THINK: Duration = Duration::from_millis(15);

/// The response to one request, or none.
pub struct Answer {
    /// The replica that received the request.
    pub replica: usize,
    pub sent: Instant,
    pub received: Instant,
    pub outcome: String,
    pub report: Result<Report, Problem>,
}

#[derive(Clone, Debug)]
pub enum Problem {
    /// The connection failed, or the response broke off.
    Lost(String),
    /// There was no response in time.
    Late,
    Wrong(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct Report {
    pub report: u64,
    /// The replica that made it.
    pub replica: String,
    pub execution: u64,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) => write!(f, "no response: {error}"),
            Self::Late => write!(f, "no response within {PATIENCE:?}"),
            Self::Wrong(response) => write!(f, "another response: {response}"),
        }
    }
}

pub struct Clients {
    answers: Arc<Mutex<Vec<Answer>>>,
    _tasks: JoinSet<()>,
}

impl Clients {
    pub fn start(fleet: &Fleet<Replica>, seed: u64) -> Self {
        let (answers, mut tasks) = (Arc::<Mutex<Vec<Answer>>>::default(), JoinSet::new());
        for (number, replica) in fleet.replicas.iter().enumerate() {
            for client in 0..CLIENTS {
                let random = StdRng::seed_from_u64(seed.wrapping_add((number * CLIENTS + client) as u64));
                tasks.spawn(client_of(number, Arc::clone(&replica.place), Arc::clone(&answers), random));
            }
        }
        Self { answers, _tasks: tasks }
    }

    /// Returns the answers since the last call.
    pub fn take(&self) -> Vec<Answer> {
        mem::take(&mut self.answers.lock().unwrap())
    }
}

async fn client_of(replica: usize, place: Arc<RwLock<String>>, answers: Arc<Mutex<Vec<Answer>>>, mut random: StdRng) {
    let client = Client::builder(TokioExecutor::new()).build_http();
    loop {
        sleep(THINK).await;
        let report = zipf(&mut random);
        let address = place.read().unwrap().clone();
        let target = format!("http://{address}/report/{report}");
        let request = Request::get(target).body(Empty::<Bytes>::new()).expect("an address");
        let sent = Instant::now();
        let response = async {
            let (head, body) =
                client.request(request).await.map_err(|error| Problem::Lost(error.to_string()))?.into_parts();
            let body = body.collect().await.map_err(|error| Problem::Lost(error.to_string()))?.to_bytes();
            let outcome = head.headers.get("x-outcome").and_then(|outcome| outcome.to_str().ok());
            match serde_json::from_slice::<Report>(&body) {
                Ok(got) if head.status == StatusCode::OK && got.report == report => {
                    Ok((outcome.unwrap_or_default().to_owned(), got))
                }
                _ => Err(Problem::Wrong(format!("{} {body:?}", head.status))),
            }
        };
        let (outcome, report) = match timeout(PATIENCE, response).await.unwrap_or(Err(Problem::Late)) {
            Ok((outcome, report)) => (outcome, Ok(report)),
            // The client can miss the end of a connection to a process that exits. Its timeout would be blamed on a later fault.
            Err(Problem::Late) if address != *place.read().unwrap() => {
                println!("not counted: a request timed out after its process had been replaced");
                continue;
            }
            Err(problem) => (String::new(), Err(problem)),
        };
        let answer = Answer { replica, sent, received: Instant::now(), outcome, report };
        answers.lock().unwrap().push(answer);
    }
}

/// Returns the number of a report. The first one is requested twice as often as the second, and three times as often as the
/// third.
fn zipf(random: &mut StdRng) -> u64 {
    let total: f64 = (1..=REPORTS).map(|rank| 1.0 / rank as f64).sum();
    let mut left = random.random_range(0.0..total);
    for rank in 1..REPORTS {
        left -= 1.0 / rank as f64;
        if left < 0.0 {
            return rank;
        }
    }
    REPORTS
}
