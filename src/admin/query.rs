//! The queries with which the page addresses everything.

use http::{
    HeaderMap, Uri,
    uri::{Authority, PathAndQuery},
};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::middleware::{PageAddress, decoded, host_of, is_one_path};

/// The ASCII characters that a browser encodes in a query, and in a path.
const ENCODED_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');
const ENCODED_IN_PATH: &AsciiSet = &ENCODED_IN_QUERY.add(b'`').add(b'{').add(b'}').add(b'^');

/// The longest path with its query. Each layer derives several keys from it for each host.
const MAX_PATH: usize = 8192;

/// Returns the value of a parameter, which is empty if it has none.
pub(super) fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(other, _)| *other == name)?;
    String::from_utf8(decoded(value.as_bytes()).into_owned()).ok()
}

/// Returns the address of the page that `action` names, such as `lookup=/products/7&host=shop.example`.
pub(super) fn page_address(action: &str, uri: &Uri, headers: &HeaderMap) -> Result<PageAddress, &'static str> {
    let query = uri.query().unwrap_or_default();
    let path =
        parameter(query, action).filter(|path| path.starts_with('/')).ok_or("the path must begin with a slash")?;
    if path.len() > MAX_PATH {
        return Err("the path has more than 8 kB");
    }
    let has_braces = path.split(['?', '#']).next().is_some_and(|path| path.contains('{'));
    let path = PathAndQuery::try_from(encoded(&path)).map_err(|_| "the path is not valid")?;
    // The purge of a pattern can empty the whole cache, for which the operator must enter the name of the application.
    if action == "purge" && (has_braces || !is_one_path(path.path())) {
        return Err("this looks like a pattern: enter one path, and percent-encode a literal `{`, `*` or `:`");
    }
    let host = parameter(query, "host").filter(|host| !host.is_empty());
    let host = host.map(Authority::try_from).transpose().map_err(|_| "the host is not valid")?;
    if host.as_ref().is_some_and(|host| host.as_str().contains('@')) {
        return Err("the host is not valid");
    }
    let own_host = host_of(uri, headers).unwrap_or(Authority::from_static("localhost"));
    Ok(PageAddress { host, own_host, path, headers: headers.clone() })
}

/// Returns a path and query as a browser sends them after they were typed.
fn encoded(typed: &str) -> String {
    let typed = typed.split('#').next().unwrap_or_default();
    let (path, query) = typed.split_at(typed.find('?').unwrap_or(typed.len()));
    utf8_percent_encode(path, ENCODED_IN_PATH).chain(utf8_percent_encode(query, ENCODED_IN_QUERY)).collect()
}

#[cfg(test)]
mod tests {
    use http::header::HOST;

    use super::*;

    fn address(uri: &str, host: Option<&str>) -> Result<(String, String), &'static str> {
        let headers = host.into_iter().map(|host| (HOST, host.parse().unwrap())).collect();
        let address = page_address("lookup", &uri.parse().unwrap(), &headers)?;
        Ok((address.host.unwrap_or(address.own_host).to_string(), address.path.to_string()))
    }

    #[test]
    fn address_is_that_of_a_browser() {
        for (query, path) in [
            ("lookup=%2Fa%3Fb%3D1%2526c&host=", "/a?b=1%26c"),
            ("host=a.test&lookup=/stra%C3%9Fe%20%7B1%7D%23top", "/stra%C3%9Fe%20%7B1%7D"),
            ("lookup=%2F%3Cimg%20src%3Dx%3E", "/%3Cimg%20src=x%3E"),
            ("lookup=/%5E%25zz%2B%3F%7B%5E%7D%22+", "/%5E%zz+?{^}%22%20"),
        ] {
            assert_eq!(address(&format!("/page?{query}"), Some("a.test")), Ok(("a.test".into(), path.into())));
        }
        assert_eq!(address("/page?lookup=/a", None).unwrap().0, "localhost");
        for query in ["lookup=a", "lookup", "lookup=/a&host=%20", "lookup=%FF"] {
            assert!(address(&format!("/page?{query}"), None).is_err(), "{query}");
        }
    }
}
