//! The canonical form of JSON documents. Two documents have the same form only if every handler reads them in the same way.
//!
//! Numbers and strings keep their text, because a number may have more digits than a float. An object with a repeated member
//! has no canonical form, because parsers disagree about it.

use std::{borrow::Cow, fmt};

use memchr::memchr2;
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// The maximum depth of a document. Each level needs stack, and copies the text of the levels below it.
const MAX_DEPTH: u32 = 64;

/// The members of an object, sorted by name. All names are different.
pub(super) struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Members<'a> {
    pub(super) fn of(text: &'a str) -> Option<Self> {
        let Self(members) = serde_json::from_str(text).ok()?;
        sorted(members).map(Self)
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(member, _)| member == name).map(|(_, value)| *value)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Members<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MembersVisitor;

        impl<'de> Visitor<'de> for MembersVisitor {
            type Value = Vec<(String, &'de RawValue)>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = map.next_entry()? {
                    members.push(member);
                }
                Ok(members)
            }
        }

        deserializer.deserialize_map(MembersVisitor).map(Members)
    }
}

/// Sorts members by name. Returns `None` if a name is repeated.
fn sorted<N: Ord, V>(mut members: Vec<(N, V)>) -> Option<Vec<(N, V)>> {
    members.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    members.windows(2).all(|pair| pair[0].0 != pair[1].0).then_some(members)
}

fn validated(text: &str) -> Option<&str> {
    serde_json::from_str(text).ok().map(RawValue::get)
}

/// Returns a document without white space and with sorted members, or `None` if it is invalid, ambiguous or too deep.
pub(crate) fn canonical(text: &str) -> Option<String> {
    let mut tokens = Tokens(validated(text)?);
    let mut canonical = String::with_capacity(text.len());
    write(tokens.next()?, &mut tokens, MAX_DEPTH, &mut canonical)?;
    Some(canonical)
}

/// Writes the value that begins with the token `first`.
fn write(first: &str, tokens: &mut Tokens<'_>, depth: u32, to: &mut String) -> Option<()> {
    let deeper = depth.checked_sub(1)?;
    to.push_str(first);
    let start = to.len();
    match first {
        "{" => {
            let mut members = Vec::new();
            while let Some(quoted) = tokens.next().filter(|token| *token != "}") {
                let member = to.len() - start;
                let name = write_name(quoted, to)?;
                to.push(':');
                write(tokens.next()?, tokens, deeper, to)?;
                members.push((name, member..to.len() - start));
            }

            let unsorted = to.split_off(start);
            for (_, member) in sorted(members)? {
                if to.len() > start {
                    to.push(',');
                }
                to.push_str(&unsorted[member]);
            }
            to.push('}');
        }
        "[" => {
            while let Some(element) = tokens.next().filter(|token| *token != "]") {
                if to.len() > start {
                    to.push(',');
                }
                write(element, tokens, deeper, to)?;
            }
            to.push(']');
        }
        _ => {}
    }
    Some(())
}

/// Writes the name of a member with the escapes that `serde_json` chooses, and returns it without any.
fn write_name<'a>(quoted: &'a str, to: &mut String) -> Option<Cow<'a, str>> {
    if !quoted.contains('\\') {
        to.push_str(quoted);
        return Some(quoted[1..quoted.len() - 1].into());
    }
    let name: String = serde_json::from_str(quoted).ok()?;
    to.push_str(&serde_json::to_string(&name).ok()?);
    Some(name.into())
}

