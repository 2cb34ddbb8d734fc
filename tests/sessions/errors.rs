//! Strict jobs in a program with anyhow.

use anyhow::{Context, bail};
use tower_singleflight::{
    Group,
    backend::Memory,
    group::{StrictError, Uncoordinated},
};

async fn import(jobs: &Group<u64>, rows: &'static str) -> anyhow::Result<u64> {
    let work = move || async move { rows.parse().context("the file has no number") };
    let rows = jobs.run_strict("import", work).await.map_err(StrictError::flatten)?;
    if rows == 0 {
        bail!("the file is empty");
    }
    Ok(rows)
}

/// Fails if the error of the work loses its causes, or if a refusal cannot be recognized.
#[tokio::test]
async fn strict_error_becomes_an_anyhow_error() {
    let jobs = Group::new(Memory::new(), "jobs");
    assert_eq!(import(&jobs, "7").await.unwrap(), 7);
    assert_eq!(
        format!("{:#}", import(&jobs, "x").await.unwrap_err()),
        "the file has no number: invalid digit found in string"
    );

    let refused = StrictError::<anyhow::Error>::Refused(Uncoordinated::Unavailable).flatten();
    assert!(matches!(refused.downcast_ref(), Some(StrictError::<std::convert::Infallible>::Refused(_))));
}
