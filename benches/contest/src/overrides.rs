//! The settings that a run changes in the blog's layer.

use std::fs::File;

use tower_singleflight::{Invalidation, SingleflightLayer};
use tracing_subscriber::filter::LevelFilter;

/// The file in a replica's private directory that receives its warnings.
pub const LOG: &str = "warnings.log";

/// The rules in the blog's `ladder.rs` for the two writes of the workload.
const RULES: [(&str, &[&str]); 2] = [
    ("PUT /articles/{slug}", &["/articles", "/articles/{slug}", "/search", "/topics"]),
    ("/articles/{slug}/comments", &["/articles/{slug}/comments"]),
];

/// How a replica's layer differs from the blog's. Only this crate's contenders use it.
#[derive(clap::Args)]
pub struct Overrides {
    #[arg(long)]
    pub verify: Option<f64>,
    #[arg(long)]
    pub without: Option<String>,
}

impl Overrides {
    pub fn to_args(&self) -> impl Iterator<Item = String> {
        let verify = self.verify.iter().map(|share| format!("--verify={share}"));
        verify.chain(self.without.iter().map(|target| format!("--without={target}")))
    }

    /// Changes the layer, and sends the warnings of this process to [`LOG`].
    pub fn apply(&self, layer: SingleflightLayer) -> SingleflightLayer {
        let Some(share) = self.verify else { return layer };
        let log = File::create(LOG).expect("the directory is writable");
        tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(log).init();

        match &self.without {
            Some(target) => layer.verify(share).invalidation(rules_without(target)),
            None => layer.verify(share),
        }
    }
}

fn rules_without(target: &str) -> Invalidation {
    RULES.iter().fold(Invalidation::new().everything(), |rules, (write, reads)| {
        rules.route(write, reads.iter().copied().filter(|read| *read != target).collect::<Vec<_>>())
    })
}
