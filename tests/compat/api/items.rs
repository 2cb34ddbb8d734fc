//! The public items in rustdoc's JSON, with the types of their parameters, results and fields, which `cargo-semver-checks` does not compare.
//!
//! A generic parameter or an `impl Trait` in the checkout matches any type, and bounds are not compared, because only the compiler can
//! tell whether they accept what the release did.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use serde_json::Value;

/// Auto traits that stable Rust cannot name.
const UNSTABLE: [&str; 2] = ["Freeze", "UnsafeUnpin"];

/// The types in each item, by the path under which users reach it. An implemented trait is an item too: `Type as Trait`.
pub struct Items(BTreeMap<String, Item>);

struct Item {
    id: Value,
    types: Value,
}

impl Items {
    pub fn read(file: &Path) -> Self {
        let api: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let mut items = BTreeMap::new();
        collect(&api, &api["root"], "crate", &mut items);

        for path in ["Group::ttl", "Group as Send", "backend::Backend::get", "backend::Record::cost"] {
            assert!(
                items.contains_key(&format!("crate::{path}")),
                "{path} is not found: has rustdoc changed its format?"
            );
        }
        Self(items)
    }

    /// Makes the items at these paths private in a file, so that no comparison expects them.
    pub fn withdraw(file: &Path, paths: &[String]) {
        let items = Self::read(file);
        let mut api: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        for item in paths.iter().filter_map(|path| items.0.get(path)) {
            api["index"][item.id.to_string()]["visibility"] = "crate".into();
        }
        fs::write(file, api.to_string()).unwrap();
    }

    pub fn missing_in(&self, current: &Self) -> BTreeSet<&str> {
        self.0.keys().filter(|path| !current.0.contains_key(*path)).map(String::as_str).collect()
    }

    pub fn changed_in(&self, current: &Self) -> BTreeSet<&str> {
        let changed =
            self.0.iter().filter(|(path, old)| current.0.get(*path).is_some_and(|new| !fits(&old.types, &new.types)));
        changed.map(|(path, _)| path.as_str()).collect()
    }
}

/// Adds an item, and all that it contains.
fn collect(api: &Value, id: &Value, path: &str, items: &mut BTreeMap<String, Item>) {
    let item = &api["index"][id.to_string()];
    let Some((kind, inner)) = item["inner"].as_object().and_then(|inner| inner.iter().next()) else { return };
    if !is_public(item) {
        return;
    }

    let types = match kind.as_str() {
        "function" => {
            let parameters = list(&inner["sig"]["inputs"]).map(|parameter| &parameter[1]);
            parameters.chain([&inner["sig"]["output"]]).cloned().collect()
        }
        "struct_field" => inner.clone(),
        "constant" | "assoc_const" | "static" | "type_alias" => inner["type"].clone(),
        _ => Value::Null,
    };
    items.insert(path.to_owned(), Item { id: id.clone(), types });

    let mut methods = Vec::new();
    for block in list(&inner["impls"]).map(|id| &api["index"][id.to_string()]).filter(|block| is_public(block)) {
        let id = block["id"].clone();
        let block = &block["inner"]["impl"];
        match block["trait"]["path"].as_str().map(last_segment) {
            None => methods.push(&block["items"]),
            Some(name)
                if UNSTABLE.contains(&name) || block["is_negative"] == true || !block["blanket_impl"].is_null() => {}
            Some(name) => drop(items.insert(format!("{path} as {name}"), Item { id, types: Value::Null })),
        }
    }

    let shape = &inner["kind"];
    let members =
        [&inner["items"], &inner["variants"], &shape["plain"]["fields"], &shape["struct"]["fields"], &shape["tuple"]];
    for id in members.into_iter().chain(methods).flat_map(list) {
        let member = &api["index"][id.to_string()];
        match (member["inner"].get("use"), member["name"].as_str()) {
            (Some(_), _) if !is_public(member) => {}
            (Some(import), _) if import["is_glob"] == true => collect(api, &import["id"], path, items),
            (Some(import), _) => {
                let name = import["name"].as_str().expect("an import has a name");
                collect(api, &import["id"], &format!("{path}::{name}"), items);
            }
            // Members of traits and enums have no visibility of their own, so this only applies to modules and structs.
            (None, Some(_)) if member["visibility"] == "default" && matches!(kind.as_str(), "module" | "struct") => {}
            (None, Some(name)) => collect(api, id, &format!("{path}::{name}"), items),
            (None, None) => {}
        }
    }
}

fn is_public(item: &Value) -> bool {
    let is_hidden = list(&item["attrs"]).any(|attribute| attribute.to_string().contains("doc(hidden)"));
    !is_hidden && (item["visibility"] == "public" || item["visibility"] == "default")
}

/// Returns whether the type `new` can stand for the type `old`.
fn fits(old: &Value, new: &Value) -> bool {
    let is_open = |kind: &Value| kind.get("generic").is_some() || kind.get("impl_trait").is_some();
    // `Self` and the name of its type are interchangeable.
    if is_open(new) || old["generic"] == "Self" {
        return true;
    }

    match (old, new) {
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| fits(old, new))
        }
        (Value::Object(old), Value::Object(new)) => {
            old.iter().all(|(field, old)| match (field.as_str(), new.get(field)) {
                ("id" | "lifetime", Some(_)) => true,
                // The path is as the source spells it, which depends on its imports.
                ("path", Some(Value::String(new))) => old.as_str().map(last_segment) == Some(last_segment(new)),
                (_, new) => new.is_some_and(|new| fits(old, new)),
            })
        }
        _ => old == new,
    }
}

fn last_segment(path: &str) -> &str {
    path.rsplit("::").next().unwrap_or(path)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
