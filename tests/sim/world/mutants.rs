//! Breaks one mechanism of the crate at a time, and requires that a usual scenario notices: `tests/sim/mutants/run`.
//!
//! All mutants are written into one copy of `src`, each behind a switch, so that they need only one build.

use std::{cmp::Reverse, collections::BTreeMap, fs, io};

use crate::{feature::Features, known, oracle::Symptom, repository, suite::on_all_cores, trial::Trial, usual};

/// The environment variable that names the mutant of a trial.
pub const SWITCH: &str = "SIM_MUTANT";

const FILE: &str = "tests/sim/mutants/list.txt";

/// The copy of the crate reads the switch here.
const READER: &str = r#"
static MUTANT: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| std::env::var("SIM_MUTANT").unwrap_or_default());
"#;

struct Mutant {
    name: String,
    /// Only this symptom is a catch. A mutant also shifts the run, which can uncover an unrelated violation.
    symptom: Symptom,
    /// The scenarios with most of these features run first.
    likely: Features,
    edits: Vec<Edit>,
}

struct Edit {
    file: String,
    old: String,
    new: String,
}

fn all() -> Vec<Mutant> {
    let mutant = |lines: Vec<_>| parse(&lines).unwrap_or_else(|| panic!("{FILE}: cannot read {lines:#?}"));
    repository::paragraphs(FILE).into_iter().map(mutant).collect()
}

fn parse(lines: &[String]) -> Option<Mutant> {
    let [name, symptom, likely] = lines[0].split(' ').collect::<Vec<_>>()[..] else { return None };
    let edit = |lines: &[String]| {
        let [file, old, new] = lines else { return None };
        let is_on = if file.ends_with(".lua") {
            format!("('$MUTANT' == '{name}')")
        } else {
            format!("crate::MUTANT.eq({name:?})")
        };
        let new = new.strip_prefix("+ ")?.replace("MUTANT", &is_on);
        Some(Edit { file: file.clone(), old: old.strip_prefix("- ")?.to_owned(), new })
    };
    let edits = lines[1..].chunks(3).map(edit).collect::<Option<_>>()?;
    Some(Mutant { name: name.to_owned(), symptom: symptom.parse().ok()?, likely: likely.parse().ok()?, edits })
}

/// Returns the files that the mutants change, with their new text.
fn mutated() -> Result<BTreeMap<String, String>, String> {
    // Scripts cannot read the environment.
    let for_scripts = Edit {
        file: "src/backend/redis/script.rs".to_owned(),
        old: "let source = with_field_names(source)".to_owned(),
        new: r#"let source = with_field_names(&source.replace("$MUTANT", &crate::MUTANT))"#.to_owned(),
    };

    let mut files = BTreeMap::from([("src/lib.rs".to_owned(), repository::read("src/lib.rs") + READER)]);
    for Edit { file, old, new } in all().into_iter().flat_map(|mutant| mutant.edits).chain([for_scripts]) {
        let text = files.entry(file.clone()).or_insert_with(|| repository::read(&file));
        match text.matches(&old).count() {
            1 => *text = text.replace(&old, &new),
            count => return Err(format!("{file} has `{old}` {count} times instead of once: update {FILE}")),
        }
    }
    Ok(files)
}

/// Fails if a change to the crate has left a mutant behind.
pub fn match_sources() -> Result<(), String> {
    mutated().map(drop)
}

/// Writes `src` with all mutants into a folder. Returns whether that has succeeded.
pub fn write_sources(folder: &str) -> bool {
    let written = mutated().and_then(|files| copy("src", folder, &files).map_err(|error| format!("{folder}: {error}")));
    written.map_err(|problem| println!("FAILED: {problem}")).is_ok()
}

fn copy(path: &str, folder: &str, mutated: &BTreeMap<String, String>) -> io::Result<()> {
    let source = repository::path(path);
    let target = format!("{folder}/{path}");
    if source.is_dir() {
        fs::create_dir_all(target)?;
        let mut entries = fs::read_dir(source)?;
        return entries
            .try_for_each(|entry| copy(&format!("{path}/{}", entry?.file_name().display()), folder, mutated));
    }

    // An unchanged file keeps its date, so that cargo builds nothing again.
    let bytes = mutated.get(path).map_or_else(|| fs::read(source), |text| Ok(text.clone().into_bytes()))?;
    if fs::read(&target).is_ok_and(|present| present == bytes) { Ok(()) } else { fs::write(target, bytes) }
}

/// Runs the mutants with these names, or all. Returns whether each was caught.
pub fn hunt(names: &[String]) -> bool {
    let mut mutants = all();
    if let Some(name) = names.iter().find(|name| mutants.iter().all(|mutant| mutant.name != **name)) {
        println!("FAILED: there is no mutant {name:?}: choose from {FILE}");
        return false;
    }
    mutants.retain(|mutant| names.is_empty() || names.contains(&mutant.name));

    let usual = usual::scenarios();
    let results = on_all_cores(mutants.iter(), |mutant| is_caught(mutant, usual.clone()));
    let caught = results.into_iter().filter(|is_caught| *is_caught).count();
    println!("mutants: {caught} passed, {} failed", mutants.len() - caught);
    caught == mutants.len()
}

fn is_caught(Mutant { name, symptom, likely, .. }: &Mutant, mut scenarios: Vec<(u64, Features)>) -> bool {
    scenarios.retain(|(seed, features)| !known::symptoms(*seed, features).contains(symptom));
    scenarios.sort_by_key(|(_, features)| (Reverse(features.0.intersection(&likely.0).count()), features.0.len()));

    let catcher = scenarios.iter().find(|(seed, features)| {
        Trial::with_mutant(*seed, features, name).has(*symptom) && !Trial::run(*seed, features).has(*symptom)
    });
    match catcher {
        Some((seed, features)) => println!("{name}: caught by {symptom:?} {seed} {features}"),
        None => println!("FAILED: {name} has survived: no usual scenario shows {symptom:?}"),
    }
    catcher.is_some()
}
