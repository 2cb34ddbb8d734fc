//! Path patterns such as `/users/{id}`.

/// Returns the names and values of the parameters of `pattern` in `path`, or `None` if it does not match or is invalid.
///
/// Patterns are those of axum's router: `{id}` stands for the rest of a segment, `{*rest}` at the end for the rest of the
/// path, `{{` for a brace. In contrast to axum, a name contains no braces, and a value is never empty.
pub(super) fn captures<'p, 'v>(mut pattern: &'p str, mut path: &'v str) -> Option<Vec<(&'p str, &'v str)>> {
    let mut captured = Vec::new();
    while let Some(at) = pattern.find(['{', '}']) {
        path = path.strip_prefix(&pattern[..at])?;
        let (brace, after) = pattern[at..].split_at(1);
        if let Some(after) = after.strip_prefix(brace) {
            (pattern, path) = (after, path.strip_prefix(brace)?);
            continue;
        }
        let (name, after) = after.split_once('}').filter(|_| brace == "{")?;
        let (name, end) = match name.strip_prefix('*') {
            Some(name) => (name, path.len()),
            None => (name, path.find('/').unwrap_or(path.len())),
        };
        let (value, rest) = path.split_at(end);
        let ends = after.is_empty() || after.starts_with('/');
        if !ends || name.is_empty() || name.contains(['{', '*', '/']) || value.is_empty() {
            return None;
        }
        captured.push((name, value));
        (pattern, path) = (after, rest);
    }
    (pattern == path).then_some(captured)
}

/// Returns whether a pattern matches any path.
pub(crate) fn is_valid(pattern: &str) -> bool {
    // With its braces unescaped, a valid pattern matches itself.
    pattern.starts_with('/') && captures(pattern, &pattern.replace("{{", "{").replace("}}", "}")).is_some()
}

#[cfg(test)]
mod tests;