/// The brackets, strings, numbers and words of a valid document. `serde_json` keeps the text of a value only by skipping it, and
/// so would scan each value again for each level above it.
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let is_gap = |byte: u8| matches!(byte, 0..=b' ' | b',' | b':');
        let text = &self.0[self.0.bytes().position(|byte| !is_gap(byte))?..];
        let bytes = text.as_bytes();

        let length = match bytes[0] {
            b'{' | b'}' | b'[' | b']' => 1,
            b'"' => {
                let mut at = 1;
                loop {
                    at += memchr2(b'"', b'\\', &bytes[at..])?;
                    if bytes[at] == b'"' {
                        break at + 1;
                    }
                    at += 2;
                }
            }
            _ => text.bytes().position(|byte| is_gap(byte) || matches!(byte, b'}' | b']')).unwrap_or(text.len()),
        };
        let token;
        (token, self.0) = text.split_at(length);
        Some(token)
    }
}

/// A JSON pointer (RFC 6901).
#[derive(Clone, Debug)]
pub(super) struct Pointer(Vec<String>);

impl Pointer {
    pub(super) fn new(pointer: &str) -> Option<Self> {
        let Some(tokens) = pointer.strip_prefix('/') else { return pointer.is_empty().then(|| Self(Vec::new())) };
        let token = |token: &str| {
            // "~" must be followed by 0 or 1 (§3).
            let is_valid = token.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
            is_valid.then(|| token.replace("~1", "/").replace("~0", "~"))
        };
        tokens.split('/').map(token).collect::<Option<_>>().map(Self)
    }

