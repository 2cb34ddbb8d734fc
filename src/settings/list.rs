//! Lists, which may also be written as one string.
//!
//! A string such as `[q,page]`, `q page` or `off` splits into valid items that nobody meant. Released files must still load, so it causes a
//! warning instead of an error. Its reading changes only where that cannot make more requests share a response.

use serde::{
    Deserialize,
    de::{
        DeserializeOwned, SeqAccess,
        value::{self, SeqAccessDeserializer, StrDeserializer},
    },
};

use super::read::{Setting, Value};
use crate::monitor::warn_of_setting;

/// Words for a switch or a missing value. `y` and `n` are left out, because they are common names of query parameters.
const KEYWORDS: &[&str] =
    &["true", "false", "on", "off", "yes", "no", "0", "1", "null", "nil", "none", "~", "undefined", "disabled", "all"];

const QUOTES: [char; 3] = ['"', '\'', '`'];

/// An item of a [`List`].
pub(super) trait Item: DeserializeOwned {
    /// Whether a further item can only keep more requests apart, so that it is safe to add what the author probably meant.
    const SEPARATES_REQUESTS: bool = false;
    /// Whether the list drops everything that it does not name, so that no list is safer than a misread one.
    const IS_ALLOWLIST: bool = false;

    /// Returns whether a part of a string clearly is a single item.
    fn is_plain(text: &str) -> bool {
        is_plain_name(text)
    }

    /// Returns the item as it was written, if it is a name.
    fn name(&self) -> Option<&str> {
        None
    }
}

/// A list, or one string with separators.
#[derive(Clone, Debug)]
pub(super) struct List<T, const SEPARATOR: char = ','> {
    /// `None` if the list is ignored.
    items: Option<Vec<T>>,
    /// The warning, without the name of the field.
    doubt: Option<String>,
}

impl<T: Item, const SEPARATOR: char> List<T, SEPARATOR> {
    fn new(items: Vec<T>) -> Self {
        Self { items: Some(items), doubt: None }
    }

    /// Returns the safest reading of `text`, whose literal `items` are probably not what its author meant.
    fn ambiguous(text: &str, literal: &[&str], mut items: Vec<T>) -> Self {
        let meant = guess_names(text).filter(|_| T::SEPARATES_REQUESTS);
        let is_ignored = T::IS_ALLOWLIST && meant.is_none();

        // The literal items stay, because a query parameter may really have such a name.
        let mut names = literal.to_vec();
        for name in meant.into_iter().flatten().filter(|name| !literal.contains(name)) {
            if let Ok(item) = parse_item(name) {
                items.push(item);
                names.push(name);
            }
        }

        let reading = if is_ignored { "is ignored".to_owned() } else { format!("counts as {names:?}") };
        let doubt = format!(
            "is {text:?}, which is ambiguous and {reading}: separate the items with `{SEPARATOR}` and without brackets or quotes, \
             use a list instead of a string, or leave the field out"
        );
        Self { items: (!is_ignored).then_some(items), doubt: Some(doubt) }
    }
}

impl<T: Item> Default for List<T> {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl<T: Item, const SEPARATOR: char> Value for List<T, SEPARATOR> {
    const EXPECTED: &str = "a list";

    fn parse(text: &str) -> Result<Self, String> {
        // As a name, the `false` of `only_query = false` would drop every real parameter from the key.
        if matches!(text, "true" | "false") {
            return Err(format!("{text} is not a list: name its items, or leave the field out"));
        }

        let parts: Vec<_> = text.split(SEPARATOR).map(str::trim).filter(|part| !part.is_empty()).collect();
        let items = parts.iter().map(|part| parse_item(part)).collect::<Result<Vec<T>, _>>()?;
        let is_ambiguous = match items.first() {
            None => T::IS_ALLOWLIST,
            Some(first) => first.name().is_some() && is_keyword(text) || !parts.iter().all(|part| T::is_plain(part)),
        };
        Ok(if is_ambiguous { Self::ambiguous(text, &parts, items) } else { Self::new(items) })
    }

    fn from_list<'de, A: SeqAccess<'de>>(list: A) -> Result<Self, A::Error> {
        let items = Vec::<T>::deserialize(SeqAccessDeserializer::new(list))?;
        let names: Vec<_> = items.iter().filter_map(T::name).map(str::to_owned).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();

        // A loader that splits a variable at its commas leaves spaces, brackets and quotes on the items.
        let has_leftovers =
            |name: &&str| name.trim() != *name || name.contains(QUOTES) || name.starts_with('[') && !name.contains(']');
        Ok(if names.iter().any(has_leftovers) {
            Self::ambiguous(&names.join(","), &names, items)
        } else {
            Self::new(items)
        })
    }
}

impl<T, const SEPARATOR: char> Setting<List<T, SEPARATOR>> {
    /// Returns the list in order to apply it, and logs its warning with the name of its field.
    pub(super) fn list(&self, field: &str) -> Option<&[T]> {
        let list = self.get(field)?;
        if let Some(doubt) = &list.doubt {
            warn_of_setting(&format!("`{field}` {doubt}"));
        }
        list.items.as_deref()
    }

    /// Like [`list`](Self::list), for a field whose items add to those of the code.
    pub(super) fn items(&self, field: &str) -> &[T] {
        self.list(field).unwrap_or_default()
    }
}

fn parse_item<T: Item>(text: &str) -> Result<T, String> {
    T::deserialize(StrDeserializer::<value::Error>::new(text)).map_err(|error| error.to_string())
}

fn is_keyword(text: &str) -> bool {
    KEYWORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Returns whether `text` looks like one name, such as `utm_*`, `ids[]`, `$top` or `/hello.Greeter/SayHello`.
pub(super) fn is_plain_name(text: &str) -> bool {
    let is_unexpanded_variable =
        text.starts_with('$') && text.contains(char::is_uppercase) && !text.contains(char::is_lowercase);
    text.chars().all(|letter| letter.is_alphanumeric() || "_-.*$@:/[]".contains(letter))
        && !text.starts_with('[')
        && text.matches(']').count() <= text.matches('[').count()
        && !is_unexpanded_variable
}

/// Returns whether `text` looks like one path, and not like several with a wrong separator.
pub(super) fn is_plain_path(text: &str) -> bool {
    !text.contains(char::is_whitespace)
        && !text.ends_with([';', '"', '\''])
        && ![";/", "|/", "&/", ":/", "+/"].iter().any(|joint| text.contains(joint))
}

/// Returns the names in a list with brackets, quotes or other separators, or `None` if `text` is no such list.
fn guess_names(text: &str) -> Option<Vec<&str>> {
    let text = text.trim_matches(QUOTES);
    if text.is_empty() || is_keyword(text) {
        return None;
    }

    let inside = |(open, close): (char, char)| text.strip_prefix(open)?.strip_suffix(close);
    let text = [('[', ']'), ('(', ')'), ('{', '}')].into_iter().find_map(inside).unwrap_or(text);
    let names = text.split(|letter: char| letter.is_whitespace() || ",;|&".contains(letter));
    let names = names.map(|name| name.trim_matches(QUOTES)).filter(|name| !matches!(*name, "" | "-"));
    names.map(|name| is_plain_name(name).then_some(name)).collect()
}
