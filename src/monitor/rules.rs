//! Writes the rules of invalidation that shadow mode suggests, as code to paste.

/// Returns the call of `Invalidation::route` by which a `write`, such as `PUT /items/{id}`, outdates all responses of the routes `reads`.
pub(crate) fn suggested_rule<'a>(write: &str, reads: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = Vec::new();
    let write = pattern(write, &mut names);

    // A parameter with a name of the write would match its value only, and nothing shows that the other pages stay the same.
    let patterns = |read: &str| match read.starts_with('/') {
        true => vec![pattern(read, &mut names.clone())],
        false => vec!["/".to_owned(), pattern("/*", &mut names.clone())],
    };
    let reads: Vec<_> = reads.into_iter().flat_map(patterns).collect();
    format!(".route({write:?}, {reads:?})")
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

    /// Fails if a rule ties a page to the write's own parameter, or if a guessed route is no valid pattern.
    #[test]
    fn rule_matches_every_page_of_its_routes() {
        for (write, read, rule) in [
            ("POST /a", "/a/{id}", r#".route("POST /a", ["/a/{id}"])"#),
            ("PUT /b/{id}", "/a/{id}", r#".route("PUT /b/{id}", ["/a/{any_id}"])"#),
            (
                "PUT /{id}/{id}/c/*",
                "/{id}/b/c/*",
                r#".route("PUT /{id}/{any_id}/c/{*rest}", ["/{any_id2}/b/c/{*any_rest}"])"#,
            ),
            ("/*", "other", r#".route("/{*rest}", ["/", "/{*any_rest}"])"#),
        ] {
            assert_eq!(suggested_rule(write, [read]), rule);
        }
    }
}
