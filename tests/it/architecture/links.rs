//! Links between documents, and the shape of the guides.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::source;

/// A link of a document, such as `caching.md#errors`.
struct Link {
    /// The text in brackets, for a definition such as `[caching]: caching.md`.
    label: Option<String>,
    target: String,
}

fn read(path: &Path) -> String {
    fs::read_to_string(source::root().join(path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the pages of the manual.
fn guides() -> Vec<PathBuf> {
    let mut guides = source::documents(Path::new("docs"));
    guides.retain(|path| !path.starts_with("docs/internals"));
    assert!(guides.len() > 10, "only {guides:?} were found");
    guides
}

/// Returns the lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

fn links(text: &str) -> Vec<Link> {
    let mut links = Vec::new();
    for line in prose(text) {
        if let Some((label, target)) = line.strip_prefix('[').and_then(|line| line.split_once("]: ")) {
            links.push(Link { label: Some(label.to_owned()), target: target.to_owned() });
            continue;
        }
        for start in ["](", "srcset=\"", "src=\"", "href=\""] {
            for after in line.split(start).skip(1) {
                let target = after.split([')', '"', ' ']).next().unwrap_or_default();
                links.push(Link { label: None, target: target.to_owned() });
            }
        }
    }
    links
}

/// Returns the anchors of all headings, as GitHub and rustdoc make them.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let anchor = |heading: &str| {
        let kept = heading.to_lowercase().replace(|char: char| !char.is_alphanumeric() && !" -_".contains(char), "");
        kept.replace(' ', "-")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_between_documents_resolve() {
    let mut wrong = Vec::new();
    let mut count = 0;
    for document in source::documents(Path::new("")).into_iter().filter(|path| !path.starts_with("src")) {
        let text = read(&document);
        for Link { target, .. } in links(&text).into_iter().filter(|link| !link.target.contains("://")) {
            count += 1;
            let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let path = if file.is_empty() { document.clone() } else { document.with_file_name("").join(file) };
            let exists = source::root().join(&path).exists();
            if !exists || !(anchor.is_empty() || anchors(&read(&path)).contains(anchor)) {
                wrong.push(format!("{}: {target}", document.display()));
            }
        }
    }
    assert!(count > 50, "only {count} links were found");
    assert!(wrong.is_empty(), "links without a target:\n{}\n", wrong.join("\n"));
}

/// Rustdoc shows the guides on other addresses than GitHub. `src/docs/links.md` defines all of their links for rustdoc.
#[test]
fn links_of_guides_are_defined_for_rustdoc() {
    let definitions = read(Path::new("src/docs/links.md"));
    let defined: BTreeSet<_> = links(&definitions).into_iter().filter_map(|link| link.label).collect();
    let mut wrong = Vec::new();
    for guide in guides() {
        let text = read(&guide);
        for Link { label, target } in links(&text).into_iter().filter(|link| !link.target.contains("://")) {
            match label {
                Some(label) if defined.contains(&label) => {}
                Some(label) => wrong.push(format!("{}: define `{label}` in src/docs/links.md", guide.display())),
                None if target.starts_with('#') => {}
                None => wrong.push(format!("{}: write the link to {target} as `[label]`", guide.display())),
            }
        }
        let text = prose(&text).collect::<Vec<_>>().join("\n");
        // The text of `[text][label]` or `[text](#anchor)` names no definition.
        let used = defined
            .iter()
            .filter(|label| text.split(&format!("[{label}]")).skip(1).any(|rest| !rest.starts_with(['[', '('])));
        wrong.extend(
            used.filter(|label| !text.contains(&format!("\n[{label}]: ")))
                .map(|label| format!("{}: define `{label}` for readers of the repository", guide.display())),
        );
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn guides_have_code_before_their_first_section() {
    let opens_with_code = |guide: &Path| {
        read(guide).lines().take_while(|line| !line.starts_with("## ")).any(|line| line.starts_with("```"))
    };
    let wrong: Vec<_> = guides().into_iter().filter(|guide| !opens_with_code(guide)).collect();
    assert!(wrong.is_empty(), "show code before the first `##` heading of {wrong:?}");
}
