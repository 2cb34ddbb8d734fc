//! The arrivals of a scenario. They are an open loop, and the same with and without the layer.

use std::ops::Range;

use rand::{RngExt, rngs::StdRng};

use crate::{
    clock::Ms,
    feature::{Feature, Feature::*},
    page::{ARTICLES, FILES, LISTS, Page},
    scenario::{Episode, Scenario, TRAFFIC, one_of, random},
};

/// A client who wants one page, or one write. It sends more than one request if it retries.
#[derive(Clone, Copy, Debug)]
pub struct Visit {
    pub at: Ms,
    pub page: Page,
    pub action: Action,
    /// The time of its query, as a multiple of the mean.
    pub cost: f64,
    /// Decides which replica the load balancer chooses. It is below one.
    pub route: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Read(Pace),
    Write(Commit),
}

/// How a client reads the body.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    Fast,
    /// It spreads the body over this time.
    Slow(Ms),
    /// It stops for this time after the first part.
    Pauses(Ms),
    /// It disconnects after the first part.
    Leaves,
}

/// How a write ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Commit {
    Confirmed,
    /// It answers 202, and is applied after this time.
    Later(Ms),
    ThenStatus500,
    ThenError,
}

impl Visit {
    pub fn is_write(&self) -> bool {
        matches!(self.action, Action::Write(_))
    }

    /// Returns whether it is the write that waits for a row lock, and holds its connection meanwhile.
    pub fn is_locked(&self) -> bool {
        self.cost > COSTS.end
    }
}

/// Returns the visits in the order of their arrival.
pub fn visits(scenario: &Scenario) -> Vec<Visit> {
    let mut traffic = Traffic { scenario, visits: Vec::new() };
    traffic.steady_reads();
    traffic.writes();
    traffic.racing_writes();
    traffic.locked_write();
    traffic.episodes();
    traffic.aimed_writes();

    traffic.visits.sort_by_key(|visit| visit.at);
    traffic.visits
}

struct Traffic<'a> {
    scenario: &'a Scenario,
    visits: Vec<Visit>,
}

const READ: Action = Action::Read(Pace::Fast);

/// The times of ordinary queries, as multiples of the mean.
const COSTS: Range<f64> = 0.7..1.3;

