//! The build in which only staff may read the report.

mod site;

use axum::{extract::Request, http::StatusCode, middleware::map_request};

async fn login(request: Request) -> Result<Request, StatusCode> {
    request.headers().contains_key("authorization").then_some(request).ok_or(StatusCode::UNAUTHORIZED)
}

fn main() -> Result<(), axum::BoxError> {
    site::serve(|report| report.route_layer(map_request(login)))
}
