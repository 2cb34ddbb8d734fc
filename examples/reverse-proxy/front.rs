//! Requests on their way from clients to the layer.

use std::{convert::Infallible, net::IpAddr, sync::OnceLock};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONNECTION, CONTENT_LENGTH, COOKIE, Entry, HOST, TE},
    request::Parts,
    uri::{self, Authority, PathAndQuery, Scheme},
};
use hyper::body::Body;
use tower::Service;
use tower_singleflight::middleware::{ResponseBody, Singleflight};

use crate::{
    body::{Forwarded, Received, requested},
    dedicated::{Dedicated, authenticates_connection},
    hop,
    informational::Queue,
    upstream::Upstream,
    websocket,
};

static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

pub type Proxy = Singleflight<Upstream>;

/// The client of one connection.
pub struct Client {
    address: HeaderValue,
    /// Exists after a request that authenticates its connection. All later requests then use it.
    upstream: OnceLock<Dedicated>,
}

impl Client {
    pub fn new(address: IpAddr) -> Self {
        let address = address.to_string().try_into().expect("an address is visible ASCII");
        Self { address, upstream: OnceLock::new() }
    }
}

/// Answers a request. If it reaches the upstream, `queue` receives its informational responses.
pub fn answer(
    proxy: &mut Proxy,
    client: &Client,
    request: Request<Received>,
    queue: &Queue,
) -> impl Future<Output = Result<Response<ResponseBody<Forwarded>>, Infallible>> + use<> {
    let (mut head, body) = request.into_parts();
    let version = head.version;
    // HTTP/1.0 has no informational responses (RFC 9110, section 15.2).
    proxy.get_mut().informational = (version != Version::HTTP_10).then(|| queue.sender());
    // The layer is always ready. It answers a hit within `call`, without a clone of the inner service.
    let response =
        prepare(&mut head, client).map(|()| Box::pin(proxy.call(Request::from_parts(head, requested(body)))));
    async move {
        match response {
            Ok(response) => {
                let mut response = response.await?;
                finish(&mut response, version);
                Ok(response)
            }
            Err(status) => {
                let mut response = Response::new(ResponseBody::default());
                *response.status_mut() = status;
                Ok(response)
            }
        }
    }
}

/// Changes a response into the one that a client with this version receives.
fn finish(response: &mut Response<ResponseBody<Forwarded>>, version: Version) {
    // Not before the layer has decided about the response: `Connection` could otherwise hide a header from it.
    hop::remove_connection_headers(response.headers_mut());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        websocket::add_headers(response.headers_mut());
    }
    let has_length =
        || response.headers().contains_key(CONTENT_LENGTH) || response.body().size_hint().exact().is_some();
    if version == Version::HTTP_10 && !has_length() {
        // Only the end of the connection ends such a body.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        // hyper would add `keep-alive` to an HTTP/1.1 response.
        *response.version_mut() = Version::HTTP_10;
    }
}

/// Changes the head into the one that the upstream receives, or returns the status that refuses the request.
///
/// This happens outside the layer, so that the layer sees the same head. Otherwise a client could name a header in
/// `Connection`, and the response to a request without this header would be cached for requests with it.
fn prepare(head: &mut Parts, client: &Client) -> Result<(), StatusCode> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::NOT_IMPLEMENTED);
    }
    let authority = authority(head)?;
    let is_websocket = websocket::is_requested(head);
    let headers = &mut head.headers;
    let accepts_trailers = hop::elements(headers, &TE).any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
    hop::remove_connection_headers(headers);
    // CGI turns `X_Forwarded_Host` into the same variable as `X-Forwarded-Host`, and PHP does so with `X.Forwarded.Host`.
    hop::retain(headers, |name| name.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'));
    if authenticates_connection(headers) {
        // Over HTTP/2, the requests of several users can share a connection.
        if head.version == Version::HTTP_2 {
            return Err(StatusCode::NOT_IMPLEMENTED);
        }
        client.upstream.get_or_init(Dedicated::default);
    }
    if let Some(upstream) = client.upstream.get() {
        head.extensions.insert(upstream.clone());
    }
    if is_websocket {
        // The layer then passes the request on.
        websocket::add_headers(headers);
    }
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 may split `Cookie` into several headers, and HTTP/1 may not (RFC 9113, section 8.2.3).
    if head.version == Version::HTTP_2 && headers.contains_key(COOKIE) {
        join(headers, &COOKIE, b"; ");
    }
    match headers.entry(&X_FORWARDED_FOR) {
        Entry::Vacant(entry) => drop(entry.insert(client.address.clone())),
        Entry::Occupied(mut entry) => {
            entry.append(client.address.clone());
            join(headers, &X_FORWARDED_FOR, b", ");
        }
    }
    hop::add_via(headers, head.version);
    // As a client sends it: the layer then distinguishes hosts and ports, and treats HTTP/1 and HTTP/2 alike.
    head.version = Version::HTTP_11;
    if let Some(authority) = authority {
        if headers.get(HOST).is_none_or(|host| host != authority.as_str()) {
            headers.insert(HOST, authority.as_str().try_into().map_err(|_| StatusCode::BAD_REQUEST)?);
        }
        let path = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let mut uri = uri::Parts::default();
        (uri.scheme, uri.authority, uri.path_and_query) = (Some(Scheme::HTTP), Some(authority), Some(path));
        head.uri = Uri::from_parts(uri).map_err(|_| StatusCode::BAD_REQUEST)?;
    }
    Ok(())
}

/// Returns the requested host and port, or `None` for an HTTP/1.0 request without them.
fn authority(head: &Parts) -> Result<Option<Authority>, StatusCode> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
        // An absolute URI overrides `Host` (RFC 9112, section 3.2.2).
        (Some(authority), _, None) => Ok(authority.clone()),
        (None, Some(host), None) => Authority::try_from(host.as_bytes()),
        (None, None, None) if head.version == Version::HTTP_10 => return Ok(None),
        _ => return Err(StatusCode::BAD_REQUEST),
    };
    match authority {
        Ok(authority) if !authority.as_str().contains('@') => Ok(Some(authority)),
        _ => Err(StatusCode::BAD_REQUEST),
    }
}

/// Joins all lines of a header.
fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &[u8]) {
    let lines: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
    let line = HeaderValue::from_bytes(&lines.join(separator)).expect("valid lines make a valid line");
    headers.insert(name, line);
}
