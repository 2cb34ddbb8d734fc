//! The public API and the features of the release, compared with those of the checkout. Nothing here depends on a clock.

#[path = "../breaks.rs"]
#[allow(dead_code, reason = "the tests of behaviour use the rest")]
mod breaks;
mod items;
mod package;
#[path = "../release.rs"]
#[allow(dead_code, reason = "the tests of behaviour use the rest")]
mod release;

use std::{path::Path, process::Command};

use self::{
    items::Items,
    package::{Features, Package},
};

/// Fails if `cargo-semver-checks` finds a break, if a type changes, or if an item moves behind a feature, unless `breaks.rs` lists
/// that item. Also fails if it lists one that has not changed.
#[test]
fn public_api_is_kept() {
    let [released_files, current_files] = [Package::release(), Package::checkout()]
        .map(|package| Features::EACH.map(|features| package.document(features)));
    let current = current_files.each_ref().map(|file| Items::read(file));

    let allowed: Vec<_> = breaks::ITEMS.iter().map(|item| format!("crate::{}", item.what)).collect();
    let whole = Items::read(&released_files[0]);
    let broken = &whole.missing_in(&current[0]) | &whole.changed_in(&current[0]);
    let unchanged: Vec<_> = allowed.iter().filter(|path| !broken.contains(path.as_str())).collect();
    assert!(unchanged.is_empty(), "breaks.rs lists items that are not broken: {unchanged:?}");

    released_files.iter().for_each(|file| Items::withdraw(file, &allowed));
    let released = released_files.each_ref().map(|file| Items::read(file));
    let mut breaks = Vec::from_iter(semver_checks(&released_files[0], &current_files[0]));

    // `cargo-semver-checks` has judged these, and knows which removals are harmless.
    let removed = released[0].missing_in(&current[0]);
    for ((features, released), current) in Features::EACH.iter().zip(&released).zip(&current) {
        let report = |path: &&str, finding| format!("{features:?} features: {path} {finding}");
        breaks.extend(released.missing_in(current).difference(&removed).map(|path| report(path, "is missing")));
        breaks.extend(released.changed_in(current).iter().map(|path| report(path, "has another type")));
    }
    assert!(breaks.is_empty(), "programs of the release would break:\n{}", breaks.join("\n"));
}

/// Returns the report of `cargo-semver-checks`, if it finds a break.
fn semver_checks(released: &Path, current: &Path) -> Option<String> {
    let mut check = Command::new("cargo-semver-checks");
    // `minor` forbids every break, whatever the version in Cargo.toml says.
    check.args(["semver-checks", "--release-type", "minor"]);
    check.arg("--baseline-rustdoc").arg(released).arg("--current-rustdoc").arg(current);

    let output = check.output().expect("cargo-semver-checks is missing: run `./test release`, which installs it");
    (!output.status.success()).then(|| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Fails if a feature is removed, is no longer a default, or no longer enables another one. `cargo-semver-checks` reads no manifest
/// when it is given rustdoc's output.
#[test]
fn features_enable_what_they_did() {
    let checkout = Package::checkout();
    let package = Package::release();
    for feature in package.public_features() {
        let enabled = checkout.enabled_by([feature]);
        let mut lost = package.enabled_by([feature]);
        lost.retain(|other| package.public_features().any(|public| public == *other) && !enabled.contains(other));
        assert!(lost.is_empty(), "the feature `{feature}` no longer enables {lost:?}, as it did in the release");
    }
}

/// Fails if `cargo update` would give users of the release a version that breaks their programs.
#[test]
fn version_announces_the_breaks() {
    let [released, current] = [Package::release(), Package::checkout()];
    let is_same_series = package::series(released.version()) == package::series(current.version());
    let has_breaks = breaks::all().next().is_some();
    assert!(!(is_same_series && has_breaks), "{} after {}", current.version(), released.version());
}
