//! The public API and the features of each release, compared with those of the checkout. Nothing here depends on a clock.

mod items;
mod package;
#[path = "../release.rs"]
#[allow(dead_code, reason = "the tests of behaviour use the rest")]
mod release;

use std::{path::Path, process::Command};

use self::{
    items::Items,
    package::{Features, Package},
    release::{Release, Releases},
};

/// Fails if `cargo-semver-checks` finds a break, if a type changes, or if an item moves behind a feature.
#[test]
fn public_api_is_kept() {
    let document = |package: Package| {
        let files = Features::EACH.map(|features| package.document(features));
        let items = files.each_ref().map(|file| Items::read(file));
        let [with_all_features, ..] = files;
        (with_all_features, items)
    };
    let (current_file, current) = document(Package::checkout());

    let mut breaks = Vec::new();
    for release in Release::all().newest() {
        let (released_file, released) = document(Package::of(release));
        breaks.extend(semver_checks(&released_file, &current_file).map(|report| format!("{release}: {report}")));

        // `cargo-semver-checks` has judged these, and knows which removals are harmless.
        let removed = released[0].missing_in(&current[0]);
        for ((features, released), current) in Features::EACH.iter().zip(&released).zip(&current) {
            let report = |path: &&str, finding| format!("{release}, {features:?} features: {path} {finding}");
            breaks.extend(released.missing_in(current).difference(&removed).map(|path| report(path, "is missing")));
            breaks.extend(released.changed_in(current).iter().map(|path| report(path, "has another type")));
        }
    }
    assert!(breaks.is_empty(), "programs of a release would break:\n{}", breaks.join("\n"));
}

/// Returns the report of `cargo-semver-checks`, if it finds a break.
fn semver_checks(released: &Path, current: &Path) -> Option<String> {
    let mut check = Command::new("cargo-semver-checks");
    // `minor` forbids every break, whatever the version in Cargo.toml says.
    check.args(["semver-checks", "--release-type", "minor"]);
    check.arg("--baseline-rustdoc").arg(released).arg("--current-rustdoc").arg(current);

    let output = check.output().expect("cargo-semver-checks is missing: run `./test compat`, which installs it");
    (!output.status.success()).then(|| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Fails if a feature is removed, is no longer a default, or no longer enables another one. `cargo-semver-checks` reads no manifest
/// when it is given rustdoc's output.
#[test]
fn features_enable_what_they_did() {
    let checkout = Package::checkout();
    for release in Release::all() {
        let package = Package::of(release);
        for feature in package.public_features() {
            let enabled = checkout.enabled_by([feature]);
            let mut lost = package.enabled_by([feature]);
            lost.retain(|other| package.public_features().any(|public| public == *other) && !enabled.contains(other));
            assert!(lost.is_empty(), "the feature `{feature}` no longer enables {lost:?}, as it did in {release}");
        }
    }
}

/// Fails if Cargo would not take the checkout for a dependency on the version of a release.
#[test]
fn version_is_compatible() {
    let checkout = Package::checkout();
    for release in Release::all() {
        let version = Package::of(release).version().to_owned();
        assert_eq!(
            package::series(checkout.version()),
            package::series(&version),
            "{release} has the version {version}"
        );
    }
}

#[test]
fn guide_and_changelog_name_each_release() {
    for release in Release::all() {
        let commit = release.to_string();
        assert!(include_str!("../../../docs/stability.md").contains(&commit), "add {release} to docs/stability.md");
        let mut headings = include_str!("../../../CHANGELOG.md").lines().filter(|line| line.starts_with("## "));
        assert!(headings.any(|heading| heading.contains(&commit)), "add a section for {release} to CHANGELOG.md");
    }
}
