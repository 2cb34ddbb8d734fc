//! GraphQL requests that only read, and responses that report errors.

use apollo_parser::{Parser, cst::Definition};
use http::response::Parts;
use memchr::memmem;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::{
    json::{Members, canonical},
    memo::Memo,
};
use crate::semantics::shareable::is_multipart;

/// The maximum depth of a document. Real documents are far less deep, and the parser needs stack for each level.
const MAX_DEPTH: usize = 128;

const BOM: &str = "\u{feff}";

/// The name of the member with the errors of a response, in quotes.
const ERRORS: &[u8] = br#""errors""#;

/// The documents that are known to have only queries, as they are written in a request.
pub(crate) type Queries = Memo<()>;

/// What a request does. A document or a batch has the greatest effect of its operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    Query,
    Subscription,
    /// The document is invalid, or the request has none, like a persisted query.
    Unknown,
    Mutation,
}

/// Returns the canonical form of a request or a batch that has only queries, or else its effect.
///
/// All members are part of it, because a server may read any of them: the operation name, the variables, the extensions.
pub(crate) fn canonical_query(content: &str, queries: &Queries) -> Result<String, Effect> {
    let effect = |request: &Members<'_>| {
        let Some(text) = request.get("query").map(RawValue::get) else { return Effect::Unknown };
        let check =
            || match serde_json::from_str::<String>(text).map_or(Effect::Unknown, |document| effect_of(&document)) {
                Effect::Query => Ok(()),
                effect => Err(effect),
            };
        queries.get_or(text.as_bytes(), check).err().unwrap_or(Effect::Query)
    };
    match objects(content).and_then(|requests| requests.iter().map(effect).max()) {
        Some(Effect::Query) => {}
        effect => return Err(effect.unwrap_or(Effect::Unknown)),
    }

    // Some servers reject a BOM, so it is part of the key.
    let canonical = match content.strip_prefix(BOM) {
        Some(json) => canonical(json).map(|json| format!("{BOM}{json}")),
        None => canonical(content),
    };
    canonical.ok_or(Effect::Unknown)
}

fn effect_of(document: &str) -> Effect {
    let tree = Parser::new(document).recursion_limit(MAX_DEPTH).parse();
    if tree.errors().next().is_some() {
        return Effect::Unknown;
    }

    let effects = tree.document().definitions().filter_map(|definition| match definition {
        Definition::FragmentDefinition(_) => None,
        Definition::OperationDefinition(operation) => Some(match operation.operation_type() {
            Some(kind) if kind.mutation_token().is_some() => Effect::Mutation,
            Some(kind) if kind.subscription_token().is_some() => Effect::Subscription,
            // An operation without a keyword is a query.
            _ => Effect::Query,
        }),
        _ => Some(Effect::Unknown),
    });
    effects.max().unwrap_or(Effect::Unknown)
}

/// Returns whether a response, or each one in a batch, shows that the server has executed nothing.
///
/// By the specification such a response has no `data`, but async-graphql sends `null`. So does a mutation whose last field
/// fails after the others have written: its error has a `path`.
pub(crate) fn is_rejection(_: &Parts, body: &[u8]) -> bool {
    let has_no_path = |errors: &RawValue| {
        objects(errors.get()).is_some_and(|errors| errors.iter().all(|error| !has_elements(error.get("path"))))
    };
    let is_rejected = |response: &Members<'_>| match (response.get("data"), response.get("errors")) {
        (None, errors) => has_elements(errors),
        (Some(data), errors) => data.get() == "null" && errors.is_some_and(has_no_path),
    };
    str::from_utf8(body).ok().and_then(objects).is_some_and(|responses| responses.iter().all(is_rejected))
}

/// Returns whether a response, or one in a batch, has errors. Partial data counts too: its gaps would be cached with it.
pub(crate) fn is_failure(head: &Parts, body: &[u8]) -> bool {
    if is_multipart(&head.headers) {
        // The parts of `@defer` and `@stream` nest their errors. A false positive only costs the caching.
        return memmem::find(body, ERRORS).is_some();
    }
    may_have_errors(body) && has_errors(body)
}

