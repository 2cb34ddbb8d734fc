//! GraphQL requests that only read, and responses that report errors.

use apollo_parser::{Parser, cst::Definition};
use http::response::Parts;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::json::{Members, canonical};
use crate::semantics::shareable::is_multipart;

/// The maximum depth of a document. Real documents are far less deep, and the parser needs stack for each level.
const MAX_DEPTH: usize = 128;

const BOM: &str = "\u{feff}";

/// Returns the canonical form of a request, or `None` if it may change something.
///
/// All members are part of it, because a server may read any of them: the operation name, the variables, the extensions.
pub(crate) fn canonical_query(content: &str) -> Option<String> {
    let document: String = serde_json::from_str(Members::of(content)?.get("query")?.get()).ok()?;
    if only_reads(&document) { canonical(content) } else { None }
}

/// Returns whether all operations in a document are queries. An invalid document may change something.
fn only_reads(document: &str) -> bool {
    let tree = Parser::new(document).recursion_limit(MAX_DEPTH).parse();
    let mut operations = 0;
    let are_queries = tree.document().definitions().all(|definition| match definition {
        Definition::FragmentDefinition(_) => true,
        Definition::OperationDefinition(operation) => {
            operations += 1;
            // An operation without a keyword is a query.
            operation.operation_type().is_none_or(|kind| kind.query_token().is_some())
        }
        _ => false,
    });
    tree.errors().next().is_none() && are_queries && operations > 0
}

/// Returns whether a response, or one in a batch, has errors. Partial data counts too: its gaps would be cached with it.
pub(crate) fn is_failure(head: &Parts, body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
    if is_multipart(&head.headers) {
        // The parts of `@defer` and `@stream` nest their errors. A false positive only costs the caching.
        return body.contains(r#""errors""#);
    }
    objects(&body).is_some_and(|responses| responses.iter().any(|response| has_elements(response.get("errors"))))
}

/// Returns the object in a request or a response, or those of a batch.
fn objects(text: &str) -> Option<Vec<Members<'_>>> {
    let text = text.strip_prefix(BOM).unwrap_or(text);
    if !text.trim_start().starts_with('[') {
        return Some(vec![Members::of(text)?]);
    }
    let batch: Vec<&RawValue> = serde_json::from_str(text).ok()?;
    if batch.is_empty() { None } else { batch.into_iter().map(|object| Members::of(object.get())).collect() }
}

/// Returns whether a member is anything but absent, `null` or `[]`. Servers send all three for an empty list.
fn has_elements(member: Option<&RawValue>) -> bool {
    let list = member.map_or(Ok(None), |member| serde_json::from_str::<Option<Vec<IgnoredAny>>>(member.get()));
    !list.is_ok_and(|list| list.is_none_or(|list| list.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(document: &str) -> String {
        format!(r#"{{"query":{}}}"#, serde_json::to_string(document).unwrap())
    }

    #[test]
    fn query_has_a_canonical_form() {
        for document in [
            "{ a }",
            "query { mutation subscription }",
            "query Q($a: Int = 1) { a(b: $a, c: \"mutation\") @include(if: true) { ...F } } fragment F on T { x }",
            "# mutation { a }\nquery A { a } query B { b }",
            "{ a(text: \"\"\"mutation { b }\"\"\") }",
        ] {
            assert!(canonical_query(&request(document)).is_some(), "{document}");
        }
    }

    /// Fails if one query among several operations is sufficient, or if an invalid document has a key.
    #[test]
    fn request_that_may_change_something_has_no_canonical_form() {
        let deep = "{ a ".repeat(200) + &"}".repeat(200);
        for document in [
            "mutation { a }",
            "subscription { a }",
            "query A { a } mutation B { b }",
            "fragment F on T { x } mutation { a }",
            "fragment F on T { x }",
            "type T { a: Int }",
            "{ a",
            "{ a } }",
            "Mutation { a }",
            "",
            &deep,
        ] {
            assert_eq!(canonical_query(&request(document)), None, "{document}");
        }
        for content in
            ["", "[]", "{}", r#"{"query":null}"#, r#"{"query":"{a}","query":"mutation{a}"}"#, r#"[{"query":"{a}"}]"#]
        {
            assert_eq!(canonical_query(content), None, "{content}");
        }
    }

    /// Fails if a member of the request is not part of its canonical form.
    #[test]
    fn requests_differ_in_every_member() {
        let requests = [
            r#"{"query":"{a}"}"#,
            r#"{"query":"{b}"}"#,
            r#"{"query":"{a}","variables":{"x":1}}"#,
            r#"{"query":"{a}","variables":{"x":2}}"#,
            r#"{"query":"{a}","operationName":"A"}"#,
            r#"{"query":"{a}","extensions":{"x":1}}"#,
        ];
        let keys: Vec<_> = requests.iter().map(|request| canonical_query(request).unwrap()).collect();
        for (at, key) in keys.iter().enumerate() {
            assert!(!keys[..at].contains(key), "{key}");
        }
        let shuffled = r#"{ "variables": {"y":[1], "x":2}, "query": "{a}" }"#;
        assert_eq!(canonical_query(shuffled), canonical_query(r#"{"query":"{a}","variables":{"x":2,"y":[1]}}"#));
    }
}
