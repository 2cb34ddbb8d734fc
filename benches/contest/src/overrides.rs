//! The settings that a run changes in the blog and its layer.

use std::{fs::File, time::Duration};

use axum::{Router, extract::Request, middleware::map_request};
use blog::database::Database;
use tokio::time::sleep;
use tower_singleflight::{Invalidation, SingleflightLayer};
use tracing_subscriber::filter::LevelFilter;

/// The file in a replica's private directory that receives its warnings.
pub const LOG: &str = "warnings.log";

/// The rules in the blog's `ladder.rs` for the two writes of the workload.
const RULES: [(&str, &[&str]); 2] = [
    ("PUT /articles/{slug}", &["/articles", "/articles/{slug}", "/search", "/topics"]),
    ("/articles/{slug}/comments", &["/articles/{slug}/comments"]),
];

/// How a replica differs from the blog. All but `wait` concern only this crate's contenders.
#[derive(Clone, clap::Args)]
pub struct Overrides {
    #[arg(long)]
    pub verify: Option<f64>,
    #[arg(long)]
    pub without: Option<String>,
    #[arg(long)]
    pub max_executions: Option<usize>,
    #[arg(long)]
    pub wait: Option<u64>,
    #[arg(long)]
    pub public: bool,
}

impl Overrides {
    pub fn to_args(&self) -> impl Iterator<Item = String> {
        let verify = self.verify.iter().map(|share| format!("--verify={share}"));
        let without = self.without.iter().map(|target| format!("--without={target}"));
        let limit = self.max_executions.iter().map(|limit| format!("--max-executions={limit}"));
        let wait = self.wait.iter().map(|millis| format!("--wait={millis}"));
        verify.chain(without).chain(limit).chain(wait).chain(self.public.then(|| "--public".into()))
    }

    /// Returns the blog's routes, whose handlers may first wait as if for another service.
    pub fn routes(&self) -> Router<Database> {
        let Some(millis) = self.wait else { return blog::routes() };
        blog::routes().route_layer(map_request(move |request: Request| async move {
            sleep(Duration::from_millis(millis)).await;
            request
        }))
    }

    /// Changes the layer, and sends the warnings of this process to [`LOG`].
    pub fn apply(&self, layer: SingleflightLayer) -> SingleflightLayer {
        let layer = if self.public { layer.public(true) } else { layer };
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
