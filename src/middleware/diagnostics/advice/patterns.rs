//! Writes the rules of invalidation that shadow mode suggests, as code to paste.

use xxhash_rust::xxh3::xxh3_64;

use super::timeline::{Timeline, WriteRoute};
use crate::middleware::{config::rule::Rule, request::route_pattern::normalized};

/// A route that a write invalidates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// Only the pages whose first parameter equals that of the write.
    OwnPage(&'a str),
    AnyPage(&'a str),
}

impl<'a> Target<'a> {
    pub(super) fn route(self) -> &'a str {
        let (Self::OwnPage(route) | Self::AnyPage(route)) = self;
        route
    }
}

/// Returns the index of the first segment that is a parameter as a whole.
fn id_segment(route: &str) -> Option<usize> {
    route.split('/').position(|segment| {
        segment.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).is_some_and(|name| !name.contains(['*', '{']))
    })
}

/// Returns a hash of the first parameter in a path of this route.
pub(crate) fn id_of(route: &str, path: &str) -> Option<u32> {
    path.split('/').nth(id_segment(route)?).map(|value| xxh3_64(&normalized(value)) as u32)
}

/// Returns whether two routes are about the same resource, like `/jobs/{id}` and `/jobs/{id}/close`.
pub(super) fn has_same_id(write: &str, read: &str) -> bool {
    id_segment(write).is_some_and(|index| {
        id_segment(read) == Some(index) && write.split('/').take(index).eq(read.split('/').take(index))
    })
}

/// Returns the call of `Invalidation::route` for a write, unless it would not parse, or would take other writes out of `everything()`.
pub(super) fn rule(write: &WriteRoute, targets: &[Target<'_>], timeline: &Timeline) -> Option<String> {
    let (written, reads) = patterns(&write.name, targets);
    let rule = Rule::of_routes(&written, &reads).ok()?;

    let is_catch_all = rule.write.written.is_catch_all() || reads.iter().any(|read| read.starts_with("/{*"));
    // Without a router, `/items/{id}` also matches `/items/import`.
    let covers_others = || {
        id_segment(write.path()) == Some(1)
            || timeline.routes.iter().any(|other| other.name != write.name && rule.is_for(&other.name))
    };
    (!is_catch_all && (write.traits.is_declared || !covers_others())).then(|| format!(".route({written:?}, {reads:?})"))
}

fn patterns(write: &str, targets: &[Target<'_>]) -> (String, Vec<String>) {
    let mut names = Vec::new();
    let write = pattern(write, &mut names);
    let own_id = id_segment(&write).and_then(|index| write.split('/').nth(index));

    // A parameter with a name of the write matches only its value.
    let read = |target: &Target<'_>| {
        let read = pattern(target.route(), &mut names.clone());
        let mut segments: Vec<_> = read.split('/').collect();
        if let (Target::OwnPage(_), Some(index), Some(own_id)) = (target, id_segment(&read), own_id) {
            segments[index] = own_id;
        }
        segments.join("/")
    };
    let reads = targets.iter().map(read).collect();
    (write, reads)
}

/// Returns the pattern for the name of a route. Its parameters get names that are not `taken`, and are added to those.
fn pattern(route: &str, taken: &mut Vec<String>) -> String {
    let route = route.strip_suffix("/*").map_or_else(|| route.to_owned(), |start| format!("{start}/{{*rest}}"));
    let rename = |segment: &str| {
        let parameter = segment.split_once('{').and_then(|(prefix, rest)| Some((prefix, rest.split_once('}')?)));
        // Two braces are a literal one.
        let Some((prefix, (name, suffix))) = parameter.filter(|(_, (name, _))| !name.starts_with('{')) else {
            return segment.to_owned();
        };
        let (star, name) = name.split_at(usize::from(name.starts_with('*')));

        let mut free = name.to_owned();
        let mut number = 1;
        while taken.contains(&free) {
            free = if number == 1 { format!("any_{name}") } else { format!("any_{name}{number}") };
            number += 1;
        }
        let segment = format!("{prefix}{{{star}{free}}}{suffix}");
        taken.push(free);
        segment
    };
    route.split('/').map(rename).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a page is tied to the write's id without evidence, or if a guessed route is no valid pattern.
    #[test]
    fn only_an_own_page_shares_a_parameter_with_its_write() {
        for (write, target, expected) in [
            ("POST /a", Target::AnyPage("/a/{id}"), ["POST /a", "/a/{id}"]),
            ("PUT /b/{id}", Target::AnyPage("/a/{id}"), ["PUT /b/{id}", "/a/{any_id}"]),
            ("PUT /b/{id}", Target::OwnPage("/a/{slug}/{id}"), ["PUT /b/{id}", "/a/{id}/{any_id}"]),
            ("PUT /b/{id}.json", Target::OwnPage("/a/{id}"), ["PUT /b/{id}.json", "/a/{any_id}"]),
            ("PUT /{id}/{id}", Target::AnyPage("/{id}/b/c/*"), ["PUT /{id}/{any_id}", "/{any_id2}/b/c/{*rest}"]),
        ] {
            let (write, reads) = patterns(write, &[target]);
            assert_eq!([write, reads.concat()], expected);
        }
    }
}
