//! The format of a stored response.
//!
//! ```text
//! version: u8 | status, headers, trailers and body: postcard
//! ```
//!
//! The format of cached responses does not fit: it refuses errors, `Set-Cookie` and all else that is meant for one client.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, response::Parts};
use http_body::Body;

use crate::{
    middleware::body::{reply_body::ReplyBody, response_body::ResponseBody},
    semantics::headers::is_of_connection,
};

const VERSION: u8 = 1;

type Lines<'a> = Vec<(&'a str, &'a [u8])>;
type Encoded<'a> = (u8, u16, Lines<'a>, Option<Lines<'a>>, &'a [u8]);

pub(super) fn encode(head: &Parts, body: &[u8], trailers: Option<&HeaderMap>) -> Bytes {
    let fields = (VERSION, head.status.as_u16(), lines(&head.headers), trailers.map(lines), body.len());
    let mut record = postcard::to_vec(&fields).expect("these are only numbers and bytes");
    // Postcard writes a slice as its length and its bytes, but would copy those one by one.
    record.extend_from_slice(body);
    record.into()
}

/// Returns `None` if the record is damaged, or has another version.
pub(super) fn decode<B: Body<Data = Bytes>>(record: &Bytes) -> Option<Response<ResponseBody<B>>> {
    let (VERSION, status, headers, trailers, body): Encoded<'_> = postcard::from_bytes(record).ok()? else {
        return None;
    };
    let trailers = match trailers {
        Some(lines) => Some(header_map(lines)?),
        None => None,
    };

    let mut response = Response::new(ResponseBody::reply(ReplyBody::complete(record.slice_ref(body), trailers)));
    *response.status_mut() = StatusCode::from_u16(status).ok()?;
    *response.headers_mut() = header_map(headers)?;
    Some(response)
}

fn lines(headers: &HeaderMap) -> Lines<'_> {
    let is_of_connection = is_of_connection(headers);
    let kept = headers.iter().filter(|(name, _)| !is_of_connection(name));
    kept.map(|(name, line)| (name.as_str(), line.as_bytes())).collect()
}

fn header_map(lines: Lines<'_>) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, line) in lines {
        headers.try_append(HeaderName::try_from(name).ok()?, HeaderValue::from_bytes(line).ok()?).ok()?;
    }
    Some(headers)
}
