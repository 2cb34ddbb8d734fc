//! The pages of the service, and the bytes of their bodies.

use std::{fmt, sync::LazyLock};

use bytes::Bytes;
use rand::Rng;

use crate::scenario::random;

pub const ARTICLES: usize = 6;

/// Article `n` is on list `n % LISTS`.
pub const LISTS: usize = 2;

pub const FILES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Page {
    /// Popular, and changed by writes.
    Article(usize),
    List(usize),
    /// Requested by one client.
    Cold(usize),
    /// It has `Cache-Control: private`.
    Account,
    /// Only the `Authorization` of the request shows that it belongs to one client.
    Inbox,
    /// Requested by one client, in a burst.
    Search(usize),
    /// A download that several clients request, and that writes change.
    File(usize),
    /// A download for one client.
    Export(usize),
    /// Server-sent events.
    Feed,
    /// A write to it changes all pages.
    Import,
    /// A write to it changes the article with this number.
    Favorite(usize),
}

impl Page {
    pub fn is_personal(self) -> bool {
        matches!(self, Self::Account | Self::Inbox)
    }

    /// Returns the name of its route in the log.
    pub fn route(self) -> String {
        let uri = self.to_string();
        let path = uri.split_once('?').map_or(&*uri, |(path, _)| path);
        let segments = path.split('/').map(|segment| if segment.parse::<usize>().is_ok() { "{id}" } else { segment });
        segments.collect::<Vec<_>>().join("/")
    }

    /// Returns whether its body is too large or too slow to be cached.
    pub fn is_streamed(self) -> bool {
        matches!(self, Self::File(_) | Self::Export(_) | Self::Feed)
    }
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Article(n) => write!(f, "/articles/{n}"),
            Self::List(n) => write!(f, "/articles?page={n}"),
            Self::Cold(n) => write!(f, "/archive/{n}"),
            Self::Account => f.write_str("/account"),
            Self::Inbox => f.write_str("/inbox"),
            Self::Search(n) => write!(f, "/search?q={n}"),
            Self::File(n) => write!(f, "/files/{n}"),
            Self::Export(n) => write!(f, "/exports/{n}"),
            Self::Feed => f.write_str("/feed"),
            Self::Import => f.write_str("/import"),
            Self::Favorite(n) => write!(f, "/articles/{n}/favorite"),
        }
    }
}

/// Bodies repeat after this many bytes. It is a prime, so that a misplaced block of any usual size shows.
const PERIOD: usize = 262_139;

/// Two periods. Each body is a rotation of these bytes, so producing one costs nothing.
static PATTERN: LazyLock<Bytes> = LazyLock::new(|| {
    let mut period = vec![0; PERIOD];
    random(0, "pattern").fill_bytes(&mut period);
    period.repeat(2).into()
});

/// The bytes of one body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Content {
    pub rotation: u64,
    pub length: usize,
}

impl Content {
    /// Returns up to `most` bytes from an offset.
    pub fn slice(self, offset: usize, most: usize) -> Bytes {
        let start = ((self.rotation % PERIOD as u64) as usize + offset) % PERIOD;
        PATTERN.slice(start..start + most.min(self.length - offset).min(PERIOD))
    }

    /// Returns whether it has these bytes at the offset.
    pub fn has(self, offset: usize, bytes: &[u8]) -> bool {
        let is_equal = |(n, part): (usize, &[u8])| self.slice(offset + n * PERIOD, part.len()) == part;
        offset + bytes.len() <= self.length && bytes.chunks(PERIOD).enumerate().all(is_equal)
    }
}
