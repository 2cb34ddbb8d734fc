//! Settings for the tags of responses.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use http::{HeaderMap, HeaderName, StatusCode, request, response};
use xxhash_rust::xxh3::xxh3_64;

use super::tag_extensions::CacheTags;
use crate::{
    backend::{Tag, TagCase},
    key::Key,
    middleware::request::{
        key::{layer_of, path_of, site},
        query::decoded,
        route_pattern::normalized,
    },
    semantics::tags::{CACHE_GROUPS, Separator, groups, tags},
};

/// The maximum number of tags of one response.
pub(crate) const MAX_TAGS: usize = 500;

/// The deepest path level that gets its own collection tag.
const MAX_DEPTH: usize = 16;

/// The number of distinct tags for the redirects of a layer. Clients choose where a login redirects them, and must not fill the list of
/// purges with that.
const REDIRECT_TAGS: u64 = 4096;

/// A response header that contains tags, for [`SingleflightLayer::tag_header`](crate::middleware::SingleflightLayer::tag_header).
///
/// # Standard headers
///
/// The headers of RFC 9875 need no setting. A page sends `Cache-Groups: "product:7", "product:8"`, and the response to a write sends
/// `Cache-Group-Invalidation: "product:7"`. Unlike [`PurgeTags`](crate::PurgeTags), that header covers only the host of the write, and does
/// not replace [`Invalidation::everything`](crate::Invalidation::everything).
///
/// - Tags are case-sensitive. They may be UTF-8 or Latin-1, quoted or not, separated by commas or semicolons, or a JSON array.
/// - A list such as Java's `[items, product:7]` is read both with and without its brackets, and logs a warning once. In a CDN's header, it
///   only logs the warning.
/// - A response with unbalanced quotes in `Cache-Groups` is not shared. If `Cache-Group-Invalidation` cannot be read, the write purges the
///   application's whole cache and logs a warning.
/// - `Cache-Groups` reaches clients, and can exceed a proxy's header buffer (4 KiB in nginx), so the log warns above 2 KiB.
#[derive(Clone, Debug)]
#[must_use]
pub struct TagHeader {
    name: HeaderName,
    separator: Separator,
    is_kept: bool,
}

impl TagHeader {
    /// Reads whitespace-separated tags from `Surrogate-Key`.
    pub fn surrogate_key() -> Self {
        Self { name: HeaderName::from_static("surrogate-key"), separator: Separator::WhiteSpace, is_kept: false }
    }

    /// Reads comma-separated tags from `Cache-Tag`. As with Cloudflare, a purge ignores their case.
    ///
    /// That holds for each purge through the backend handle of this layer. A job without such a layer must write a tag as the header
    /// has it, or in lower case.
    pub fn cache_tag() -> Self {
        Self { name: HeaderName::from_static("cache-tag"), separator: Separator::Comma, is_kept: false }
    }

    /// Leaves the header in the response, for a CDN in front of the service. By default, it is removed.
    pub fn keep(self) -> Self {
        Self { is_kept: true, ..self }
    }

    fn ignores_case(&self) -> bool {
        self.name == "cache-tag"
    }
}

/// The closure of `SingleflightLayer::tags`. It passes each tag to its last argument.
type TagsOf = dyn Fn(&request::Parts, &response::Parts, &mut dyn FnMut(&[u8])) + Send + Sync;

/// The settings of a layer for the tags of its responses.
#[derive(Clone, Default)]
pub(crate) struct TagConfig {
    by: Option<Arc<TagsOf>>,
    headers: Vec<TagHeader>,
    /// Whether a response of this layer or its clones has had a tag.
    has_seen_tags: Arc<AtomicBool>,
}

/// The response has too many tags, or they cannot be parsed. A purge could miss it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnknownTags;

