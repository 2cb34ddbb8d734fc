//! The methods as which an application may treat a write.

use http::{HeaderName, Method, request::Parts};
use memchr::memmem;

use super::{classify::is_unsafe, header_kind::HeaderKind, query::decoded};

/// The most methods that count for one request, because the rules are searched for each.
const MAX_METHODS: usize = 8;

/// Returns the method of a request, and each writing method that a header such as `X-HTTP-Method-Override` or the query parameter
/// `_method` names. All of them count, because the layer cannot know which overrides the application obeys.
pub(crate) fn possible_methods(head: &Parts) -> Vec<Method> {
    let overrides = |name: &HeaderName| {
        name.as_str().starts_with('x')
            && name.as_str().contains("method")
            && HeaderKind::of(name) == HeaderKind::Override
    };
    let lines = head.headers.iter().filter(|(name, _)| overrides(name)).map(|(_, line)| line.as_bytes().to_vec());
    let pairs = head.uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    let parameters = pairs.filter(|(name, _)| decoded(name.as_bytes()).eq_ignore_ascii_case(b"_method"));

    let mut methods = vec![head.method.clone()];
    for list in lines.chain(parameters.map(|(_, value)| decoded(value.as_bytes()).into_owned())) {
        for name in list.to_ascii_uppercase().split(|byte| *byte == b',') {
            let method = Method::from_bytes(name.trim_ascii()).ok().filter(|_| methods.len() < MAX_METHODS);
            methods.extend(method.filter(|method| is_unsafe(method) && !methods.contains(method)));
        }
    }
    methods
}

/// Returns whether a form or a JSON object has a field `_method` that names a writing method other than `POST`.
pub(crate) fn has_method_field(content: &[u8]) -> bool {
    const NAME: &[u8] = b"_method";

    let starts = memmem::find_iter(content, NAME).map(|start| content.split_at(start));
    let fields = starts.filter(|(before, _)| matches!(before.last(), None | Some(b'&' | b'"')));
    fields.map(|(_, field)| &field[NAME.len()..]).any(|rest| {
        let gap =
            rest.iter().take_while(|byte| matches!(byte, b'"' | b'=' | b':') || byte.is_ascii_whitespace()).count();
        let letters = rest[gap..].iter().take_while(|byte| byte.is_ascii_alphabetic());
        let name: Vec<_> = letters.map(u8::to_ascii_uppercase).collect();
        gap > 0 && Method::from_bytes(&name).is_ok_and(|method| method != Method::POST && is_unsafe(&method))
    })
}
