//! The build in which everyone may read the report.

mod site;

fn main() -> Result<(), axum::BoxError> {
    site::serve(|report| report)
}
