//! 10 000 payments, each sent three times to two replicas, while clients disconnect, replicas are killed and Redis pauses.

mod ledger_faults;
mod replica;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use sqlx::{Connection, PgConnection};
use support::{Server, postgres::Postgres};
use tokio::{
    process::Child,
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use self::replica::{post, start_replica};

const PAYMENTS: usize = 10_000;
const CLIENTS: usize = 50;
const FAULTS: usize = 8;

/// What a client has received.
#[derive(Clone, Debug, PartialEq)]
enum Answer {
    /// The head without `Date` and the mark of a replay, and the body.
    Paid(String, String),
    Unknown,
    InProgress,
    Unavailable,
    /// The ledger was too slow.
    RolledBack,
    /// The client has left, or the replica has died.
    Disconnected,
}

struct PaymentsApi {
    addresses: Mutex<[String; 2]>,
    sent: watch::Sender<usize>,
    unavailable: watch::Sender<usize>,
}

impl PaymentsApi {
    /// Sends a request, and returns the response. With `leaves_after`, the client disconnects after that time.
    async fn post(&self, replica: usize, path: &str, payment: usize, leaves_after: Option<Duration>) -> Option<String> {
        let address = self.addresses.lock().unwrap()[replica].clone();
        timeout(leaves_after.unwrap_or(Duration::MAX), post(&address, path, payment)).await.ok()?
    }

    async fn pay(&self, replica: usize, payment: usize, leaves_after: Option<Duration>) -> Answer {
        let Some(response) = self.post(replica, "/payments", payment, leaves_after).await else {
            return Answer::Disconnected;
        };
        let (head, body) = response.split_once("\r\n\r\n").expect("a short response arrives whole");
        match &head[9..12] {
            "201" => {
                let lines = head.lines().filter(|line| !line.starts_with("date:") && !line.contains("replayed"));
                let mut lines: Vec<_> = lines.collect();
                lines.sort_unstable();
                Answer::Paid(lines.join("\n"), body.to_owned())
            }
            "409" => Answer::InProgress,
            "500" if body.contains("outcome-unknown") => Answer::Unknown,
            "503" if body.starts_with("nothing was booked") => Answer::RolledBack,
            "503" => {
                self.unavailable.send_modify(|count| *count += 1);
                // As `Retry-After` asks. Otherwise all payments would be used up within one outage.
                sleep(Duration::from_secs(1)).await;
                Answer::Unavailable
            }
            _ => panic!("payment {payment}: {response}"),
        }
    }
}

/// Sends each payment of one client twice concurrently, and then once more. One in five requests is given up.
async fn client(api: Arc<PaymentsApi>, number: usize) -> Vec<(usize, Vec<Answer>)> {
    let mut random = StdRng::seed_from_u64(number as u64);
    let mut answers = Vec::new();
    for payment in (number..PAYMENTS).step_by(CLIENTS) {
        let mut pay = || {
            let leaves_after = random.random_bool(0.2).then(|| Duration::from_millis(random.random_range(0..40)));
            api.pay(random.random_range(0..2), payment, leaves_after)
        };
        let (first, duplicate) = tokio::join!(pay(), pay());
        answers.push((payment, vec![first, duplicate, pay().await]));
        api.sent.send_modify(|count| *count += 1);
    }
    answers
}

/// Alternately kills a replica and pauses Redis, until a client has noticed.
async fn disturb(api: &PaymentsApi, replicas: &mut [Child; 2], redis: &Server, postgres: &Postgres) {
    for fault in 0..FAULTS {
        let due = (fault + 1) * PAYMENTS / (FAULTS + 2);
        api.sent.subscribe().wait_for(|sent| *sent >= due).await.unwrap();

        if fault % 2 == 0 {
            let replica = fault / 2 % 2;
            replicas[replica].kill().await.unwrap();
            let (process, address) = start_replica(redis, &postgres.url).await;
            replicas[replica] = process;
            api.addresses.lock().unwrap()[replica] = address;
        } else {
            redis.pause();
            let mut unavailable = api.unavailable.subscribe();
            let mut sent = api.sent.subscribe();
            tokio::select! {
                _ = unavailable.changed() => {}
                _ = sent.wait_for(|sent| *sent == PAYMENTS) => {}
            }
            redis.resume();
        }
    }
}

/// Retries a payment until it is paid, and has an operator settle an unknown outcome.
async fn settle(api: Arc<PaymentsApi>, payment: usize, mut answers: Vec<Answer>) -> (usize, Vec<Answer>) {
    while !answers.iter().any(|answer| matches!(answer, Answer::Paid(..))) {
        let answer = api.pay(payment % 2, payment, None).await;
        if answer == Answer::Unknown {
            api.post(0, &format!("/reconcile/ada/{payment}"), payment, None).await;
        }
        answers.push(answer);
    }
    (payment, answers)
}

/// Fails if a payment is booked twice, if a receipt has no row, or if two receipts of one payment differ.
#[tokio::test]
async fn no_payment_is_booked_twice() {
    let redis = Server::start();
    let postgres = Postgres::start(100);
    let (first, first_address) = start_replica(&redis, &postgres.url).await;
    let (second, second_address) = start_replica(&redis, &postgres.url).await;
    let mut replicas = [first, second];
    let addresses = Mutex::new([first_address, second_address]);
    let api = Arc::new(PaymentsApi { addresses, sent: watch::Sender::new(0), unavailable: watch::Sender::new(0) });

    let run = async {
        let clients: JoinSet<_> = (0..CLIENTS).map(|number| client(Arc::clone(&api), number)).collect();
        let (sent, ()) = tokio::join!(clients.join_all(), disturb(&api, &mut replicas, &redis, &postgres));
        let mut settled = Vec::new();
        for payments in sent {
            let payments = payments.into_iter().map(|(payment, answers)| settle(Arc::clone(&api), payment, answers));
            settled.extend(payments.collect::<JoinSet<_>>().join_all().await);
        }
        settled
    };
    let payments = timeout(Duration::from_secs(1200), run).await.expect("no payment hangs");

    let mut connection = PgConnection::connect(&postgres.url).await.unwrap();
    let rows: Vec<(String, i64)> =
        sqlx::query_as("SELECT key, id FROM ledger").fetch_all(&mut connection).await.unwrap();
    let ledger: HashMap<_, _> = rows.iter().cloned().collect();
    assert_eq!((rows.len(), ledger.len()), (PAYMENTS, PAYMENTS), "each payment has one row");

    let mut counts = BTreeMap::<_, usize>::new();
    for (payment, answers) in &payments {
        let receipt = format!("payment {}\n", ledger[&payment.to_string()]);
        let paid: Vec<_> = answers.iter().filter(|answer| matches!(answer, Answer::Paid(..))).collect();
        assert!(matches!(paid[0], Answer::Paid(_, body) if *body == receipt), "{payment}: {answers:?}");
        assert!(paid.iter().all(|answer| *answer == paid[0]), "{payment}: {answers:?}");

        for answer in &answers[..3] {
            let name = if let Answer::Paid(..) = answer { "Paid".to_owned() } else { format!("{answer:?}") };
            *counts.entry(name).or_default() += 1;
        }
    }
    println!("{PAYMENTS} payments, {} rows; answers to the first three requests: {counts:?}", rows.len());
    assert!(counts.contains_key("Disconnected") && counts.contains_key("Unavailable"), "the faults had no effect");
}
