//! Finds failures that only the body of a response reveals, such as the `errors` of GraphQL.

use std::{borrow::Cow, sync::Arc};

use http::{
    HeaderMap, HeaderValue,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING},
    response::Parts,
};

use crate::semantics::headers::list_elements;

/// A question about the head and the decoded body of a response.
type Check = dyn Fn(&Parts, &[u8]) -> bool + Send + Sync;

/// The checks of a layer. Each returns whether a response is a failure.
#[derive(Clone, Default)]
pub(crate) struct BodyChecks(Vec<Arc<Check>>);

/// The result of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    Failure,
    /// The body cannot be decoded, so it may be a failure.
    Unreadable,
}

impl BodyChecks {
    pub(crate) fn add(&mut self, check: impl Fn(&Parts, &[u8]) -> bool + Send + Sync + 'static) {
        self.0.push(Arc::new(check));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn verdict(&self, head: &Parts, body: &[u8], max_body: u64) -> Verdict {
        match decode(&head.headers, body, max_body) {
            Some(body) if self.0.iter().any(|is_failure| is_failure(head, &body)) => Verdict::Failure,
            Some(_) => Verdict::Passed,
            None => Verdict::Unreadable,
        }
    }
}

/// Removes the codings that [`decode`] does not know from the `Accept-Encoding` of a request.
pub(crate) fn accept_decodable(request: &mut HeaderMap) {
    if !request.contains_key(ACCEPT_ENCODING) {
        return;
    }
    let is_gzip = |element: &&[u8]| {
        let coding = element.split(|&byte| byte == b';').next().unwrap_or_default();
        cfg!(feature = "graphql") && coding.trim_ascii().eq_ignore_ascii_case(b"gzip")
    };
    let gzip = request.get_all(ACCEPT_ENCODING).iter().flat_map(|line| list_elements(line.as_bytes())).find(is_gzip);
    let gzip = gzip.and_then(|element| HeaderValue::from_bytes(element).ok());
    request.insert(ACCEPT_ENCODING, gzip.unwrap_or(HeaderValue::from_static("identity")));
}

/// Returns a body without its content coding. `None` if the coding is unknown, or the body is damaged or expands too much.
#[cfg_attr(not(feature = "graphql"), expect(unused_variables, reason = "only gzip needs a limit"))]
pub(crate) fn decode<'a>(headers: &HeaderMap, body: &'a [u8], max_body: u64) -> Option<Cow<'a, [u8]>> {
    let codings = headers.get_all(CONTENT_ENCODING).iter().flat_map(|line| list_elements(line.as_bytes()));
    let mut codings = codings.filter(|coding| !coding.eq_ignore_ascii_case(b"identity"));
    match (codings.next(), codings.next()) {
        (None, _) => Some(body.into()),
        #[cfg(feature = "graphql")]
        (Some(coding), None) if coding.eq_ignore_ascii_case(b"gzip") => gunzip(body, max_body).map(Cow::Owned),
        _ => None,
    }
}

#[cfg(feature = "graphql")]
fn gunzip(body: &[u8], max_body: u64) -> Option<Vec<u8>> {
    use std::io::Read;

    // JSON usually shrinks to a tenth. Without a limit, a small body could expand to a thousand times its size.
    let mut decoder = flate2::bufread::MultiGzDecoder::new(body).take(max_body.saturating_mul(16));
    let mut decoded = Vec::new();
    decoder.read_to_end(&mut decoded).ok()?;
    (decoder.limit() > 0).then_some(decoded)
}

#[cfg(all(test, feature = "graphql"))]
mod tests {
    use std::io::Read;

    use flate2::{Compression, bufread::GzEncoder};

    use super::*;

    /// Fails if the inner service may choose a coding that cannot be checked, or one that the client has refused.
    #[test]
    fn request_accepts_only_decodable_codings() {
        for (accepted, narrowed) in
            [("br, GZIP, zstd", "GZIP"), ("br,gzip;q=0", "gzip;q=0"), ("br, *", "identity"), ("gzipped", "identity")]
        {
            let mut headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(accepted))]);
            accept_decodable(&mut headers);
            assert_eq!(headers[ACCEPT_ENCODING], narrowed);
        }
    }

    /// Fails if a check sees only the beginning of a body that expands beyond the limit.
    #[test]
    fn body_that_expands_too_much_is_not_decoded() {
        let mut compressed = Vec::new();
        GzEncoder::new(&[0; 1600][..], Compression::fast()).read_to_end(&mut compressed).unwrap();
        assert_eq!(gunzip(&compressed, 101).map(|body| body.len()), Some(1600));
        assert_eq!(gunzip(&compressed, 99), None);
    }
}
