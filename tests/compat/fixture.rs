//! The recordings in `fixtures/`. Stored data outlives its release, so each of them must open for good.

use std::path::{Path, PathBuf};

use crate::release::{self, ROOT};

/// A recording, named after the formats that it is the first to have. It has the samples of all earlier ones too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fixture {
    Records,
    Idempotency,
    Rules,
    Depths,
    /// From this one on, pages record their whole access. Earlier pages are misses even for an outgoing layer.
    Audiences,
    /// The last one of version 0.1.
    Flights,
    Release,
}

impl Fixture {
    pub const ALL: [Self; 7] =
        [Self::Records, Self::Idempotency, Self::Rules, Self::Depths, Self::Audiences, Self::Flights, Self::Release];

    /// Returns the commit that has recorded it.
    pub fn commit(self) -> &'static str {
        match self {
            Self::Records => "393e657",
            Self::Idempotency => "0440891",
            Self::Rules => "a989087",
            Self::Depths => "017574d6",
            Self::Audiences => "14b3a443",
            Self::Flights => "cd9abcca",
            Self::Release => release::commit(),
        }
    }

    pub fn has_marked_pages(self) -> bool {
        self >= Self::Audiences
    }

    /// Returns the path of its file with this extension.
    pub fn file(self, extension: &str) -> PathBuf {
        Path::new(ROOT).join(format!("tests/compat/fixtures/{}.{extension}", self.commit()))
    }
}
