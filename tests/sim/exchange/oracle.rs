//! An independent implementation of the sharing rules.

use http::{HeaderMap, Method};
use tower_singleflight::Outcome;

use super::{
    Asked, PATHS, Plan, Policy, READ_HEADERS, TTL, Tally, WARMUP, named,
    origin::{Made, number, tag},
};

/// The answer to a client.
#[derive(Debug)]
pub enum Got {
    /// The error of the execution for this request.
    Error(u64),
    Response {
        status: u16,
        outcome: Outcome,
        has_template: bool,
        headers: HeaderMap,
        body: String,
    },
}

/// The other clients that may receive a response, and for how many milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Reach {
    None,
    /// Clients that sent their request before the response existed.
    Waiters,
    All(u64),
}

/// Returns whether the response has this directive.
fn has_directive(made: &Made, directive: &str) -> bool {
    made.cache_control.split(", ").any(|line| line == directive)
}

fn seconds(made: &Made, name: &str) -> Option<u64> {
    made.cache_control.split(", ").find_map(|line| line.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

fn reach(plan: &Plan, made: &Made) -> Reach {
    let withheld = ["private", "no-store", "no-cache"].iter().any(|directive| has_directive(made, directive));
    let lifetime = seconds(made, "s-maxage").or(seconds(made, "max-age")).map(|lifetime| lifetime * 1000);
    let open =
        has_directive(made, "public") || has_directive(made, "must-revalidate") || seconds(made, "s-maxage").is_some();
    let one_users =
        made.asked.field("cookie").is_some() || made.asked.field("authorization").is_some() && !(plan.rfc && open);
    let personal = matches!(made.status, 0 | 206 | 304 | 400 | 401 | 403 | 407);
    let silent = made.status == 302 && (plan.policy == Policy::Route || lifetime.is_none());
    if withheld
        || one_users
        || personal
        || silent
        || made.cookie
        || made.has_template
        || made.asked.user.is_some()
        || made.vary == "*"
        || made.asked.method == Method::PUT
    {
        return Reach::None;
    }
    if made.status >= 500 {
        return Reach::Waiters;
    }
    let never_stale = has_directive(made, "must-revalidate") || seconds(made, "s-maxage").is_some();
    let window = seconds(made, "stale-while-revalidate").map(|window| window * 1000);
    let (fresh, window) = match plan.policy {
        // No response here has `Last-Modified`, or `public` without a lifetime.
        Policy::Origin => match lifetime {
            None | Some(0) => return Reach::None,
            Some(lifetime) => (lifetime, window.unwrap_or(0)),
        },
        _ => {
            let (ttl, warmup) = (TTL.as_millis() as u64, WARMUP.as_millis() as u64);
            let (ttl, warmup) = if made.status == 404 { (ttl / 10, 0) } else { (ttl, window.unwrap_or(warmup)) };
            (lifetime.unwrap_or(ttl).min(ttl), warmup)
        }
    };
    match fresh {
        0 => Reach::Waiters,
        fresh => Reach::All(fresh + if never_stale { 0 } else { window }),
    }
}

/// Returns whether a request may receive only its own response.
fn keeps_to_itself(plan: &Plan, asked: &Asked) -> bool {
    let names_user = asked.field("cookie").is_some() || asked.field("authorization").is_some() && !plan.rfc;
    names_user
        || asked.user.is_some()
        || asked.field("cache-control") == Some("no-store")
        || asked.method == Method::PUT
}

pub fn check(plan: &Plan, books: &[Made], asked: &Asked, got: &Got, tally: &mut Tally) {
    let own = books.iter().position(|made| made.asked.id == asked.id);
    let (status, outcome, has_template, headers, body) = match got {
        Got::Error(of) => return assert_eq!(*of, asked.id, "an error belongs to its own caller"),
        Got::Response { status, outcome, has_template, headers, body } => {
            (*status, *outcome, *has_template, headers, &**body)
        }
    };
    tally.count(outcome);
    let Some(made) = number(headers) else {
        return nameless(plan, asked, own.map(|own| &books[own]), status, headers, body);
    };
    let response = &books[made];
    let context = || format!("{asked:#?}\ngot {got:#?}\nmade as {response:#?}");
    shape(asked, made, response, status, body, tally, &context);
    let cookie = named(headers, "set-cookie");
    assert!(
        cookie.is_none_or(|cookie| cookie == format!("sid={}", asked.id)),
        "the cookie of another client: {}",
        context()
    );
    if asked.method == Method::PUT {
        tally.changes += u64::from(status == 200);
    }

    if own == Some(made) {
        assert_eq!(cookie.is_some(), response.cookie, "the own cookie is missing: {}", context());
        assert_eq!(has_template, response.has_template, "the own extension is missing: {}", context());
        return;
    }
    if let Some(own) = own {
        // An executed request is answered with another response in two cases: a refresh of a stale one, or of one that expires soon,
        // and a 304 of the origin for a stored one.
        let executed = &books[own];
        let refreshed = matches!(outcome, Outcome::Stale { .. } | Outcome::Hit { .. });
        let confirmed = executed.confirms == Some(made);
        tally.confirmed += u64::from(confirmed);
        assert!(
            refreshed || confirmed || reach(plan, executed) != Reach::None,
            "the client did not receive its own private response: {executed:#?}\n{}",
            context()
        );
    }
    assert!(!keeps_to_itself(plan, asked), "the request must not share responses: {}", context());
    assert_eq!(PATHS[asked.path], PATHS[response.asked.path], "another path: {}", context());
    let method = response.asked.method == Method::GET || asked.method == Method::HEAD;
    assert!(method, "another method: {}", context());
    for name in response.vary.split(", ").filter(|name| !name.is_empty()) {
        assert_eq!(asked.field(name), response.asked.field(name), "another variant: {}", context());
    }
    for name in READ_HEADERS.into_iter().filter(|_| plan.policy == Policy::Route) {
        assert_eq!(asked.field(name), response.asked.field(name), "another {name}: {}", context());
    }
    if response.cache_control.contains("\"x-user\"") {
        assert!(named(headers, "x-user").is_none(), "the private header of another client: {}", context());
    }
    // The tolerance for late replies, notices and records.
    let held = response.held + if plan.faults { 2_000 } else { 30 };
    match reach(plan, response) {
        Reach::None => panic!("the response is private: {}", context()),
        Reach::Waiters => assert!(asked.at <= held, "the client did not wait for the response: {}", context()),
        Reach::All(time) => assert!(asked.at <= held + time, "too old: {}", context()),
    }
    // On a faulty network, an invalidation may be lost. The record is then valid until it expires.
    assert!(plan.faults || response.version >= asked.floor, "older than a change: {}", context());
}

/// Checks that the response contains the whole body, no body, or the requested part.
fn shape(
    asked: &Asked,
    number: usize,
    made: &Made,
    status: u16,
    body: &str,
    tally: &mut Tally,
    context: &impl Fn() -> String,
) {
    let is_head = asked.method == Method::HEAD;
    match status {
        304 if made.status != 304 => {
            tally.not_modified += 1;
            let condition = asked.field("if-none-match");
            assert!(condition == Some("*") || condition == Some(&tag(number)), "{}", context());
            assert_eq!(body, "", "{}", context());
        }
        206 if made.status != 206 => {
            tally.parts += 1;
            assert!(made.status == 200 && asked.field("range").is_some(), "{}", context());
            assert_eq!(body, if is_head { "" } else { &made.body[2..6] }, "{}", context());
        }
        status => {
            assert_eq!(status, made.status, "{}", context());
            assert_eq!(body, if is_head { "" } else { &made.body }, "{}", context());
            tally.heads += u64::from(is_head && made.asked.method == Method::GET);
        }
    }
}

/// Checks a response without a number: an empty response of the layer, or a 304 of the origin to this request.
fn nameless(plan: &Plan, asked: &Asked, own: Option<&Made>, status: u16, headers: &HeaderMap, body: &str) {
    match status {
        304 => assert_eq!(own.map(|own| own.status), Some(304), "the 304 belongs to another request: {asked:#?}"),
        // There is no stored response, or it must be revalidated and the origin is unavailable.
        504 => {
            let unstored = own.is_none() && asked.field("cache-control") == Some("only-if-cached");
            let away = plan.policy == Policy::Origin && own.is_none_or(|own| own.status == 0);
            assert!(unstored || away, "{asked:#?} {own:#?}");
        }
        status => panic!("an unexpected {status} without a number: {asked:#?} {headers:#?}"),
    }
    assert_eq!(body, "");
}