/// Returns `false` if no object at any depth has errors. That is true of most responses, and far cheaper to find out than parsing.
fn may_have_errors(body: &[u8]) -> bool {
    let after = |text: &'static [u8]| memmem::find_iter(body, text).map(move |start| &body[start + text.len()..]);
    let is_empty = |rest: &[u8]| {
        let value = rest.strip_prefix(b":").unwrap_or_default().trim_ascii_start();
        value.starts_with(b"null") || value.starts_with(b"[]")
    };
    // The only other way to spell the name is to escape a letter, from `\u0065` for "e" to `\u0073` for "s".
    after(ERRORS).any(|rest| !is_empty(rest)) || after(br"\u00").any(|rest| matches!(rest, [b'6' | b'7', ..]))
}

fn has_errors(body: &[u8]) -> bool {
    let body = String::from_utf8_lossy(body);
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
    use proptest::prelude::*;

    use super::*;

    fn canonical_query(content: &str) -> Result<String, Effect> {
        super::canonical_query(content, &Queries::default())
    }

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
            assert!(canonical_query(&request(document)).is_ok(), "{document}");
        }
    }

    /// Fails if one query among several operations is sufficient, or if an invalid document has a key.
    #[test]
    fn request_that_may_change_something_has_no_canonical_form() {
        let deep = "{ a ".repeat(200) + &"}".repeat(200);
        for (document, effect) in [
            ("mutation { a }", Effect::Mutation),
            ("subscription { a }", Effect::Subscription),
            ("query A { a } mutation B { b }", Effect::Mutation),
            ("fragment F on T { x } mutation { a }", Effect::Mutation),
            ("fragment F on T { x }", Effect::Unknown),
            ("type T { a: Int }", Effect::Unknown),
            ("{ a", Effect::Unknown),
            ("{ a } }", Effect::Unknown),
            ("Mutation { a }", Effect::Unknown),
            ("", Effect::Unknown),
            (&deep, Effect::Unknown),
        ] {
            assert_eq!(canonical_query(&request(document)), Err(effect), "{document}");
            let batch = format!("[{},{}]", request("{ a }"), request(document));
            assert_eq!(canonical_query(&batch), Err(effect), "{batch}");
        }
        for content in
            ["", "[]", "{}", r#"{"query":null}"#, r#"{"query":"{a}","query":"mutation{a}"}"#, r#"[[{"query":"{a}"}]]"#]
        {
            assert_eq!(canonical_query(content), Err(Effect::Unknown), "{content}");
        }
    }

    /// Fails if a document is parsed again for other variables, or if one that may write is remembered as a query.
    #[test]
    fn only_queries_are_remembered() {
        let queries = Queries::default();
        for (document, is_known) in [("{ a }", true), ("mutation { a }", false), ("{ a", false)] {
            let _ = super::canonical_query(&request(document), &queries);
            let text = serde_json::to_string(document).unwrap();
            assert_eq!(queries.get_or(text.as_bytes(), || Err(())).is_ok(), is_known, "{document}");
        }
    }

    /// Fails if the usual responses without errors are parsed.
    #[test]
    fn response_without_errors_is_not_parsed() {
        for body in [
            r#"{"data":{"a":"no errors, \"errors\" \u003c\u00e9\n"}}"#,
            r#"{"data":{},"errors":null}"#,
            r#"{"data": {"a": {"errors": []}}, "errors": []}"#,
        ] {
            assert!(!may_have_errors(body.as_bytes()), "{body}");
        }
    }

    proptest! {
        /// Fails if the search overlooks errors that the parser finds.
        #[test]
        fn errors_are_found_in_any_spelling(
            before in r#"("errors"|"\\"errors"|\{"errors":null\}|\{"errors":\[\]\}|"\\\\u00"|1)"#,
            escaped in prop_oneof![Just(0), (0..6).prop_map(|letter| 1 << letter), 0..64],
            is_capital: bool,
            colon in "[ \n]?:[ \t]?",
            errors in r#"(\[ ?\{\}\]|\[\[\]\]|\[null\]|"null"|\{\}|0)"#,
            is_batch: bool,
        ) {
            let spell = |(at, letter): (usize, char)| match escaped >> at & 1 {
                0 => letter.to_string(),
                _ if is_capital => format!("\\u{:04X}", u32::from(letter)),
                _ => format!("\\u{:04x}", u32::from(letter)),
            };
            let name: String = "errors".char_indices().map(spell).collect();
            let response = format!(r#"{{"data":{before},"{name}"{colon}{errors}}}"#);
            let body = if is_batch { format!(r#"[{{"errors":[]}},{response}]"#) } else { response };

            let (head, ()) = http::Response::new(()).into_parts();
            prop_assert!(is_failure(&head, body.as_bytes()), "{body}");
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
