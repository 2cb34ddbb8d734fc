//! Audiences: programs whose layers have the same name, but other routes or ignored credentials.
//!
//! The fixtures contain these samples, so a sample cannot change once it is recorded.

use std::time::Duration;

use crate::{
    commands::{Audience, Command, Credentials, Layer, Page, Request, Route, Served},
    fleet::MixedFleet,
    observe::{fresh_times, until},
    process::Replica,
    samples::{page, request},
};

const REPORT: &str = "/reports/7";

/// The time for which the note about a refusal is kept.
const NOTE_TTL: Duration = Duration::from_secs(20);

fn get(route: Route, credentials: Credentials, path: &str) -> Request {
    request(Layer::Audience(Audience { route, credentials }), "GET", path, &[], "")
}

fn on(route: &str) -> Route {
    Route::Path(route.to_owned())
}

fn of_visitor(path: &str) -> Request {
    get(on("/reports/{id}"), Credentials::Default, path)
}

pub fn of_staff(path: &str) -> Request {
    get(on("/reports/{id}"), Credentials::IgnoredHeader, path)
}

fn cookies(names: &[&str]) -> Credentials {
    Credentials::IgnoredCookies(names.iter().map(|&name| name.to_owned()).collect())
}

/// Returns a request of each audience, with the text of its response.
fn samples() -> Vec<(Request, &'static str)> {
    let report = |credentials| get(on("/reports/{id}"), credentials, REPORT);
    vec![
        (report(Credentials::IgnoredHeader), "for staff"),
        (report(Credentials::Default), "for everyone"),
        (report(Credentials::NamedHeader), "without a badge"),
        (report(Credentials::Rfc9111), "by the RFC"),
        (get(on("/reports/7"), Credentials::Default, REPORT), "of a literal route"),
        (get(on("/reports/{*rest}"), Credentials::Default, REPORT), "of a catch-all route"),
        (get(Route::Service("/reports".into()), Credentials::Default, REPORT), "of a nested service"),
        (get(Route::Fallback, Credentials::Default, REPORT), "of the fallback"),
        (get(on("/orders"), Credentials::Partitioned, "/orders"), "without a tenant"),
        (get(on("/themes"), cookies(&["_ga_*", "Site.Theme"]), "/themes"), "with any theme"),
        (get(on("/v1/avatars/{id}"), Credentials::Default, "/v1/avatars/7"), "of any version"),
    ]
}

async fn assert_serves(replica: &Replica, request: &Request, expected: (&str, &str)) {
    let served = replica.request(request, &page(&[], "new")).await;
    assert_eq!((&*served.outcome, &*served.content.body), expected, "{request:?}");
}

pub async fn write(replica: &Replica) {
    for (request, text) in samples() {
        let served = replica.request(&request, &page(&[], text)).await;
        assert_eq!((&*served.outcome, &*served.content.body), ("led", text), "{request:?}");
    }
}

/// Fails if an audience receives the response of another one. Its own may be a miss.
pub async fn assert_stay_apart(replica: &Replica) {
    for (request, text) in samples() {
        assert_eq!(replica.request(&request, &page(&[], text)).await.content.body, text, "{request:?}");
    }

    let strangers = [
        get(on("/{*rest}"), Credentials::IgnoredHeader, REPORT),
        get(on("/orders"), Credentials::IgnoredHeader, "/orders"),
        get(on("/themes"), cookies(&["_ga_*"]), "/themes"),
    ];
    for request in strangers {
        assert_serves(replica, &request, ("led", "new")).await;
    }
}

impl MixedFleet<'_> {
    /// Fails if a flight of `a` answers another audience on `b`, or if a write through `b` misses an audience of `a`.
    pub async fn audiences_stay_apart(&self) {
        let Self { a, b, .. } = self;
        let send = |credentials, text| Command::Request {
            request: get(on("/flight"), credentials, "/flight"),
            page: page(&[], text),
        };

        a.execute(Command::Hold(true)).await;
        let staff = a.ask::<Served<Page>>(send(Credentials::IgnoredHeader, "for staff"));
        self.until_leading(1).await;
        let visitor = b.ask::<Served<Page>>(send(Credentials::Default, "please sign in"));
        self.until_following_or_running(0).await;
        a.execute(Command::Hold(false)).await;
        assert_eq!([staff.await.content.body, visitor.await.content.body], ["for staff", "please sign in"]);

        write(a).await;
        let put = Request { method: "PUT".into(), ..get(Route::Fallback, Credentials::Default, REPORT) };
        b.request(&put, &page(&[], "")).await;
        for (request, _) in samples().iter().filter(|(request, _)| request.uri.ends_with(REPORT)) {
            assert_serves(a, request, ("led", "new")).await;
        }
    }

    /// Makes a key uncacheable through the refusals of visitors on `a`, and waits for the note that names their audience.
    pub async fn refuse_twice(&self, path: &str) {
        let Self { a, b, .. } = self;
        let visitor = of_visitor(path);
        let before = a.executions().await;
        let refused = || {
            let page = Page { status: 403, ..page(&[], "please sign in") };
            a.ask::<Served<Page>>(Command::Request { request: visitor.clone(), page })
        };

        // Two refusals in a row make the key uncacheable, if a request has waited for the first. That request leaves, so that only `a`
        // is refused and writes the note.
        a.execute(Command::Hold(true)).await;
        let leader = refused();
        self.until_leading(before + 1).await;
        let follower = Command::ImpatientRequest { request: visitor.clone(), page: page(&[], "") };
        let follower = b.ask::<Option<Served<Page>>>(follower);
        until(true, async || self.has_follower().await).await;
        b.execute(Command::GiveUp).await;
        assert_eq!(follower.await, None);
        a.execute(Command::Hold(false)).await;
        leader.await;
        a.execute(Command::Drain).await;
        refused().await;
        a.execute(Command::Drain).await;
        until(true, async || fresh_times(&self.servers[0]).await.contains(&NOTE_TTL)).await;
    }
}
