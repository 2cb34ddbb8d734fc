//! Each setting documents its default.
//!
//! A setting is a `pub fn` that is not hidden, takes `self` by value and returns its own type. A method named `settings` is none: it
//! applies a file by calling the others, and so has no value of its own.

use std::{collections::BTreeMap, fs};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::source;

/// Types whose methods have the shape of a setting, but configure nothing.
const NOT_BUILDERS: [&str; 10] =
    ["BackendError", "Begun", "Fence", "Instant", "KeyBuilder", "Lifetimes", "LockName", "Notice", "Tags", "Timing"];

/// The doc comment of each setting, by `Type::method`.
type Settings = BTreeMap<String, String>;

/// Fails if a setting is added whose default users could only learn from its code.
#[test]
fn settings_state_their_default() {
    let mut settings = Settings::new();
    for file in source::files("src".as_ref()) {
        let text = fs::read_to_string(source::root().join(file)).unwrap();
        collect(text.parse().unwrap(), &mut settings);
    }
    assert!(settings.contains_key("RedisBuilder::command_timeout"), "the settings were not found: {settings:?}");

    settings.retain(|_, docs| !docs.contains("Default: ") && !docs.contains("By default, "));
    assert!(settings.is_empty(), "write \"Default: \" or \"By default, \" in the docs of {:?}", settings.keys());
}

#[test]
fn settings_are_recognized_by_their_signature() {
    let code = "
        impl<T: Clone> Builder<T> where T: Send {
            /// By
            /// default, it is off.
            #[must_use = \"it is a copy\"]
            pub fn plain(self, on: bool) -> Self {}
            pub const fn constant(mut self) -> Self {}
            pub fn generic<F: Fn(u8) -> u8>(self, map: F) -> Builder<F> where F: Send {}
            #[doc(hidden)]
            pub fn hidden(self) -> Self {}
            pub(crate) fn internal(self) -> Self {}
            pub fn settings(self, file: &File) -> Self {}
            pub fn new() -> Self {}
            pub fn copy(&self) -> Self {}
            pub fn build(self) -> Product {}
        }";

    let mut found = Settings::new();
    collect(code.parse().unwrap(), &mut found);
    assert_eq!(Vec::from_iter(found.keys()), ["Builder::constant", "Builder::generic", "Builder::plain"]);
    assert_eq!(found["Builder::plain"], " By default, it is off.");
    assert_eq!(found["Builder::constant"], "");
}

/// Collects the settings of all `impl` blocks, including those in inline modules.
fn collect(stream: TokenStream, settings: &mut Settings) {
    for (head, body) in items(stream) {
        let words = outside_generics(&head);
        let declaration: Vec<_> = words.iter().skip_while(|word| word.starts_with(['#', '['])).collect();
        match declaration.as_slice() {
            [keyword, ..] if *keyword == "impl" => {
                let builder = declaration.iter().take_while(|word| **word != "where").last().unwrap();
                if !NOT_BUILDERS.contains(&builder.as_str()) {
                    for (head, _) in items(body) {
                        if let Some(name) = setting(builder, &head).filter(|name| name != "settings") {
                            settings.insert(format!("{builder}::{name}"), docs(&head));
                        }
                    }
                }
            }
            [.., keyword, _] if *keyword == "mod" => collect(body, settings),
            _ => {}
        }
    }
}

/// Returns the name of the method with this signature, if it is a setting of `builder`.
fn setting(builder: &str, head: &[TokenTree]) -> Option<String> {
    let words = outside_generics(head);
    let (before, signature) = words.split_at(words.iter().position(|word| word == "fn")?);
    let [_, name, parameters, _arrow, returned, ..] = signature else { return None };

    let is_public = before.iter().rfind(|word| *word != "const").is_some_and(|word| word == "pub");
    let is_hidden = before.iter().any(|word| word == "[doc(hidden)]");
    let takes_self = ["(self", "(mutself"].iter().any(|start| parameters.starts_with(start));
    (is_public && !is_hidden && takes_self && (returned == "Self" || returned == builder)).then(|| name.clone())
}

/// Returns the doc comment before a signature, in one line.
fn docs(head: &[TokenTree]) -> String {
    let line = |token: &TokenTree| {
        let TokenTree::Group(attribute) = token else { return None };
        match Vec::from_iter(attribute.stream()).as_slice() {
            [TokenTree::Ident(name), _, TokenTree::Literal(text)] if name == "doc" => {
                Some(text.to_string().trim_matches('"').to_owned())
            }
            _ => None,
        }
    };
    head.iter().filter_map(line).collect()
}

/// Returns the items that end with a block, each as the tokens before the block and its content.
fn items(stream: TokenStream) -> Vec<(Vec<TokenTree>, TokenStream)> {
    let mut items = Vec::new();
    let mut head = Vec::new();
    for token in stream {
        match token {
            TokenTree::Group(block) if block.delimiter() == Delimiter::Brace => {
                items.push((std::mem::take(&mut head), block.stream()));
            }
            TokenTree::Punct(punct) if punct.as_char() == ';' => head.clear(),
            token => head.push(token),
        }
    }
    items
}

/// Returns the tokens that are not between angle brackets, as text without spaces. An arrow becomes `-`.
fn outside_generics(tokens: &[TokenTree]) -> Vec<String> {
    let mut words = Vec::new();
    let mut depth = 0;
    let mut follows_dash = false;
    for token in tokens {
        let word = token.to_string().replace(' ', "");
        let is_dash = word == "-";
        match word.as_str() {
            "<" => depth += 1,
            ">" if follows_dash => {}
            ">" => depth -= 1,
            "!" => {}
            _ if depth == 0 => words.push(word),
            _ => {}
        }
        follows_dash = is_dash;
    }
    words
}
