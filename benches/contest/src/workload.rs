//! What the clients ask for, and when. These numbers were fixed before anything was measured.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

pub const FEW_WRITES: Mix = Mix { requests_per_write: 200 };
pub const MANY_WRITES: Mix = Mix { requests_per_write: 20 };

/// The other writes are comments.
const WRITES_PER_EDIT: usize = 4;

/// The newest articles. Visitors do not read the others.
const ARTICLES: usize = 500;

/// The other articles in seed.sql.
const OLD_ARTICLES: usize = 4500;

/// Each kind of page.
const PAGES: [Pages; 4] = [
    Pages { percent: 35, count: ARTICLES, uri: |rank| format!("/articles/article-{rank}") },
    Pages { percent: 35, count: ARTICLES, uri: |rank| format!("/articles/article-{rank}/comments") },
    Pages { percent: 20, count: 20, uri: list },
    Pages { percent: 10, count: 50, uri: |rank| format!("/search?q=word{rank}") },
];

struct Pages {
    /// Their share of the reads.
    percent: u32,
    count: usize,
    uri: fn(usize) -> String,
}

#[derive(Clone, Copy, PartialEq)]
pub struct Mix {
    requests_per_write: usize,
}

impl Mix {
    pub fn percent(self) -> f64 {
        100.0 / self.requests_per_write as f64
    }
}

pub enum Action {
    Read { uri: String },
    Comment { article: usize },
    Edit { article: usize },
}

pub struct Arrival {
    /// The time since the start of the load.
    pub after: Duration,
    pub replica: usize,
    pub action: Action,
}

/// Returns each page that visitors read.
pub fn all_pages() -> impl Iterator<Item = String> {
    PAGES.iter().flat_map(|pages| (0..pages.count).map(pages.uri))
}

/// Returns the requests of visitors. They depend only on the arguments, so all contenders get the same.
pub fn visitors(mix: Mix, rate: u32, length: Duration) -> Vec<Arrival> {
    // Writes are evenly spaced. If they were drawn, the number of edits in a short step would decide its result.
    arrivals(rate, length, |index, random| {
        if index % mix.requests_per_write != mix.requests_per_write / 2 {
            Action::Read { uri: page(random) }
        } else if index / mix.requests_per_write % WRITES_PER_EDIT == WRITES_PER_EDIT / 2 {
            Action::Edit { article: zipf(ARTICLES, random) }
        } else {
            Action::Comment { article: zipf(ARTICLES, random) }
        }
    })
}

/// Returns the requests of a crawler, which reads the comments of each old article once.
pub fn crawler(rate: u32, length: Duration) -> Vec<Arrival> {
    let uri = |index| format!("/articles/article-{}/comments", ARTICLES + index % OLD_ARTICLES);
    arrivals(rate, length, |index, _| Action::Read { uri: uri(index) })
}

/// Returns Poisson arrivals, but exactly as many as the rate predicts.
fn arrivals(rate: u32, length: Duration, action: impl Fn(usize, &mut StdRng) -> Action) -> Vec<Arrival> {
    let count = u64::from(rate) * length.as_secs();
    let mut random = StdRng::seed_from_u64(count);
    let mut times: Vec<_> = (0..count).map(|_| length.mul_f64(random.random())).collect();
    times.sort_unstable();

    let arrival =
        |(index, after)| Arrival { after, replica: random.random_range(0..2), action: action(index, &mut random) };
    times.into_iter().enumerate().map(arrival).collect()
}

fn page(random: &mut StdRng) -> String {
    let mut percent = random.random_range(0..100);
    for pages in &PAGES {
        if percent < pages.percent {
            return (pages.uri)(zipf(pages.count, random));
        }
        percent -= pages.percent;
    }
    unreachable!("the shares add up to 100 %");
}

/// The front page and those after it alternate with the first page of each topic.
fn list(rank: usize) -> String {
    match rank % 2 {
        0 => format!("/articles?offset={}", rank / 2 * 20),
        _ => format!("/articles?topic=topic-{}", rank / 2),
    }
}

/// Draws a rank below `count`, with a probability in proportion to 1 / (rank + 1).
fn zipf(count: usize, random: &mut StdRng) -> usize {
    loop {
        let rank = random.random_range(0..count);
        if random.random_range(0..=rank) == 0 {
            return rank;
        }
    }
}
