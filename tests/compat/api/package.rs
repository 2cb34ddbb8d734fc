//! The crate in the checkout or in the release: its manifest, and its API as rustdoc's JSON.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use serde_json::Value;

use crate::release::{self, ROOT};

/// The flags with which `cargo-semver-checks` itself runs rustdoc, except that for private items.
const JSON: &str = "-Z unstable-options --document-hidden-items --output-format=json --cap-lints=allow";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Features {
    All,
    Default,
    None,
}

impl Features {
    pub const EACH: [Self; 3] = [Self::All, Self::Default, Self::None];
}

pub struct Package {
    is_release: bool,
    root: PathBuf,
    /// Its entry in `cargo metadata`.
    manifest: Value,
}

impl Package {
    pub fn checkout() -> Self {
        Self::read(false, ROOT.into())
    }

    pub fn release() -> Self {
        Self::read(true, release::root())
    }

    fn read(is_release: bool, root: PathBuf) -> Self {
        let mut metadata = Command::new(env!("CARGO"));
        metadata.args(["metadata", "--no-deps", "--format-version=1", "--manifest-path"]).arg(root.join("Cargo.toml"));
        let metadata: Value = serde_json::from_slice(&succeed(&mut metadata)).unwrap();

        let manifest = list(&metadata["packages"]).find(|package| package["name"] == "tower-singleflight");
        Self { is_release, root, manifest: manifest.expect("the package keeps its name").clone() }
    }

    pub fn version(&self) -> &str {
        text(&self.manifest["version"])
    }

    /// Returns the features that users may name, including `default`.
    pub fn public_features(&self) -> impl Iterator<Item = &str> {
        let features = self.manifest["features"].as_object().expect("features are a table");
        features.keys().map(String::as_str).filter(|feature| !feature.starts_with("__"))
    }

    /// Returns those of `features` that exist, and all that they enable.
    pub fn enabled_by<'a>(&'a self, features: impl IntoIterator<Item = &'a str>) -> BTreeSet<&'a str> {
        let mut enabled = BTreeSet::new();
        let mut next = Vec::from_iter(features);
        while let Some(feature) = next.pop() {
            if let Some(others) = self.manifest["features"].get(feature)
                && enabled.insert(feature)
            {
                next.extend(list(others).map(text));
            }
        }
        enabled
    }

    /// Writes the API with these features as JSON, and returns the file.
    ///
    /// It calls rustdoc with the dependencies that are built for the tests. `cargo doc` would compile them again for each set of features.
    pub fn document(&self, features: Features) -> PathBuf {
        let name = if self.is_release { "release" } else { "checkout" };
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("api/{name}-{features:?}"));
        let enabled = match features {
            Features::All => self.enabled_by(self.public_features()),
            Features::Default => self.enabled_by(["default"]),
            Features::None => BTreeSet::new(),
        };

        let mut rustdoc = Command::new("rustdoc");
        rustdoc.current_dir(&self.root).env("RUSTC_BOOTSTRAP", "1").args(JSON.split(' '));
        rustdoc.args(["src/lib.rs", "--crate-type=lib", "--crate-name=tower_singleflight"]);
        rustdoc.args(["--crate-version", self.version(), "--edition", text(&self.manifest["edition"])]);
        rustdoc.args(enabled.iter().map(|feature| format!("--cfg=feature=\"{feature}\"")));
        // Only `cargo-semver-checks` needs private items, and they take most of the time.
        rustdoc.args((features == Features::All).then_some("--document-private-items"));
        rustdoc.args(self.library_flags());
        succeed(rustdoc.arg("--out-dir").arg(&directory));
        directory.join("tower_singleflight.json")
    }

    /// Returns the flags with which rustdoc finds the built dependencies, each under the name that the crate uses for it.
    fn library_flags(&self) -> BTreeSet<String> {
        static CHECKOUT: LazyLock<String> =
            LazyLock::new(|| release::build("build-checkout").expect("the checkout cannot be built"));
        let messages = if self.is_release { release::artifacts() } else { &CHECKOUT };
        let messages = messages.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let artifacts: Vec<_> = messages.filter(|message| message["reason"] == "compiler-artifact").collect();

        // Each indirect dependency has a directory of its own.
        let files = artifacts.iter().flat_map(|artifact| list(&artifact["filenames"]));
        let directories = files.filter_map(|file| Path::new(text(file)).parent());
        let mut flags: BTreeSet<_> = directories.map(|path| format!("-Ldependency={}", path.display())).collect();

        for dependency in list(&self.manifest["dependencies"]).filter(|dependency| dependency["kind"].is_null()) {
            // The id of a package ends with `#name@version`.
            let name = format!("#{}@", text(&dependency["name"]));
            let required = series(text(&dependency["req"]).trim_start_matches(['^', '=', '~']));
            let is_required = |artifact: &&Value| {
                text(&artifact["package_id"]).split_once(&name).is_some_and(|(_, version)| series(version) == required)
            };

            for artifact in artifacts.iter().filter(is_required) {
                let is_macro = artifact["target"]["kind"][0] == "proc-macro";
                let Some(file) =
                    list(&artifact["filenames"]).map(text).find(|file| is_macro || file.ends_with(".rlib"))
                else {
                    continue;
                };
                let name = dependency["rename"].as_str().unwrap_or(text(&artifact["target"]["name"]));
                flags.insert(format!("--extern={}={file}", name.replace('-', "_")));
            }
        }
        flags
    }
}

/// Returns the part of a version that all compatible ones share: `1` of `1.2.3`, and `0.1` of `0.1.2`.
pub fn series(version: &str) -> Vec<&str> {
    version.split('.').take(if version.starts_with("0.") { 2 } else { 1 }).collect()
}

fn succeed(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("the Rust toolchain is installed");
    assert!(output.status.success(), "{command:?} has failed:\n{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("Cargo writes a list here").iter()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("Cargo writes text here")
}
