//! How a scenario connects writes with related pages: `everything`, rules and tags, and what the oracle expects of them.

use http::response::Builder;
use tower_singleflight::{CacheTags, Invalidation, PurgeTags};

use crate::{
    feature::Feature::*,
    page::{LISTS, Page},
    scenario::Scenario,
};

/// A key or a tag that a write invalidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The URI of the write.
    Uri(Page),
    /// The route of the lists, in a rule.
    Lists,
    /// The route of an article, in a rule.
    Article(usize),
    /// The tag of this page, in the response to the write.
    Tag(Page),
    Everything,
}

impl Target {
    pub fn covers(self, page: Page) -> bool {
        match self {
            Self::Uri(covered) | Self::Tag(covered) => page == covered,
            Self::Lists => matches!(page, Page::List(_)),
            Self::Article(n) => page == Page::Article(n),
            Self::Everything => true,
        }
    }
}

pub fn invalidation(scenario: &Scenario) -> Invalidation {
    let mut invalidation = Invalidation::new();
    if scenario.has(Everything) {
        invalidation = invalidation.everything();
    } else if !scenario.has(DefaultReach) {
        invalidation = invalidation.own_uri();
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
    let tags: Vec<_> = purged_pages(scenario, written).into_iter().filter_map(|page| tag_of(scenario, page)).collect();
    if tags.is_empty() {
        response
    } else if scenario.has(TagExtensions) {
        response.extension(PurgeTags::new(tags))
    } else {
        let quoted: Vec<_> = tags.iter().map(|tag| format!("{tag:?}")).collect();
        response.header("cache-group-invalidation", quoted.join(", "))
    }
}

/// Returns what a write invalidates under the drawn settings, whether or not it has changed those pages. A write that ends without a
/// response names no tags.
pub fn targets(scenario: &Scenario, written: Page, has_response: bool) -> Vec<Target> {
    let tagged = if has_response { purged_pages(scenario, written) } else { Vec::new() };
    let reaches_everything = reaches_everything(scenario);
    let returns_tags = scenario.has(TagExtensions) && !purged_pages(scenario, written).is_empty();
    let mut targets = match written {
        // No rule narrows the unknown outcome of a route with `PurgeTags`.
        _ if reaches_everything && returns_tags && !has_response => vec![Target::Everything],
        Page::Article(_) if scenario.has(Rules) => vec![Target::Lists],
        Page::Favorite(n) if scenario.has(Rules) => vec![Target::Lists, Target::Article(n)],
        // `PurgeTags` counts as a rule.
        _ if scenario.has(TagExtensions) && !tagged.is_empty() => Vec::new(),
        _ if reaches_everything => vec![Target::Everything],
        _ => Vec::new(),
    };
    targets.push(Target::Uri(written));
    targets.extend(tagged.into_iter().map(Target::Tag));
    targets
}

/// Returns whether a write without a rule invalidates all pages.
pub fn reaches_everything(scenario: &Scenario) -> bool {
    scenario.has(Everything) || scenario.has(DefaultReach) && !scenario.has(MaxAge)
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

/// Returns the pages whose tags the response to a write names.
fn purged_pages(scenario: &Scenario, written: Page) -> Vec<Page> {
    let related = match written {
        Page::Article(n) => vec![Page::List(n % LISTS)],
        Page::Favorite(n) => vec![Page::Article(n), Page::List(n % LISTS)],
        _ => Vec::new(),
    };
    related.into_iter().filter(|page| tag_of(scenario, *page).is_some()).collect()
}
