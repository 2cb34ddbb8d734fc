//! The experience of 50 requests a second for a page that others attack at the same time.

use std::{fmt, time::Duration};

use tokio::{
    task::JoinSet,
    time::{interval, sleep},
};
use tower_singleflight::backend::Memory;

use super::service::{Executions, Service, get, is_page, layer};

/// The duration of an execution.
const WORK: Duration = Duration::from_millis(100);

/// The number of honest requests for each page, and the time between two of them.
const REQUESTS: usize = 150;
const PACE: Duration = Duration::from_millis(20);

struct Report {
    /// The replies that are not the page.
    wrong: usize,
    executions: Executions,
    /// The median and the 99th percentile.
    delays: [Duration; 2],
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { wrong, executions, delays: [median, slow] } = self;
        let Executions { honest, broken } = executions;
        write!(f, "{wrong:3} of {REQUESTS} wrong, {honest:3} + {broken:3} executions, {median:4.0?}, {slow:4.0?}")
    }
}

/// Requests a page at a steady pace, whatever the delays are. Each attacker sends one request after the other.
async fn visit(attack: &'static str, attackers: usize) -> Report {
    let service = Service::start(Some(WORK), layer(Memory::new()));
    let hostile = service.connect().await;
    let mut attacks = JoinSet::new();
    for _ in 0..attackers {
        let hostile = hostile.clone();
        attacks.spawn(async move {
            loop {
                get(&hostile, "/hot", Some(attack)).await;
            }
        });
    }

    // Otherwise a visitor would arrive just as each execution ends, and no attacker would ever lead.
    sleep(PACE / 2).await;
    let client = service.connect().await;
    let mut pace = interval(PACE);
    let mut visits = JoinSet::new();
    for _ in 0..REQUESTS {
        let start = pace.tick().await;
        let reply = get(&client, "/hot", None);
        visits.spawn(async move { (is_page(&reply.await), start.elapsed()) });
    }

    let visits = visits.join_all().await;
    let mut delays: Vec<_> = visits.iter().map(|(_, delay)| *delay).collect();
    delays.sort_unstable();
    Report {
        wrong: visits.iter().filter(|(is_page, _)| !is_page).count(),
        executions: service.executions("/hot"),
        delays: [delays[REQUESTS / 2], delays[REQUESTS * 99 / 100]],
    }
}

mod long {
    use super::*;

    /// Fails if one attacker can break the responses to others, or double the work of the service. Prints the effect of more
    /// attackers.
    #[tokio::test(start_paused = true)]
    async fn attackers_have_a_bounded_effect_on_others() {
        for attack in ["500", "no-store", "panic"] {
            let mut reports = Vec::new();
            // More than one attacker is for the table in README.md.
            for attackers in [0, 1, 3, 10, 100] {
                let report = visit(attack, attackers).await;
                println!("{attackers:3} attackers, {attack:8} {report}");
                reports.push(report);
            }

            let [calm, one, ..] = &reports[..] else { unreachable!() };
            assert!(one.executions.broken >= 10, "the attacker has rarely led: {attack}: {one}");
            assert_eq!(one.wrong, 0, "{attack}: {one}");
            assert!(one.executions.honest < 2 * calm.executions.honest, "{attack}: {one}, and {calm} without");
        }
    }
}
