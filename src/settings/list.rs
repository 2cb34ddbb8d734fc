//! Lists, which may also be written as one string.
//!
//! A string such as `[q,page]`, `q page` or `off` would split into valid items that nobody meant, so it is an error. In `only_query`,
//! such items would drop the real parameters from the key, and different searches would share a response.

use std::marker::PhantomData;

use serde::de::SeqAccess;

use super::read::{FieldSeed, Value, invalid};

/// An item of a list.
pub(super) trait Item: Value {
    /// Separates the items in one string.
    const SEPARATOR: char = ',';
    /// Whether an empty variable is an empty list.
    const IS_CLEARABLE: bool = false;
    /// Words for a switch or a missing value. `y` and `n` are left out, because they are common names of query parameters.
    const KEYWORDS: &[&str] = &[
        "true",
        "false",
        "on",
        "off",
        "yes",
        "no",
        "0",
        "1",
        "null",
        "nil",
        "none",
        "~",
        "undefined",
        "disabled",
        "all",
    ];

    /// Returns whether a part of a string clearly is a single item.
    fn is_plain(text: &str) -> bool {
        is_plain_name(text)
    }

    /// Checks a list that was written as anything but `[]`.
    fn check(_items: &[Self]) -> Result<(), String> {
        Ok(())
    }
}

impl<T: Item> Value for Vec<T> {
    const EXPECTED: &str = "a list";

    fn parse(text: &str) -> Result<Self, String> {
        if T::KEYWORDS.iter().any(|word| text.eq_ignore_ascii_case(word)) {
            return Err(format!("{text:?} is not a list: name its items, or leave the field out"));
        }

        let parts: Vec<_> = text.split(T::SEPARATOR).map(str::trim).filter(|part| !part.is_empty()).collect();
        let items = parts.iter().map(|part| T::parse(part)).collect::<Result<Self, _>>()?;
        if !parts.iter().all(|part| T::is_plain(part)) {
            return Err(format!(
                "{text:?} is ambiguous: separate the items with `{}` and without brackets or quotes, or write a list instead of a \
                 string",
                T::SEPARATOR
            ));
        }
        T::check(&items)?;
        Ok(items)
    }

    fn blank() -> Option<Self> {
        T::IS_CLEARABLE.then(Self::new)
    }

    fn from_list<'de, A: SeqAccess<'de>>(path: &str, mut list: A) -> Result<Self, A::Error> {
        let mut items = Self::new();
        while let Some(item) = list.next_element_seed(FieldSeed(path, PhantomData))? {
            items.push(item);
        }
        if !items.is_empty() {
            T::check(&items).map_err(|cause| invalid(path, cause))?;
        }
        Ok(items)
    }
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
