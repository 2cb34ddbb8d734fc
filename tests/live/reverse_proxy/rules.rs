//! The rules of HTTP caching, through one proxy, and through two on one Redis that receive the requests in turn.
//!
//! The files in `rules/` contain the exchanges of each rule:
//!
//! ```text
//! rule name | RFC 9111 §4.1
//! send GET /below/the/path/of/the/rule | header: value
//!   origin sees header: value | !absent-header
//!   origin sends 200 | header: value | =body
//!   receive 200 | header: prefix* | =body
//! wait
//! ```
//!
//! Without `origin sends`, the request must not reach the origin. With several, `origin sees` is about the last request.
//! `$` is the path of the rule. After `wait`, `max-age=2` has expired.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::sleep;

use super::{
    flights_end,
    origin::{Answer, Origin, plain},
    proxy, request, send, within,
};
use crate::support::{
    Fleet, Server,
    example::{Example, PATIENT},
};

const RULES: &str = concat!(
    include_str!("rules/storing.txt"),
    include_str!("rules/freshness.txt"),
    include_str!("rules/conditions.txt")
);

/// Plays the origin and the client around a fleet of proxies.
struct Player {
    fleet: Fleet<Example>,
    origin: Origin,
    answer: Arc<Mutex<VecDeque<Answer>>>,
}

/// Returns the name and the exchanges of each rule.
fn rules(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let rules = text.split("rule ").filter_map(|rule| rule.split_once('\n'));
    rules.map(|(head, exchanges)| (head.split(" | ").next().unwrap(), exchanges))
}

/// Returns the first field of a line, its headers and its body.
fn message(line: &str) -> (&str, String, Option<&str>) {
    let (head, body) = line.split_once(" | =").map_or((line, None), |(head, body)| (head, Some(body)));
    let mut fields = head.split(" | ");
    (fields.next().unwrap(), fields.map(|header| format!("{header}\r\n")).collect(), body)
}

fn has(head: &str, expected: &str) -> bool {
    match (expected.strip_prefix('!'), expected.strip_suffix('*')) {
        (Some(absent), _) => !has(head, &format!("{absent}:*")),
        (_, Some(prefix)) => head.lines().any(|line| line.starts_with(prefix)),
        _ => head.lines().any(|line| line == expected),
    }
}

impl Player {
    async fn start(size: usize, flag: &str) -> Self {
        let answer = Arc::<Mutex<VecDeque<Answer>>>::default();
        let next = Arc::clone(&answer);
        let origin = Origin::start(move |_, _| next.lock().unwrap().pop_front().unwrap_or(Answer::Reset)).await;
        let start = async |server: &Server, _| proxy(&origin.address, &[flag, "--redis", &server.url(), PATIENT]).await;
        let fleet = Fleet::start(Server::start(), size, start).await.connected().await;
        Self { fleet, origin, answer }
    }

    /// Runs exchanges of a rule, after `earlier` ones.
    async fn run(&self, rule: &str, exchanges: &str, earlier: usize) {
        let exchanges = exchanges.replace('$', &format!("/{rule}"));
        for (exchange, proxy) in exchanges.split("send ").skip(1).zip(self.fleet.replicas.iter().cycle().skip(earlier))
        {
            let line = |start: &str| exchange.lines().find_map(|line| line.trim_start().strip_prefix(start));
            let answers =
                exchange.lines().filter_map(|line| line.trim_start().strip_prefix("origin sends ")).map(message);
            let requests = self.origin.count() + answers.clone().count();
            *self.answer.lock().unwrap() = answers
                .map(|(status, headers, body)| plain(&format!("{status} Status"), &headers, body.unwrap_or_default()))
                .collect();

            let (start, headers, _) = message(line("").unwrap());
            let (method, target) = start.split_once(' ').unwrap_or((start, ""));
            let reply = send(proxy, request(method, &format!("/{rule}{target}"), &headers)).await;
            flights_end(&self.fleet.server).await;

            let seen = self.origin.last();
            let report = format!("{rule}: {exchange}\n{reply:?}\n\nlast request to the origin: {seen}");
            assert_eq!(self.origin.count(), requests, "{report}");
            assert!(
                line("origin sees ").is_none_or(|all| all.split(" | ").all(|header| has(&seen, header))),
                "{report}"
            );
            let (status, headers, body) = message(line("receive ").unwrap());
            assert_eq!(reply.status().to_string(), status, "{report}");
            assert!(headers.lines().all(|header| has(&reply.head(), header)), "{report}");
            assert!(body.is_none_or(|body| reply.body() == body), "{report}");
        }
    }
}

async fn check(text: &str, size: usize, flag: &str) {
    within(async {
        let (player, mut waiting) = (Player::start(size, flag).await, Vec::new());
        for (rule, exchanges) in rules(text) {
            match exchanges.split_once("wait\n") {
                Some((before, after)) => waiting.push((rule, before, after)),
                None => player.run(rule, exchanges, 0).await,
            }
        }
        for (rule, before, _) in &waiting {
            player.run(rule, before, 0).await;
        }
        if !waiting.is_empty() {
            sleep(Duration::from_millis(2100)).await;
        }
        for (rule, before, after) in waiting {
            player.run(rule, after, before.matches("send ").count()).await;
        }
    })
    .await;
}

#[tokio::test]
async fn one_proxy_keeps_all_rules() {
    check(RULES, 1, "--rfc").await;
}

/// Fails if a rule depends on the memory of one process.
#[tokio::test]
async fn two_proxies_keep_all_rules_as_one_cache() {
    check(RULES, 2, "--rfc").await;
}

/// Fails if a rule that is unsafe for some origins is on by default.
#[tokio::test]
async fn options_are_off_by_default() {
    check(include_str!("rules/without_options.txt"), 2, "--policy=origin").await;
}

/// Fails if a rule cites no RFC, or a chapter that the summary in README.md leaves out.
#[test]
fn readme_covers_the_chapter_of_each_rule() {
    let (_, summary) = include_str!("README.md").split_once("| RFC | rules |").unwrap();
    let (summary, _) = summary.split_once("\n\n").unwrap();
    for head in RULES.lines().filter(|line| line.starts_with("rule ")) {
        let (_, sections) = head.split_once(" | RFC ").expect(head);
        assert!(summary.contains(sections.split(['.', ',']).next().unwrap()), "{head}");
    }
}
