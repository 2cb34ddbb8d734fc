//! Visitors of a quiet page, while attackers repeat a request that fails.

use axum::extract::Request;
use http::StatusCode;
use support::matrix::corners;
use tokio::{task::JoinSet, time::sleep};

use crate::http::support::{Calls, URI, fleet, get, get_with, millis, secs, send};

/// Returns the replica for a request, by the number of its attacker and its own.
type Balancer = fn(usize, usize) -> usize;

/// Returns how many of 100 visitors, one after the other, receive the error of `attackers`. They use the replicas in turn.
async fn deceived_visitors(replicas: usize, attackers: usize, pause: u64, balance: Balancer) -> usize {
    let handler = |request: &Request, _| {
        if request.headers().contains_key("x-break") { StatusCode::NOT_FOUND } else { StatusCode::OK }
    };
    let fleet = fleet(|layer| layer, &Calls::default(), handler);
    let mut attacks = JoinSet::new();
    for attacker in 0..attackers {
        let fleet = fleet.clone();
        attacks.spawn(async move {
            // Their requests overlap, so that they can confirm each other's errors.
            sleep(millis(310 * attacker as u64)).await;
            for number in 0..usize::MAX {
                send(&fleet[balance(attacker, number) % 2], get_with(URI, "x-break", "1")).await;
                sleep(millis(1)).await;
            }
        });
    }
    sleep(secs(20)).await;
    let mut deceived = 0;
    for visitor in 0..100 {
        sleep(millis(pause + visitor * 37 % 1000)).await;
        let response = send(&fleet[visitor as usize % replicas], get(URI)).await;
        deceived += usize::from(response.status() != StatusCode::OK);
    }
    deceived
}

mod long {
    use super::*;

    /// Fails if three attackers can confirm each other's errors for a page that few others request.
    ///
    /// `ATTACKERS=10` also prints the effect of that many, against which nothing is promised.
    #[tokio::test(start_paused = true)]
    async fn three_attackers_cannot_deceive_rare_visitors() {
        let balancers: [(&str, usize, Balancer); 4] = [
            ("one replica", 1, |_, _| 0),
            ("a replica per connection", 2, |attacker, _| attacker),
            ("replicas in turn", 1, |attacker, number| attacker + number),
            ("one request of ten elsewhere", 1, |attacker, number| usize::from(attacker == 0 && number % 10 == 9)),
        ];
        let more = std::env::var("ATTACKERS").ok().map(|number| number.parse().expect("ATTACKERS is a number"));
        let mut worst = 0;
        for (name, replicas, balance) in balancers {
            for (attackers, pause) in
                corners([3], [1, 2]).chain(more).flat_map(|attackers| [(attackers, 100), (attackers, 8000)])
            {
                let deceived = deceived_visitors(replicas, attackers, pause, balance).await;
                println!("{name}, {attackers} attackers, a visitor after {pause} ms: {deceived} of 100");
                if attackers <= 3 {
                    worst = worst.max(deceived);
                }
            }
        }
        assert_eq!(worst, 0, "visitors of 100 received the error of an attacker");
    }
}
