//! How a scenario connects writes with related pages: `everything`, rules and tags, and what the oracle expects of them.

use http::response::Builder;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags};

use crate::{
    clock::Ms,
    feature::Feature::*,
    page::{LISTS, Page},
    scenario::Scenario,
    traffic::Commit,
};

/// The window that a 202 or a write of unknown outcome opens without `settle`.
const DEFAULT_WINDOW: Ms = 5000;

pub fn invalidation(scenario: &Scenario) -> Invalidation {
    let mut invalidation = Invalidation::new();
    if scenario.has(Everything) {
        invalidation = invalidation.everything();
    }
    if scenario.has(Expire) {
        invalidation = invalidation.expiring();
    }
    if scenario.has(Rules) {
        invalidation = invalidation
            .route("PUT /articles/{id}", ["/articles"])
            .route("/articles/{id}/favorite", ["/articles", "/articles/{id}"]);
    }
    invalidation
}

/// Tags the response to a read.
pub fn cache_tags(scenario: &Scenario, page: Page, response: Builder) -> Builder {
    match tag_of(scenario, page) {
        None => response,
        Some(tag) if scenario.has(TagExtensions) => response.extension(CacheTags::new([tag])),
        Some(tag) => response.header("cache-groups", format!("{tag:?}")),
    }
}

/// Adds the tags that a write purges to its response.
pub fn purge_tags(scenario: &Scenario, written: Page, response: Builder) -> Builder {
    let tags = purged_by(scenario, written);
    if tags.is_empty() {
        response
    } else if scenario.has(TagExtensions) {
        response.extension(PurgeTags::new(tags))
    } else {
        let quoted: Vec<_> = tags.iter().map(|tag| format!("{tag:?}")).collect();
        response.header("cache-group-invalidation", quoted.join(", "))
    }
}

/// Returns whether a successful write outdates a page under the drawn settings, whether or not it has changed that page.
pub fn outdates(scenario: &Scenario, written: Page, page: Page) -> bool {
    let purged = purged_by(scenario, written);
    let is_purged = tag_of(scenario, page).is_some_and(|tag| purged.contains(&tag));
    let is_named = match written {
        Page::Import => true,
        Page::Article(n) | Page::Favorite(n) if scenario.has(Rules) => {
            page == Page::Article(n) || matches!(page, Page::List(_))
        }
        // `PurgeTags` counts as a rule.
        _ if scenario.has(TagExtensions) && !purged.is_empty() => false,
        _ => scenario.has(Everything),
    };
    page == written || is_purged || is_named
}

/// Returns the window in which a write makes the results for a page provisional, which may be zero. Returns `None` if nothing connects them.
pub fn window(scenario: &Scenario, written: Page, commit: Commit, page: Page) -> Option<Ms> {
    let is_ruled = || match written {
        Page::Article(n) | Page::Favorite(n) if scenario.has(Rules) => {
            page == Page::Article(n) || matches!(page, Page::List(_))
        }
        _ => scenario.has(Everything),
    };
    let default = scenario.settle.max(DEFAULT_WINDOW);
    match commit {
        // An error has no response that could name tags.
        Commit::ThenError => (page == written || is_ruled()).then_some(default),
        _ if !outdates(scenario, written, page) => None,
        Commit::Later(_) | Commit::ThenStatus500 => Some(default),
        // `purge_all` opens no window.
        Commit::Confirmed if written == Page::Import && !is_ruled() => Some(0),
        Commit::Confirmed => Some(scenario.settle),
    }
}

fn tag_of(scenario: &Scenario, page: Page) -> Option<String> {
    match page {
        _ if !scenario.has(Tags) => None,
        Page::List(n) => Some(format!("list:{n}")),
        // Without favorites, articles remain as the case of a page that has no tag.
        Page::Article(n) if scenario.has(Favorites) => Some(format!("article:{n}")),
        _ => None,
    }
}

fn purged_by(scenario: &Scenario, written: Page) -> Vec<String> {
    let related = match written {
        Page::Article(n) => vec![Page::List(n % LISTS)],
        Page::Favorite(n) => vec![Page::Article(n), Page::List(n % LISTS)],
        _ => Vec::new(),
    };
    related.into_iter().filter_map(|page| tag_of(scenario, page)).collect()
}
