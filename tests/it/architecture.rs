//! Checks the sources against the rules in ARCHITECTURE.md and CONTRIBUTING.md.

mod circles;
mod defaults;
mod diagnostics;
mod links;
mod source;

use std::{collections::BTreeMap, fs, path::Path};

use self::source::{Source, Use};

/// A row of the table in ARCHITECTURE.md.
struct Module {
    uses: Vec<String>,
    never: Vec<Vec<String>>,
}

#[test]
fn modules_use_only_what_the_table_allows() {
    let modules = modules();
    let sources = source::all("src");
    let shown = shown_at_the_root(&sources);
    let mut wrong = Vec::new();
    for source in sources.iter().filter(|source| !source.module.is_empty()) {
        let own = &source.module[0];
        let Some(module) = modules.get(own) else {
            wrong.push(format!("{}: `{own}` has no row in ARCHITECTURE.md", source.path));
            continue;
        };
        // A macro is exported at the crate root, regardless of its module.
        for used in source.uses().into_iter().filter(|used| used.path != ["backend_contract_tests"]) {
            wrong.extend(module.refuses(own, &used, &shown).map(|why| format!("{}: {why}", source.path)));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn modules_depend_in_one_direction() {
    let modules = modules();
    for (name, module) in &modules {
        for used in &module.uses {
            let back = modules.get(used).unwrap_or_else(|| panic!("`{name}` uses `{used}`, which has no row"));
            assert!(!back.uses.contains(name), "`{name}` and `{used}` use each other");
        }
    }
    assert!(modules["protocol"].uses.is_empty(), "`protocol` uses another module");
}

/// Fails if the table lets `middleware` reach the engine through `group`, or lets the engine know one of its users.
#[test]
fn layers_and_groups_meet_only_in_the_engine() {
    let modules = modules();
    let may_use = |user: &str, used: &str| modules[user].uses.iter().any(|name| name == used);

    for (user, other) in [("group", "middleware"), ("middleware", "group")] {
        assert!(may_use(user, "engine"), "`{user}` does not rest on `engine`");
        assert!(!may_use("engine", user), "`engine` may use `{user}`");
        assert!(!may_use(user, other), "`{user}` may use `{other}`");
    }
}

/// Fails if the engine's code names a part of HTTP in an identifier or a text. Its comments may give examples from layers.
#[test]
fn engine_names_nothing_of_http() {
    let mut wrong = Vec::new();
    for path in source::files(Path::new("src/engine")) {
        let text = fs::read_to_string(source::root().join(&path)).unwrap();
        for code in text.lines().map(|line| line.split("//").next().unwrap_or_default()) {
            let names_http =
                ["http", "grpc", "route", "header", "cookie"].iter().any(|it| code.to_lowercase().contains(it));
            wrong.extend(names_http.then(|| format!("{}: {}", path.display(), code.trim())));
        }
    }
    assert!(wrong.is_empty(), "move this to `middleware`:\n{}\n", wrong.join("\n"));
}

/// Fails if ARCHITECTURE.md leads its reader to a file that has moved.
#[test]
fn architecture_names_existing_files() {
    let (text, _) = include_str!("../../ARCHITECTURE.md").split_once("\n## Modules").unwrap();
    let (_, paths) = text.split_once("\n## ").unwrap();
    let paths: Vec<_> = ticked(paths).filter(|name| name.contains('/') && !name.contains(' ')).collect();
    let missing: Vec<_> = paths.iter().filter(|path| !source::root().join("src").join(path).exists()).collect();
    assert!(paths.len() > 20 && missing.is_empty(), "{missing:?} of {} paths", paths.len());
}

/// Fails if a file matches on a verdict, where a `_ =>` or a `!= Removed` would serve a new variant.
#[test]
fn verdicts_are_read_through_their_methods() {
    let judges = ["src/protocol/validity.rs", "src/backend/ledger.rs", "src/backend/ledger/tests.rs"];
    let names_variant = |used: &Use| used.path.iter().rev().skip(1).any(|part| part == "Validity");

    let sources = source::all("src").into_iter().filter(|source| !judges.contains(&&*source.path));
    let wrong: Vec<_> = sources.filter(|source| source.uses().iter().any(names_variant)).map(|it| it.path).collect();
    assert!(wrong.is_empty(), "use a method of `Validity`, or add one with an exhaustive match: {wrong:?}");
}

#[test]
fn public_async_functions_document_cancel_safety() {
    let mut undocumented = Vec::new();
    let mut all = 0;
    // The contract of backends exports tests, which are not cancelled.
    for source in source::all("src").into_iter().filter(|source| !source.path.contains("/contract/")) {
        for (name, docs) in source.public_async_functions() {
            all += 1;
            if !docs.contains("# Cancel safety") {
                undocumented.push(format!("{}: {name}", source.path));
            }
        }
    }
    assert!(all > 0, "no public async function was found");
    assert!(undocumented.is_empty(), "functions without a section `# Cancel safety`:\n{}\n", undocumented.join("\n"));
}

#[test]
fn tests_are_not_ignored_and_do_not_sleep() {
    let mut wrong = Vec::new();
    for source in source::all("src").iter().chain(&source::all("tests")) {
        if source.has_attribute("ignore") {
            wrong.push(format!("{}: an ignored test", source.path));
        }
        if source.uses().iter().any(|used| used.path.ends_with(&["thread".into(), "sleep".into()])) {
            wrong.push(format!("{}: `thread::sleep`", source.path));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

impl Module {
    /// Returns the reason why a file of the module `own` may not use this path, or `None` if it may.
    fn refuses(&self, own: &str, used: &Use, shown: &BTreeMap<String, String>) -> Option<String> {
        let path = used.path.join("::");
        if let Some(banned) = self.never.iter().find(|banned| reaches(&used.path, banned)) {
            return Some(format!("`{path}` (`{own}` must not use `{}`)", banned.join("::")));
        }
        if !used.ours {
            return None;
        }
        let first = used.path.first()?;
        let module = shown.get(first).unwrap_or(first);
        let allowed = module == own || self.uses.contains(module);
        (!allowed).then(|| format!("`crate::{path}` (`{own}` may not use `{module}`)"))
    }
}

/// Returns whether `path` gives access to `banned`: it is inside, or imports a module that contains it.
fn reaches(path: &[String], banned: &[String]) -> bool {
    let common = path.iter().zip(banned).take_while(|(a, b)| a == b).count();
    let inside = common == banned.len();
    let around = common > 0 && (common == path.len() && common > 1 || path.get(common).is_some_and(|part| part == "*"));
    inside || around
}

/// Returns the names that `src/lib.rs` exports, each with its module.
fn shown_at_the_root(sources: &[Source]) -> BTreeMap<String, String> {
    let lib = sources.iter().find(|source| source.module.is_empty()).expect("src/lib.rs exists");
    let ours = lib.uses().into_iter().filter(|used| used.ours && used.path.len() > 1);
    ours.filter_map(|used| Some((used.path.last()?.clone(), used.path.first()?.clone()))).collect()
}

/// Returns the table below "Modules" in ARCHITECTURE.md. Only the names in backticks count.
fn modules() -> BTreeMap<String, Module> {
    let text = include_str!("../../ARCHITECTURE.md");
    let section = text.split("\n## ").find(|section| section.starts_with("Modules\n")).expect("a section `Modules`");
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    let modules: BTreeMap<_, _> = rows
        .map(|row| {
            let cells: Vec<_> = row.trim_matches('|').split('|').collect();
            let [module, _, uses, never] = cells[..] else { panic!("a row of four cells: {row}") };
            let never = ticked(never).map(|path| path.split("::").map(Into::into).collect()).collect();
            let module = ticked(module).next().unwrap_or_else(|| panic!("a name in the first cell: {row}"));
            (module.to_owned(), Module { uses: ticked(uses).map(Into::into).collect(), never })
        })
        .collect();
    assert!(modules.len() > 3, "the table of modules in ARCHITECTURE.md cannot be parsed");
    modules
}

fn ticked(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}
