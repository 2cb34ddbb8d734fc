//! What a user of the release reads before an upgrade.

use std::{collections::BTreeSet, process::Command};

use support::Server;

use crate::{
    breaks,
    commands::Settings,
    fixture::Fixture,
    process::{Replica, Version},
    release::{self, ROOT},
    settings::error,
};

/// Returns the list items and table rows of the changelog's upgrade section, each in one line.
fn steps() -> Vec<String> {
    let manifest = release::read("Cargo.toml");
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")).expect("it has a version");
    let heading = format!("\n### Upgrading from {}\n", version.rsplit_once('.').expect("it has three parts").0);
    let (_, section) = include_str!("../../CHANGELOG.md").split_once(&heading).expect("the changelog has this heading");

    let mut steps = vec![String::new()];
    for line in section.lines().take_while(|line| !line.starts_with('#')).map(str::trim) {
        let is_numbered = line.split_once(". ").is_some_and(|(number, _)| number.parse::<u8>().is_ok());
        if is_numbered || line.starts_with("- ") || line.starts_with('|') {
            steps.push(String::new());
        }
        steps.last_mut().expect("there is a step").extend([line, " "]);
    }
    steps
}

#[test]
fn changelog_has_a_step_for_each_break() {
    let steps = steps();
    for allowed in breaks::all() {
        let is_its_step = |step: &String| allowed.step.iter().all(|words| step.contains(words));
        assert!(steps.iter().any(is_its_step), "add a step with {:?} for {}", allowed.step, allowed.what);
    }
}

/// Fails if the list has a file that the release refuses too, or that the checkout still accepts.
#[tokio::test]
async fn listed_files_are_breaks() {
    let server = Server::start_with(&[]);
    let release = Replica::start(Version::Release, &server.url(), &[]).await;
    let checkout = Replica::start(Version::Checkout, &server.url(), &[]).await;

    for allowed in breaks::FILES {
        let file = serde_json::from_str(allowed.what).unwrap();
        assert_eq!(error(&release, Settings::Layer, &file).await, None, "the release refuses {file}");
        assert!(error(&checkout, Settings::Layer, &file).await.is_some(), "the checkout accepts {file}");
    }
}

/// Only the changelog names one of them too: the release, through which users of older versions must upgrade.
#[test]
fn one_page_names_the_commit_of_each_fixture() {
    for fixture in Fixture::ALL {
        let commit = fixture.commit();
        let mut search = Command::new("git");
        search.current_dir(ROOT).args(["grep", "--untracked", "--files-with-matches", commit, "--", "*.md", "src"]);
        let found = String::from_utf8(search.output().expect("git is installed").stdout).unwrap();

        let mut expected = BTreeSet::from(["docs/internals/formats.md"]);
        if fixture == Fixture::Release {
            expected.insert("CHANGELOG.md");
        }
        assert_eq!(BTreeSet::from_iter(found.lines()), expected, "{commit}");
    }
}
