//! [`Strings`]: the lists that settings accept.

/// A list of strings for a setting: any iterator of `&str`, such as `["a", "b"]`, or a borrowed list of `String`s, such as `&config.names`.
pub trait Strings: IntoIterator<Item: AsRef<str>> {}

impl<I: IntoIterator<Item: AsRef<str>>> Strings for I where (I, I::Item): sealed::ListAndItem {}

mod sealed {
    /// A bound on `AsRef<str>` alone would be simpler, but the type of an argument such as `[]` could not be inferred from it.
    #[diagnostic::on_unimplemented(
        message = "this is not a list of strings",
        note = "pass `[\"a\", \"b\"]`, a reference to a `Vec<String>`, or `.iter().map(String::as_str)`"
    )]
    pub trait ListAndItem {}

    impl<I> ListAndItem for (I, &str) {}
    impl ListAndItem for (&Vec<String>, &String) {}
    impl ListAndItem for (&[String], &String) {}
    impl ListAndItem for (std::slice::Iter<'_, String>, &String) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(list: impl Strings) -> String {
        list.into_iter().map(|text| text.as_ref().to_owned()).collect()
    }

    /// Does not compile if one of these arguments needs an annotation.
    #[test]
    fn borrowed_owned_and_inferred_lists_are_accepted() {
        let owned = vec!["a".to_owned(), "b".to_owned()];
        let lists = [joined(["a", "b"]), joined(&owned), joined(&owned[..]), joined(owned.iter())];
        assert_eq!(lists, ["ab"; 4]);
        assert_eq!([joined(owned.iter().map(AsRef::as_ref)), joined([]), joined(Vec::new())], ["ab", "", ""]);
    }
}