impl Traffic<'_> {
    fn steady_reads(&mut self) {
        let scenario = self.scenario;
        let weight = |feature, weights: &[f64]| {
            if scenario.has(feature) { one_of(&mut random(scenario.seed, ("share", feature)), weights) } else { 0.0 }
        };
        let lists = weight(Lists, &[0.5]);
        let private = weight(PrivatePages, &[0.3, 4.0, 50.0]);
        let cold = weight(LongTail, &[0.5, 4.0]);
        let signed_in = weight(SignedIn, &[0.3, 2.0]);
        let unit = scenario.load * scenario.capacity() / (1.0 + lists + private + cold + signed_in);

        self.poisson(None, TRAFFIC, unit, |random, _| (article(random), READ));
        self.poisson(Some(Lists), TRAFFIC, unit * lists, |random, _| (Page::List(random.random_range(0..LISTS)), READ));
        self.poisson(Some(PrivatePages), TRAFFIC, unit * private, |_, _| (Page::Account, READ));
        self.poisson(Some(SignedIn), TRAFFIC, unit * signed_in, |_, _| (Page::Inbox, READ));
        self.poisson(Some(LongTail), TRAFFIC, unit * cold, |_, n| (Page::Cold(2 * n), READ));
        self.poisson(Some(EventStreams), TRAFFIC, 1.5, |_, _| (Page::Feed, READ));
        self.poisson(Some(Downloads), TRAFFIC, 3.0, |random, _| {
            let pace = if random.random_bool(0.1) { Pace::Leaves } else { Pace::Fast };
            (file(random), Action::Read(pace))
        });
    }

    fn writes(&mut self) {
        let scenario = self.scenario;
        let rate = one_of(&mut random(scenario.seed, "rate of writes"), &[0.5, 2.0]);
        self.poisson(Some(Writes), TRAFFIC, rate, |random, _| {
            // All is drawn whatever the features are, so that leaving one out moves no other write.
            let [article, file] = [article(random), file(random)];
            let is_file = random.random_bool(0.2) && scenario.has(Downloads);
            let later = Commit::Later(random.random_range(200..800));
            let commit = match random.random_range(0..8) {
                0 | 1 if scenario.has(AcceptedWrites) => later,
                2 if scenario.has(FailingWrites) => Commit::ThenStatus500,
                3 if scenario.has(FailingWrites) => Commit::ThenError,
                _ => Commit::Confirmed,
            };
            (if is_file { file } else { article }, Action::Write(commit))
        });
        self.poisson(Some(Favorites), TRAFFIC, rate, |random, _| {
            (Page::Favorite(skewed(random, ARTICLES)), Action::Write(Commit::Confirmed))
        });
    }

    fn racing_writes(&mut self) {
        let scenario = self.scenario;
        let random = &mut random(scenario.seed, RacingWrites);
        for first in TRAFFIC.step_by(8 * scenario.query as usize).filter(|_| scenario.has(RacingWrites)) {
            for at in [first, first + scenario.query * 3 / 2] {
                self.add(random, at, Page::Article(0), Action::Write(Commit::Confirmed));
            }
        }
    }

    fn locked_write(&mut self) {
        let scenario = self.scenario;
        if !scenario.has(LockedWrite) {
            return;
        }

        let random = &mut random(scenario.seed, LockedWrite);
        let at = random.random_range(2000..4000);
        let page = if scenario.has(Favorites) { Page::Favorite(0) } else { Page::Article(0) };
        let cost = one_of(random, &[2500.0, 4000.0, 8000.0]) / scenario.query as f64;
        self.visits.push(Visit { at, page, action: Action::Write(Commit::Confirmed), cost, route: random.random() });
    }

    fn episodes(&mut self) {
        let scenario = self.scenario;
        for episode in &scenario.episodes {
            let span = episode.span.clone();
            let rate = episode.factor * scenario.capacity();
            let random = &mut random(scenario.seed, ("visits", episode.feature));
            match episode.feature {
                Crowd => self.poisson(Some(Crowd), span, rate, |random, _| (article(random), READ)),
                Crawler => self.poisson(Some(Crawler), span, rate, |_, n| (Page::Cold(2 * n + 1), READ)),
                Burst => self.poisson(Some(Burst), span, rate, |_, n| (Page::Search(n), READ)),
                Import => self.add(random, span.start, Page::Import, Action::Write(Commit::Confirmed)),
                SlowReaders => {
                    for n in 0..one_of(random, &[3, 12, 40]) {
                        let at = span.start + random.random_range(0..500);
                        let page = if n < FILES { Page::File(n) } else { Page::Export(n) };
                        let pace = one_of(random, &[Pace::Slow(span.end - at), Pace::Pauses(span.end - at)]);
                        self.add(random, at, page, Action::Read(pace));
                    }
                }
                _ => {}
            }
        }
    }

    /// Random writes seldom meet a fault, and the next one soon repairs what the fault has done to an invalidation.
    fn aimed_writes(&mut self) {
        let scenario = self.scenario;
        let page = if scenario.has(Favorites) { Page::Favorite(0) } else { Page::Article(0) };
        let commit = if scenario.has(FailingWrites) { Commit::ThenStatus500 } else { Commit::Confirmed };

        for Episode { feature, span, .. } in &scenario.episodes {
            for aim in [WriteBeforeFault, WriteInFault].into_iter().filter(|aim| scenario.has(*aim)) {
                let random = &mut random(scenario.seed, (aim, feature));
                let committed = match aim {
                    WriteBeforeFault => span.start - one_of(random, &[2, 50, 250]),
                    _ => span.start + one_of(random, &[0, 1, 2]) * (span.end - span.start) / 3,
                };
                let at = committed - scenario.query - 1;
                self.visits.push(Visit { at, page, action: Action::Write(commit), cost: 1.0, route: random.random() });
            }
        }
    }

    /// Adds arrivals at a rate per second, unless their feature is left out. `draw` receives the number of the visit.
    fn poisson(
        &mut self,
        feature: Option<Feature>,
        span: Range<Ms>,
        rate: f64,
        draw: impl Fn(&mut StdRng, usize) -> (Page, Action),
    ) {
        if feature.is_some_and(|feature| !self.scenario.has(feature)) {
            return;
        }

        let random = &mut random(self.scenario.seed, ("arrivals", feature));
        let mut at = span.start as f64;
        for n in 0.. {
            at -= (1.0 - random.random::<f64>()).ln() * 1000.0 / rate;
            if at >= span.end as f64 {
                return;
            }
            let (page, action) = draw(random, n);
            self.add(random, at as Ms, page, action);
        }
    }

    fn add(&mut self, random: &mut StdRng, at: Ms, page: Page, action: Action) {
        self.visits.push(Visit { at, page, action, cost: random.random_range(COSTS), route: random.random() });
    }
}

/// The first article is the most popular.
fn article(random: &mut StdRng) -> Page {
    Page::Article(skewed(random, ARTICLES))
}

fn file(random: &mut StdRng) -> Page {
    Page::File(skewed(random, FILES))
}

fn skewed(random: &mut StdRng, count: usize) -> usize {
    (random.random::<f64>().powi(2) * count as f64) as usize
}
