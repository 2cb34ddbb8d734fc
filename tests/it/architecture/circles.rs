//! No files import each other in a circle.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use super::source::{self, Source};

/// The crate's modules, and the modules that the code of each imports. Tests do not count.
struct Imports {
    sources: BTreeMap<Vec<String>, Source>,
}

impl Imports {
    fn read() -> Self {
        let mut sources = BTreeMap::new();
        for path in source::files(Path::new("src")) {
            if path.iter().any(|part| part == "tests" || part == "tests.rs") {
                continue;
            }
            let text = fs::read_to_string(source::root().join(&path)).expect("a file that was listed can be read");
            let source = Source::parse("src", &path, without_tests(&text));
            sources.insert(source.module.clone(), source);
        }
        Self { sources }
    }

    /// Returns the file that an import of `path` depends on. Only a module with children can pass on an item without that dependency.
    fn definition(&self, path: &[String]) -> Option<Vec<String>> {
        let mut path = path.to_vec();
        for _ in 0..8 {
            let length = (0..=path.len()).rev().find(|length| self.sources.contains_key(&path[..*length]))?;
            let (module, item) = path.split_at(length);
            let is_folder = self.sources.keys().any(|other| other.len() > module.len() && other.starts_with(module));
            let name = if is_folder { item.first() } else { None };
            let exported = name.and_then(|item| {
                let uses = self.sources[module].uses();
                uses.into_iter().find(|used| used.ours && used.path.last() == Some(item) && used.path != path)
            });
            match exported {
                Some(exported) => path = exported.path,
                None => return Some(module.to_vec()),
            }
        }
        None
    }

    fn of(&self, module: &[String]) -> BTreeSet<Vec<String>> {
        let uses = self.sources[module].uses().into_iter().filter(|used| used.ours);
        let mut imported: BTreeSet<_> = uses.filter_map(|used| self.definition(&used.path)).collect();
        imported.remove(module);
        // The title page of the crate holds no code.
        imported.remove(&Vec::new());
        imported
    }
}

/// Removes the test module at the end of a file. The declaration of a file of tests stays, because re-exports can follow it.
fn without_tests(text: &str) -> &str {
    text.split_once("\nmod tests {").map_or(text, |(code, _)| code)
}

#[test]
fn files_import_each_other_in_no_circle() {
    let imports = Imports::read();
    let mut left: BTreeMap<_, _> = imports.sources.keys().map(|module| (module.clone(), imports.of(module))).collect();
    // Removes files that import nothing of the rest, until there are none.
    loop {
        let free: Vec<_> = left.iter().filter(|(_, imports)| imports.is_empty()).map(|(one, _)| one.clone()).collect();
        if free.is_empty() {
            break;
        }
        left.retain(|module, _| !free.contains(module));
        left.values_mut().for_each(|imports| imports.retain(|module| !free.contains(module)));
    }
    // And files that the rest does not import.
    loop {
        let imported: BTreeSet<_> = left.values().flatten().cloned().collect();
        let before = left.len();
        left.retain(|module, _| imported.contains(module));
        if left.len() == before {
            break;
        }
    }
    let circle: Vec<_> = left
        .iter()
        .map(|(module, imports)| {
            let imports: Vec<_> = imports.iter().map(|module| module.join("::")).collect();
            format!("{} imports {}", module.join("::"), imports.join(", "))
        })
        .collect();
    assert!(circle.is_empty(), "these files import each other:\n{}\n", circle.join("\n"));
}
