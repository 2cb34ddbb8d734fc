use std::time::Duration;

use tower_singleflight::{Limits, Overload};

/// Choose a `wait_timeout` above your slowest shared handler, and below your clients' timeout.
pub fn shedding_limits() -> Limits {
    let refuse = Overload::Refuse { retry_after: Duration::from_secs(1) };
    Limits::new().wait_timeout(Duration::from_secs(3)).overload(refuse)
}
