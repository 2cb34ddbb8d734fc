//! The inner service: returns random responses from a small set, and records the request behind each of them.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::Full;
use tokio::time::{Instant, sleep};

use super::{Asked, named};
use crate::net::Net;

/// The extension of a response from which outer middleware renders the page.
#[derive(Clone)]
pub struct Template;

/// One execution, with its request and its response.
#[derive(Clone, Debug)]
pub struct Made {
    pub asked: Asked,
    pub version: u64,
    /// Zero for an error.
    pub status: u16,
    pub cache_control: &'static str,
    pub vary: &'static str,
    pub cookie: bool,
    pub has_template: bool,
    pub body: String,
    /// The time of the response in milliseconds, and the time of its last confirmation.
    pub landed: u64,
    pub held: u64,
    /// The execution that a 304 confirms.
    pub confirms: Option<usize>,
}

const STATUSES: [u16; 16] = [200, 200, 200, 200, 200, 200, 200, 200, 200, 200, 404, 302, 500, 400, 206, 403];

const CACHE_CONTROL: [&str; 20] = [
    "",
    "",
    "",
    "",
    "max-age=1",
    "max-age=1",
    "max-age=1",
    "max-age=1, stale-while-revalidate=2",
    "max-age=1, stale-while-revalidate=2",
    "s-maxage=1",
    "public, max-age=1",
    "max-age=1, must-revalidate",
    "max-age=0",
    "max-age=2, private=\"x-user\"",
    "max-age=2, no-cache=\"x-user\"",
    "private, max-age=2",
    "private",
    "no-store",
    "max-age=2, no-store",
    "no-cache, max-age=2",
];

const VARY: [&str; 10] = ["", "", "", "", "", "accept-language", "accept-language", "accept-language", "x-id", "*"];

pub struct Origin {
    net: Arc<Net>,
    start: Instant,
    books: Mutex<Books>,
}

#[derive(Default)]
struct Books {
    made: Vec<Made>,
    versions: [u64; 2],
    floors: [u64; 2],
}

impl Origin {
    pub fn new(net: &Arc<Net>) -> Self {
        Self { net: Arc::clone(net), start: Instant::now(), books: Mutex::default() }
    }

    pub fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap()
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().unwrap()
    }

    pub fn close(&self) -> Vec<Made> {
        self.books().made.clone()
    }

    pub fn floor(&self, path: usize) -> u64 {
        self.books().floors[path]
    }

    /// Returns the tag of one of the last responses.
    pub fn some_tag(&self, net: &Net) -> Option<String> {
        let most = self.books().made.len();
        (most > 0).then(|| tag(most - 1 - (net.below(4) as usize).min(most - 1)))
    }

    /// Changes a target, and returns its new version.
    pub fn change(&self, path: usize) -> u64 {
        let mut books = self.books();
        books.versions[path] += 1;
        books.versions[path]
    }

    /// Records that later requests must not receive an older version.
    pub fn is_through_at(&self, path: usize, version: u64) {
        let floor = &mut self.books().floors[path];
        *floor = version.max(*floor);
    }

    /// The same, for the change of a request.
    pub fn is_through(&self, path: usize, id: u64) {
        let version =
            self.books().made.iter().find(|made| made.asked.id == id).expect("the request was executed").version;
        self.is_through_at(path, version);
    }

    fn pick<T: Copy>(&self, from: &[T]) -> T {
        from[self.net.below(from.len() as u64) as usize]
    }

    /// Handles a request. `asked` is the request of the client, and `seen` has the headers that arrived.
    pub async fn answer(&self, asked: Asked, seen: &HeaderMap) -> Result<Response<Full<Bytes>>, u64> {
        let (path, id) = (asked.path, asked.id);
        let version = self.books().versions[path];
        sleep(Duration::from_millis(self.net.below(150))).await;
        let fails = self.net.below(25) == 0;
        let mut made = Made {
            version,
            status: if fails { 0 } else { self.pick(&STATUSES) },
            cache_control: self.pick(&CACHE_CONTROL),
            vary: self.pick(&VARY),
            cookie: self.net.below(10) == 0,
            has_template: self.net.below(15) == 0,
            body: String::new(),
            landed: self.now(),
            held: self.now(),
            confirms: None,
            asked,
        };
        if made.asked.method == Method::PUT {
            made.status = self.pick(&[200, 200, 200, 500]);
            if made.status == 200 {
                made.version = self.change(path);
            }
        }
        let mut books = self.books();
        assert!(books.made.iter().all(|made| made.asked.id != id), "a request was executed twice");
        let number = books.made.len();
        made.body = format!("{number:06} for {id}, version {version}");
        if let Some(held) = self.holds(&books.made, &made, seen) {
            (made.status, made.confirms) = (304, Some(held));
            books.made[held].held = made.landed;
        }
        books.made.push(made.clone());
        drop(books);
        if fails { Err(id) } else { Ok(respond(number, &made)) }
    }

    /// Returns the execution that the condition of a request names, if its response is still valid.
    fn holds(&self, all: &[Made], made: &Made, seen: &HeaderMap) -> Option<usize> {
        let number = named(seen, "if-none-match")?.strip_prefix("\"made-")?.strip_suffix('"')?.parse().ok()?;
        let known: &Made = all.get(number)?;
        let plain = |asked: &Asked| ["authorization", "cookie"].iter().all(|name| asked.field(name).is_none());
        let same = |name: &str| known.asked.field(name) == made.asked.field(name);
        let right = known.status == 200 && made.status == 200 && made.asked.method == Method::GET;
        let holds = right
            && (known.version, known.asked.path) == (made.version, made.asked.path)
            && plain(&known.asked)
            && plain(&made.asked)
            && same("accept-language");
        holds.then_some(number)
    }
}

pub fn tag(number: usize) -> String {
    format!("\"made-{number}\"")
}

/// Returns the number of a response, from a header that a 304 contains too.
pub fn number(headers: &HeaderMap) -> Option<usize> {
    named(headers, "content-location")?.strip_prefix("/made/")?.parse().ok()
}

fn respond(number: usize, made: &Made) -> Response<Full<Bytes>> {
    let mut response = Response::builder().status(made.status);
    if made.confirms.is_some() {
        // A 304 contains only the tag, and no header that would replace a stored one.
        response = response.header("etag", tag(made.confirms.unwrap_or_default()));
    } else {
        response = response.header("content-location", format!("/made/{number}")).header("x-user", made.asked.id);
        if !number.is_multiple_of(4) {
            response = response.header("etag", tag(number));
        }
        for (name, line) in [("cache-control", made.cache_control), ("vary", made.vary)] {
            if !line.is_empty() {
                response = response.header(name, line);
            }
        }
    }
    if made.has_template {
        response = response.extension(Template);
    }
    if made.cookie {
        response = response.header("set-cookie", format!("sid={}", made.asked.id));
    }
    let body = if made.asked.method == Method::HEAD || made.confirms.is_some() { "" } else { &made.body };
    response.body(Full::new(body.to_owned().into())).unwrap()
}
