//! Keeps `docs/configuration.md` complete.
//!
//! A setting is a `pub fn` that is not hidden, takes `self` by value and returns its own type. The page has a heading with the name
//! of each such type in backticks, and below it a table whose first column names the settings.

use std::{collections::BTreeSet, fs};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::source;

/// Types whose methods have the shape of a setting, but configure nothing.
const NOT_BUILDERS: [&str; 10] =
    ["BackendError", "Begun", "Fence", "Instant", "KeyBuilder", "Lifetimes", "LockName", "Notice", "Tags", "Timing"];

/// Settings, each written as `Type::method`.
type Settings = BTreeSet<String>;

/// Fails if a setting is added without a row on the page, or if a row outlives its setting.
#[test]
fn page_lists_every_setting() {
    let mut declared = Settings::new();
    for file in source::files("src".as_ref()) {
        let text = fs::read_to_string(source::root().join(file)).unwrap();
        collect(text.parse().unwrap(), &mut declared);
    }
    assert!(declared.contains("RedisBuilder::command_timeout"), "the settings were not found: {declared:?}");

    let listed = listed(&fs::read_to_string(source::root().join("docs/configuration.md")).unwrap());
    let missing: Vec<_> = declared.difference(&listed).collect();
    let unknown: Vec<_> = listed.difference(&declared).collect();
    assert!(missing.is_empty(), "add a row to docs/configuration.md, below a heading that names the type: {missing:?}");
    assert!(unknown.is_empty(), "docs/configuration.md lists settings that do not exist: {unknown:?}");
}

#[test]
fn settings_are_recognized_by_their_signature() {
    let code = "
        impl<T: Clone> Builder<T> where T: Send {
            pub fn plain(self, on: bool) -> Self {}
            pub const fn constant(mut self) -> Self {}
            pub fn generic<F: Fn(u8) -> u8>(self, map: F) -> Builder<F> where F: Send {}
            #[doc(hidden)]
            pub fn hidden(self) -> Self {}
            pub(crate) fn internal(self) -> Self {}
            pub fn new() -> Self {}
            pub fn copy(&self) -> Self {}
            pub fn build(self) -> Product {}
        }";

    let mut found = Settings::new();
    collect(code.parse().unwrap(), &mut found);
    assert_eq!(Vec::from_iter(found), ["Builder::constant", "Builder::generic", "Builder::plain"]);
}

fn listed(page: &str) -> Settings {
    let quoted = |text: &str| text.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut settings = Settings::new();
    let mut builder = None;
    for line in page.lines() {
        if line.starts_with('#') {
            builder = quoted(line).pop();
        } else if let (Some(builder), Some(first_cell)) = (&builder, line.split('|').nth(1)) {
            settings.extend(quoted(first_cell).iter().map(|name| format!("{builder}::{name}")));
        }
    }
    settings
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
                    let names = items(body).into_iter().filter_map(|(head, _)| setting(builder, &head));
                    settings.extend(names.map(|name| format!("{builder}::{name}")));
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
