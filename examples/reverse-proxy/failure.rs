//! Requests without a response of the upstream.

use std::{error::Error, io, iter::successors};

use http::{HeaderName, Response, StatusCode};
use hyper_util::client::legacy;
use thiserror::Error;
use tower::BoxError;

use crate::hop::NAME;

static PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");

/// The reason why the upstream sent no response.
#[derive(Debug, Error)]
pub enum Failure {
    #[error("cannot connect to the upstream: check `--upstream`")]
    Unreachable(#[source] BoxError),
    #[error("the upstream did not accept a connection within 5 s")]
    ConnectTimeout,
    #[error("the upstream refused the request without processing it")]
    Refused(#[source] h2::Error),
    #[error("the client did not send its whole request")]
    IncompleteRequest(#[source] BoxError),
    #[error("the upstream closed the connection before it sent a valid response")]
    Disconnected(#[source] BoxError),
    #[error("the upstream did not respond within `--upstream-timeout-ms`")]
    ResponseTimeout,
    #[error("the upstream switched to another protocol, which the request did not ask for")]
    ProtocolSwitch,
}

impl Failure {
    /// Returns the failure for an error of the connector.
    pub fn connect(error: BoxError) -> Self {
        let is_timeout = |error: &io::Error| error.kind() == io::ErrorKind::TimedOut;
        if is_caused_by(&*error, is_timeout) { Self::ConnectTimeout } else { Self::Unreachable(error) }
    }

    /// Returns the failure for an error on an open connection.
    pub fn exchange(error: BoxError) -> Self {
        // For hyper, the request body comes from the user.
        let is_incomplete = is_caused_by(&*error, hyper::Error::is_user);
        if is_incomplete { Self::IncompleteRequest(error) } else { Self::Disconnected(error) }
    }

    /// Returns a response with `Proxy-Status` (RFC 9209), and logs the failure.
    pub fn into_response<B: Default>(self) -> Response<B> {
        eprintln!("{}", causes(&self).map(ToString::to_string).collect::<Vec<_>>().join(": "));
        let (status, error) = match self {
            Self::Unreachable(_) | Self::Refused(_) => (StatusCode::BAD_GATEWAY, "destination_unavailable"),
            Self::Disconnected(_) => (StatusCode::BAD_GATEWAY, "connection_terminated"),
            Self::ProtocolSwitch => (StatusCode::BAD_GATEWAY, "http_protocol_error"),
            Self::ConnectTimeout => (StatusCode::GATEWAY_TIMEOUT, "connection_timeout"),
            Self::ResponseTimeout => (StatusCode::GATEWAY_TIMEOUT, "http_response_timeout"),
            Self::IncompleteRequest(_) => (StatusCode::REQUEST_TIMEOUT, "http_request_error"),
        };
        let mut response = Response::new(B::default());
        *response.status_mut() = status;
        let proxy_status = format!("{NAME}; error={error}").try_into().expect("it is visible ASCII");
        response.headers_mut().insert(&PROXY_STATUS, proxy_status);
        response
    }
}

impl From<legacy::Error> for Failure {
    fn from(error: legacy::Error) -> Self {
        if error.is_connect() { Self::connect(error.into()) } else { Self::exchange(error.into()) }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Self {
        // A stream fails with a `GOAWAY` only if it is above the last one that the upstream processes (RFC 9113, section 8.7).
        let is_refused = error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
        if is_refused && error.is_remote() { Self::Refused(error) } else { Self::Disconnected(error.into()) }
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}

fn is_caused_by<E: Error + 'static>(error: &(dyn Error + 'static), matches: impl Fn(&E) -> bool) -> bool {
    causes(error).any(|cause| cause.downcast_ref().is_some_and(&matches))
}
