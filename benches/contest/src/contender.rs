//! The caches that are compared.

use clap::ValueEnum;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Contender {
    NoCache,
    Defaults,
    Ttl,
    Everything,
    Rules,
    RulesNear,
    Tags,
    TowerHttpCache,
    TowerHttpCacheMemory,
    Hitbox,
    Varnish,
}

impl Contender {
    pub fn name(self) -> &'static str {
        match self {
            Self::NoCache => "no cache",
            Self::Defaults => "tower-singleflight: defaults",
            Self::Ttl => "tower-singleflight: TTL",
            Self::Everything => "tower-singleflight: everything",
            Self::Rules => "tower-singleflight: rules",
            Self::RulesNear => "tower-singleflight: rules-near",
            Self::Tags => "tower-singleflight: tags",
            Self::TowerHttpCache => "tower-http-cache",
            Self::TowerHttpCacheMemory => "tower-http-cache, in memory",
            Self::Hitbox => "hitbox",
            Self::Varnish => "Varnish",
        }
    }

    /// Returns its name on the command line.
    pub fn argument(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().into()
    }

    /// Returns the lines of its configuration and of the code that it needs to invalidate pages.
    pub fn lines(self) -> usize {
        let purge = include_str!("caches/purge.rs");
        let own = include_str!("caches/singleflight.rs");
        let ladder = include_str!("../../../examples/blog/ladder.rs");
        let files: &[_] = match self {
            Self::NoCache => &[],
            Self::Defaults => &[include_str!("caches/defaults.rs")],
            Self::Ttl | Self::Everything | Self::Rules | Self::RulesNear => &[own, ladder],
            Self::Tags => &[own, ladder, include_str!("../../../examples/blog/tags_and_rules.rs")],
            Self::TowerHttpCache | Self::TowerHttpCacheMemory => &[
                include_str!("caches/tower_http_cache.rs"),
                include_str!("../../peers/common/src/sync_body.rs"),
                purge,
            ],
            Self::Hitbox => &[include_str!("caches/hitbox.rs"), purge],
            Self::Varnish => &[include_str!("caches/varnish.rs"), include_str!("caches/varnish.vcl"), purge],
        };
        files.iter().copied().map(lines_of_code).sum()
    }
}

/// Counts all but blank lines, comments and imports.
fn lines_of_code(source: &str) -> usize {
    let paragraphs = source.split("\n\n").filter(|paragraph| !paragraph.starts_with("use "));
    paragraphs.flat_map(str::lines).filter(|line| !line.trim_start().starts_with("//")).count()
}