impl TagConfig {
    /// Sets the closure that returns the tags of a response.
    pub(crate) fn set<I>(&mut self, tags: impl Fn(&request::Parts, &response::Parts) -> I + Send + Sync + 'static)
    where
        I: IntoIterator<Item: AsRef<str>>,
    {
        self.by = Some(Arc::new(move |request, response, add| {
            tags(request, response).into_iter().for_each(|tag| add(tag.as_ref().as_bytes()));
        }));
    }

    pub(crate) fn add_header(&mut self, header: TagHeader) {
        self.headers.push(header);
    }

    /// Returns whether the application tags its responses, as far as is known.
    pub(crate) fn is_used(&self) -> bool {
        self.by.is_some() || !self.headers.is_empty() || self.has_seen_tags.load(Ordering::Relaxed)
    }

    /// Returns whether some tags match a purge in any case.
    pub(crate) fn ignores_case(&self) -> bool {
        self.headers.iter().any(TagHeader::ignores_case)
    }

    /// Returns whether tags depend on the head of the request.
    pub(crate) fn needs_request(&self) -> bool {
        self.by.is_some()
    }

    /// Returns the tags of a response, and those of the response that it renews. `key` is that of its request.
    ///
    /// There are three for each name, one for each scope of a purge: the application, the layer, and one host of the layer.
    pub(crate) fn of(
        &self,
        key: &Key,
        request: Option<&request::Parts>,
        response: &response::Parts,
        renewed: &[Tag],
    ) -> Result<Vec<Tag>, UnknownTags> {
        let (mut all, mut count) = (renewed.to_vec(), 0);
        let scopes = |name: &[u8]| [Tag::new(name), tag_of_layer(key, name), tag_of_host(key, name)];
        let mut add = |name: &[u8]| {
            count += 1;
            if count <= MAX_TAGS {
                all.extend(scopes(name));
            }
        };
        for group in groups(&response.headers, CACHE_GROUPS).map_err(|_| UnknownTags)? {
            add(group.as_bytes());
        }
        for header in &self.headers {
            tags(&response.headers, &header.name, header.separator).for_each(&mut add);
        }
        for name in response.extensions.get::<CacheTags>().into_iter().flat_map(CacheTags::iter) {
            add(name.as_bytes());
        }
        if let (Some(by), Some(request)) = (&self.by, request) {
            by(request, response, &mut add);
        }
        for header in self.headers.iter().filter(|header| header.ignores_case()) {
            for name in tags(&response.headers, &header.name, header.separator).take(MAX_TAGS) {
                all.extend(scopes(&TagCase::caseless(name)));
                // For a job that has no layer with this setting.
                all.push(Tag::new(name.to_ascii_lowercase()));
            }
        }
        if count > 0 && !self.is_used() {
            self.has_seen_tags.store(true, Ordering::Relaxed);
        }
        if response.status.is_redirection() || matches!(response.status, StatusCode::NOT_FOUND | StatusCode::GONE) {
            all.push(redirect_tag(key));
        }
        all.sort_unstable();
        all.dedup();
        let per_name = if self.ignores_case() { 7 } else { 3 };
        if count <= MAX_TAGS && all.len() <= per_name * MAX_TAGS { Ok(all) } else { Err(UnknownTags) }
    }

    /// Returns the headers that the application has named.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&HeaderName, Separator)> {
        self.headers.iter().map(|header| (&header.name, header.separator))
    }

    /// Returns the headers that clients do not receive.
    pub(crate) fn removed_headers(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers.iter().filter(|header| !header.is_kept).map(|header| &header.name)
    }

    /// Removes the headers that clients do not receive.
    pub(crate) fn remove_headers(&self, headers: &mut HeaderMap) {
        for name in self.removed_headers() {
            headers.remove(name);
        }
    }
}

impl fmt::Debug for TagConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TagConfig").field("headers", &self.headers).finish_non_exhaustive()
    }
}

/// Returns the tag of the responses which say that the path of a key has moved or is gone, on any host and with any query.
pub(crate) fn redirect_tag(key: &Key) -> Tag {
    let path = xxh3_64(&normalized(&String::from_utf8_lossy(&path_of(key))));
    // No name of a tag is this, because names are UTF-8.
    tag_of_layer(key, &[&[0xff][..], &(path % REDIRECT_TAGS).to_be_bytes()].concat())
}

/// Returns the tags of the collections that contain a path, the outermost one first. `key` is that of its URI.
pub(crate) fn parent_tags(key: &Key, path: &str) -> impl Iterator<Item = Tag> {
    let parents = path.match_indices('/').skip(1).take(MAX_DEPTH).map(|(end, _)| &path.as_bytes()[..end]);
    // No tag in a header contains a zero.
    parents.map(|parent| tag_of_host(key, &[&[0][..], &decoded(parent)].concat()))
}

/// Returns the tag of all paths below this one.
pub(crate) fn collection_tag(key: &Key, path: &str) -> Option<Tag> {
    parent_tags(key, &format!("{}/", path.trim_end_matches('/'))).last()
}

/// Returns the tag of this name for the layer of a key, on all hosts.
pub(crate) fn tag_of_layer(key: &Key, name: &[u8]) -> Tag {
    // In the tag of a host, a length follows the layer, and never begins with this byte.
    Tag::new([layer_of(key), &[0xff], name].concat())
}

/// Returns the tag of this name for the layer and the host of a key: "They both share the same URI origin" (RFC 9875 §2.1).
pub(crate) fn tag_of_host(key: &Key, name: &[u8]) -> Tag {
    // It begins with a length, and thus with a zero, which no name contains.
    Tag::new([site(key), name].concat())
}
