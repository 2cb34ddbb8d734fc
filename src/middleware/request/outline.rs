//! The outlines of a path, by which a pattern finds its responses without knowing the router.
//!
//! An outline keeps the first segments, and perhaps the last, and has a placeholder for each other. `/shop/items/7` has the outlines
//! `/shop/items/{}`, `/shop/{}/{}` and `/shop/{}/7`. So most patterns equal an outline, and any other is a part of one.

use super::route_pattern::RoutePattern;

/// A longer path has no outlines, because each is stored with its response.
const MAX_SEGMENTS: usize = 8;

/// Calls `visit` with each outline of a normalized path.
pub(crate) fn for_each_outline(path: &[u8], mut visit: impl FnMut(&[u8])) {
    let segments = segments_of(path);
    let mut outline = Vec::with_capacity(path.len() + 2 * segments.len());
    for kept in 1..segments.len() {
        visit(fill(&mut outline, &segments, kept, false));
        if kept + 1 < segments.len() {
            visit(fill(&mut outline, &segments, kept, true));
        }
    }
}

/// Returns the narrowest outline that all paths of a pattern have.
pub(crate) fn outline_of(pattern: &RoutePattern) -> Option<Vec<u8>> {
    let shape = pattern.shape();
    let segments = segments_of(&shape);
    let is_literal = |segment: &&[u8]| !segment.contains(&b'{');
    let kept = segments.iter().position(|segment| !is_literal(segment))?;

    let mut outline = Vec::new();
    fill(&mut outline, &segments, kept, segments.last().is_some_and(is_literal));
    (kept > 0 && !pattern.is_catch_all()).then_some(outline)
}

/// Returns no segments if there are too many. Trailing slashes do not count.
fn segments_of(mut path: &[u8]) -> Vec<&[u8]> {
    while let Some(trimmed) = path.strip_suffix(b"/") {
        path = trimmed;
    }
    let segments: Vec<_> = path.split(|byte| *byte == b'/').skip(1).take(MAX_SEGMENTS + 1).collect();
    if segments.len() > MAX_SEGMENTS { Vec::new() } else { segments }
}

fn fill<'a>(outline: &'a mut Vec<u8>, segments: &[&[u8]], kept: usize, keeps_last: bool) -> &'a [u8] {
    outline.clear();
    for (index, segment) in segments.iter().enumerate() {
        let is_kept = index < kept || keeps_last && index + 1 == segments.len();
        outline.push(b'/');
        outline.extend_from_slice(if is_kept { segment } else { b"{}" });
    }
    outline
}
