use axum::{
    BoxError,
    http::{Method, StatusCode},
};

/// Answers a request that `LoadShed` has refused, as in `HandleErrorLayer::new(shed)`.
pub async fn shed(method: Method, _: BoxError) -> StatusCode {
    if method.is_safe() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::TOO_MANY_REQUESTS }
}