    /// Returns the canonical form of the value at this place, or `Some(None)` if there is no value. `None` if the document is
    /// invalid or ambiguous.
    pub(super) fn find(&self, document: &str) -> Option<Option<String>> {
        let mut value = document;
        for token in &self.0 {
            // Each arm validates all of the value.
            let next = match value.trim_ascii_start().as_bytes().first()? {
                b'{' => Members::of(value)?.get(token),
                b'[' => {
                    let elements: Vec<&RawValue> = serde_json::from_str(value).ok()?;
                    // An index has no leading zeros (§4).
                    let index = token.parse::<usize>().ok().filter(|index| index.to_string() == *token);
                    index.and_then(|index| elements.get(index).copied())
                }
                _ => return validated(value).map(|_| None),
            };
            let Some(next) = next else { return Some(None) };
            value = next.get();
        }
        canonical(value).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// The canonical form as version 0.1 has defined it, with `serde_json` at each level. Stored keys depend on it.
    fn reference(text: &str, depth: u32) -> Option<String> {
        let text = validated(text)?;
        let deeper = depth.checked_sub(1)?;
        let member = |(name, value): (String, &RawValue)| {
            Some(format!("{}:{}", serde_json::to_string(&name).ok()?, reference(value.get(), deeper)?))
        };
        let element = |value: &RawValue| reference(value.get(), deeper);
        Some(if text.starts_with('{') {
            format!("{{{}}}", Members::of(text)?.0.into_iter().map(member).collect::<Option<Vec<_>>>()?.join(","))
        } else if let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(text) {
            format!("[{}]", elements.into_iter().map(element).collect::<Option<Vec<_>>>()?.join(","))
        } else {
            text.into()
        })
    }

    fn any_document() -> impl Strategy<Value = String> {
        const SPACE: &str = "[ \t\r\n]{0,2}";
        const STRING: &str = r#""([ab !,:é\x7f\[\]{}]|\\["\\/nb]|\\u00(61|0a|1F|22|e9)|\\ud83d\\ude00|\\ud83d){0,2}""#;

        let spaced = |text: BoxedStrategy<String>| (SPACE, text, SPACE).prop_map(|(a, b, c)| a + &b + &c).boxed();
        let scalar = prop_oneof![STRING, "true|false|null|-?[0-9](\\.50)?([eE][+-]?1)?"];
        spaced(scalar.boxed()).prop_recursive(5, 24, 4, move |value| {
            let member = (spaced(STRING.boxed()), value.clone()).prop_map(|(name, value)| format!("{name}:{value}"));
            let object = (vec(member, 0..4), SPACE).prop_map(|(all, end)| format!("{{{}{end}}}", all.join(",")));
            let array = (vec(value, 0..4), SPACE).prop_map(|(all, end)| format!("[{}{end}]", all.join(",")));
            spaced(prop_oneof![object, array].boxed())
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]

        /// Fails if a key changes, or if a damaged document gets one.
        #[test]
        fn canonical_form_equals_the_reference(document in any_document(), lost: prop::sample::Index) {
            let mut damaged = document.clone();
            damaged.remove(document.floor_char_boundary(lost.index(document.len())));
            for text in [document, damaged] {
                prop_assert_eq!(canonical(&text), reference(&text, MAX_DEPTH));
                prop_assert!(validated(&text).is_some() || Pointer::new("/0").unwrap().find(&text).is_none());
            }
        }
    }

    #[test]
    fn order_and_white_space_do_not_count() {
        let text = canonical(r#" {"b" : [1, {"d":null,"c":"x y"}] , "a":1.50} "#).unwrap();
        assert_eq!(text, r#"{"a":1.50,"b":[1,{"c":"x y","d":null}]}"#);
        assert_eq!(canonical(&text), Some(text));
    }

    /// Fails if values are equal although some handlers distinguish them.
    #[test]
    fn different_values_have_different_forms() {
        let values =
            ["1", "1.0", "1e0", "-1", "\"1\"", "null", "[]", "{}", "[1]", "[[1]]", "{\"1\":1}", "\"\"", "true"];
        let numbers = ["12345678901234567890123", "12345678901234567890124", "0.1", "0.10000000000000000555"];
        let texts = values.into_iter().chain(numbers).map(canonical).collect::<Option<Vec<_>>>().unwrap();
        for (at, text) in texts.iter().enumerate() {
            assert!(!texts[..at].contains(text), "{text}");
        }
    }

    /// Fails if one of two members with the same name counts, even if the name is escaped.
    #[test]
    fn ambiguous_document_has_no_canonical_form() {
        let deep = "[".repeat(65) + &"]".repeat(65);
        let twice = r#"{"a":1,"a":1}"#;
        for text in ["", "{", "nul", "1 2", "\"\\x\"", twice, r#"[{"a":1,"\u0061":2}]"#, &deep] {
            assert_eq!(canonical(text), None, "{text}");
        }
        assert!(canonical(&deep[1..129]).is_some());
        assert!(Pointer::new("/a").unwrap().find(twice).is_none());
        assert!(Pointer::new("/b").unwrap().find(twice).is_none());
        assert!(Pointer::new("/b/a").unwrap().find(r#"{"b":{"a":1,"a":1}}"#).is_none());
    }

    /// The examples of RFC 6901 §5, and pointers without a value.
    #[test]
    fn pointer_finds_its_value() {
        let document = r#"{"foo":["bar","baz"],"":0,"a/b":1,"c%d":2,"m~n":8,"k\"l":6,"01":3,"o":{"1":4}}"#;
        let find = |pointer| Pointer::new(pointer).unwrap().find(document).unwrap();
        for (pointer, value) in [
            ("/foo", Some(r#"["bar","baz"]"#)),
            ("/foo/0", Some("\"bar\"")),
            ("/foo/1", Some("\"baz\"")),
            ("/", Some("0")),
            ("/a~1b", Some("1")),
            ("/c%d", Some("2")),
            ("/m~0n", Some("8")),
            ("/k\"l", Some("6")),
            ("/01", Some("3")),
            ("/o/1", Some("4")),
            ("/foo/01", None),
            ("/foo/+1", None),
            ("/foo/2", None),
            ("/foo/-", None),
            ("/foo/0/x", None),
            ("/nothing", None),
            ("/a/b", None),
        ] {
            assert_eq!(find(pointer).as_deref(), value, "{pointer}");
        }
        assert_eq!(find(""), canonical(document));
        for pointer in ["foo", "#/foo", "/~", "/~2", "/a~"] {
            assert!(Pointer::new(pointer).is_none(), "{pointer}");
        }
    }
}
