//! The experience of 50 requests a second for a page that others attack at the same time.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{task::JoinSet, time::interval};
use tower_singleflight::backend::Memory;

use super::service::{Executions, Service, client, get, is_page, layer};
use crate::{reverse_proxy::within, support::example::Example};

/// The duration of an execution.
const WORK: Duration = Duration::from_millis(100);

/// The number of honest requests for each page, and the time between two of them.
const REQUESTS: usize = 150;
const PACE: Duration = Duration::from_millis(20);

/// Connections, each with this many streams. A stream sends one request after the other.
#[derive(Clone, Copy)]
struct Attackers {
    connections: usize,
    streams: usize,
}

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

/// Requests a page at a steady pace, whatever the delays are.
async fn visit(
    place: String,
    service: Arc<Service>,
    path: String,
    attack: &'static str,
    attackers: Attackers,
) -> Report {
    let uri = format!("http://{place}{path}");
    let mut attacks = JoinSet::new();
    for _ in 0..attackers.connections {
        let client = client(attackers.streams > 1);
        for _ in 0..attackers.streams {
            let (client, uri) = (client.clone(), uri.clone());
            attacks.spawn(async move {
                loop {
                    get(&client, &uri, Some(attack)).await;
                }
            });
        }
    }
    let (client, mut pace, mut visits) = (client(true), interval(PACE), JoinSet::new());
    for _ in 0..REQUESTS {
        pace.tick().await;
        let (client, uri) = (client.clone(), uri.clone());
        visits.spawn(async move {
            let start = Instant::now();
            (is_page(&get(&client, &uri, None).await), start.elapsed())
        });
    }
    let visits = visits.join_all().await;
    let mut delays: Vec<_> = visits.iter().map(|(_, delay)| *delay).collect();
    delays.sort_unstable();
    Report {
        wrong: visits.iter().filter(|(is_page, _)| !is_page).count(),
        executions: service.executions(&path),
        delays: [delays[REQUESTS / 2], delays[REQUESTS * 99 / 100]],
    }
}

/// Fails if one attacker can break the responses to others, or double the work of the service. Prints the effect of more
/// attackers.
#[tokio::test]
async fn attackers_have_a_bounded_effect_on_others() {
    within(60, async {
        let upstream = Arc::new(Service::start(Some(WORK), None).await);
        let proxy = Example::start("reverse-proxy", &["--upstream", &format!("http://{}", upstream.address)]).await;
        let panicking = Arc::new(Service::start(Some(WORK), Some(layer(Memory::new()))).await);
        let measure = async |attackers: &str, connections, streams| {
            let mut pages = JoinSet::new();
            for attack in ["500", "no-store", "panic"] {
                let path = format!("/{attackers}/{attack}").replace(' ', "-");
                let (place, service) =
                    if attack == "panic" { (&panicking.address, &panicking) } else { (&proxy.place, &upstream) };
                let visits =
                    visit(place.clone(), Arc::clone(service), path, attack, Attackers { connections, streams });
                pages.spawn(async move { (attack, visits.await) });
            }
            let mut reports = pages.join_all().await;
            reports.sort_by_key(|(attack, _)| *attack);
            for (attack, report) in &reports {
                println!("{attackers:14} {attack:8} {report}");
            }
            reports
        };
        let calm = measure("no attacker", 0, 1).await;
        let one = measure("1 connection", 1, 1).await;
        // For docs/performance.md.
        measure("3 connections", 3, 1).await;
        measure("10 connections", 10, 1).await;
        measure("100 streams", 1, 100).await;
        for ((attack, calm), (_, report)) in calm.iter().zip(&one) {
            assert_eq!(report.wrong, 0, "{attack}: {report}");
            assert!(report.executions.honest < 2 * calm.executions.honest, "{attack}: {report}, and {calm} without");
        }
    })
    .await;
}
