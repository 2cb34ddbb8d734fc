//! The number that stands for the route that axum has matched in the [audience](super::audience) of a request.

use std::cell::Cell;

use http::request::Parts;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    route_name::{declared_route, whole_route},
    target::mount,
};

/// Stands for a fallback, a server without axum, and a client.
const NO_ROUTE: u64 = 0;

thread_local! {
    /// The ids of recent routes, each after a hash of the route and the pattern as written. Parsing both would add a quarter to a hit.
    static KNOWN: [Cell<(u64, u64)>; 256] = const { [const { Cell::new((0, NO_ROUTE)) }; 256] };
}

/// Returns the id of a request's route. `pattern` is the `path_pattern` of its key.
#[inline]
pub(super) fn route_id(head: &Parts, is_outgoing: bool, pattern: Option<&str>) -> u64 {
    // A forwarded request still has the route of the server that received it, which the upstream never sees.
    if is_outgoing {
        return NO_ROUTE;
    }
    // `nest_service` and the fallback of a nested router match only a prefix.
    let Some(route) = declared_route(head) else { return mount(head).map_or(NO_ROUTE, |mount| !hash(mount)) };

    let text = xxh3_64(route.as_bytes()) ^ pattern.map_or(0, |pattern| xxh3_64(pattern.as_bytes()).rotate_left(1));
    KNOWN.with(|known| {
        let slot = &known[text as usize % known.len()];
        if slot.get().0 != text {
            let blanked = pattern.map(|pattern| without_ignored(whole_route(head).unwrap_or(route), pattern));
            slot.set((text, hash(blanked.as_deref().unwrap_or(route))));
        }
        slot.get().1
    })
}

/// Blanks the segments that a pattern ignores, so that `/en/about` and `/de/about` are one route under `/{_language}/about`.
fn without_ignored(route: &str, pattern: &str) -> String {
    let mut patterns = pattern.split('/');
    let mut kept = String::with_capacity(route.len());
    for segment in route.split_inclusive('/') {
        match patterns.next().and_then(|pattern| pattern.rsplit_once('{')) {
            Some((_, name)) if name.starts_with("*_") => break,
            Some((_, name)) if name.starts_with('_') => kept.push_str("{}/"),
            _ => kept.push_str(segment),
        }
    }
    kept
}

/// Hashes a route without the names of its parameters, with FNV-1a, which needs no buffer. Clients cannot choose a route.
fn hash(route: &str) -> u64 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let mut hash = 0xcbf2_9ce4_8422_2325;
    let mut bytes = route.bytes();
    while let Some(byte) = bytes.next() {
        hash = mix(hash, byte);
        if byte == b'{' {
            let first = bytes.next().unwrap_or(b'}');
            // `{{` is a literal brace, and `{*` begins a catch-all.
            hash = mix(hash, if matches!(first, b'{' | b'*') { first } else { b'}' });
            if !matches!(first, b'{' | b'}') {
                bytes.find(|byte| *byte == b'}');
            }
        }
    }
    hash
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Fails if the name of a parameter counts, or if its place or its kind does not.
    #[test]
    fn routes_differ_in_all_but_the_names_of_parameters() {
        assert_eq!(hash("/a/{id}/b{x}/{*rest}"), hash("/a/{number}/b{name}/{*path}"));

        let routes = ["/", "/a/b", "/a/{b}", "/a/{*b}", "/{a}/b", "/a/{b}/", "/a/b{c}", "/a/{{b}}", "/a/{{c}}"];
        assert_eq!(HashSet::from(routes.map(hash)).len(), routes.len());
    }
}
