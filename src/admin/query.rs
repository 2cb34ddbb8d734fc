//! The queries with which the page addresses everything.

use http::{
    HeaderMap, Uri,
    uri::{Authority, PathAndQuery},
};

use crate::middleware::{PageAddress, decoded, host_of};

/// Returns the value of a parameter, which is empty if it has none.
pub(super) fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(other, _)| *other == name)?;
    String::from_utf8(decoded(value.as_bytes()).collect()).ok()
}

/// Returns the address of the page that `action` names, such as `lookup=/products/7&host=shop.example`.
pub(super) fn page_address(action: &str, uri: &Uri, headers: &HeaderMap) -> Result<PageAddress, &'static str> {
    let query = uri.query().unwrap_or_default();
    let path =
        parameter(query, action).filter(|path| path.starts_with('/')).ok_or("the path must begin with a slash")?;
    let path = PathAndQuery::try_from(encoded(&path)).map_err(|_| "the path is not valid")?;
    let host = parameter(query, "host").filter(|host| !host.is_empty());
    let host = host.map(Authority::try_from).transpose().map_err(|_| "the host is not valid")?;
    let own_host = host_of(uri, headers).unwrap_or(Authority::from_static("localhost"));
    Ok(PageAddress { host, own_host, path, headers: headers.clone() })
}

/// Returns a path and query as a browser sends them after they were typed.
fn encoded(typed: &str) -> String {
    let typed = typed.split('#').next().unwrap_or_default();
    let mut encoded = String::with_capacity(typed.len());
    for byte in typed.bytes() {
        let is_in_path = !encoded.contains('?');
        match byte {
            b'"' | b'<' | b'>' => encoded += &format!("%{byte:02X}"),
            b'`' | b'{' | b'}' | b'^' if is_in_path => encoded += &format!("%{byte:02X}"),
            b'!'..=b'~' => encoded.push(char::from(byte)),
            _ => encoded += &format!("%{byte:02X}"),
        }
    }
    encoded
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
        ] {
            assert_eq!(address(&format!("/page?{query}"), Some("a.test")), Ok(("a.test".into(), path.into())));
        }
        assert_eq!(address("/page?lookup=/a", None).unwrap().0, "localhost");
        for query in ["lookup=a", "lookup", "lookup=/a&host=%20", "lookup=%FF"] {
            assert!(address(&format!("/page?{query}"), None).is_err(), "{query}");
        }
    }
}
