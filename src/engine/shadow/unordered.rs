//! A hash of JSON that ignores the order of members, because a `HashMap` writes them in a different order each time.
//!
//! Shadow mode computes it for every response, so it scans the text instead of building the canonical form that `BodyKey` uses.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Longer documents are compared byte for byte.
const MAX_LENGTH: usize = 64 * 1024;

/// An object or array whose closing bracket has not been read yet.
#[derive(Default)]
struct Open {
    is_object: bool,
    /// The sum of the hashes of an object's earlier members.
    members: u64,
    /// The hash of the current member, or of all elements of an array so far.
    current: u64,
}

/// Returns whether a text that begins with `start` and has at least this `length` can have an [`unordered_hash`].
pub(crate) fn may_be_unordered(start: &[u8], length: usize) -> bool {
    cfg!(feature = "json")
        && length <= MAX_LENGTH
        && matches!(start.trim_ascii_start().first(), None | Some(b'{' | b'['))
}

/// Returns `None` unless the text is a JSON object or array of up to 64 KiB.
pub(crate) fn unordered_hash(text: &[u8]) -> Option<u64> {
    if !may_be_unordered(text, text.len()) {
        return None;
    }
    #[cfg(feature = "json")]
    serde_json::from_slice::<serde::de::IgnoredAny>(text).ok()?;

    let mut outer = Vec::new();
    let mut open = Open::default();
    let mut hashed = 0;
    let mut is_in_string = false;
    let mut bytes = text.iter().copied().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' | b',' | b']' | b'}' if !is_in_string => {
                open.current = xxh3_64_with_seed(text[hashed..at].trim_ascii(), open.current);
                hashed = at + 1;
                open = open.after(byte, &mut outer)?;
            }
            _ => {}
        }
    }
    Some(open.current)
}

impl Open {
    /// Returns the object or array in which the text continues after a bracket or a comma.
    fn after(self, delimiter: u8, outer: &mut Vec<Self>) -> Option<Self> {
        let sum = self.members.wrapping_add(self.current);
        Some(match delimiter {
            b',' if self.is_object => Self { members: sum, current: 0, ..self },
            b',' => self,
            b'{' | b'[' => {
                outer.push(self);
                Self { is_object: delimiter == b'{', ..Self::default() }
            }
            _ => {
                let parent = outer.pop()?;
                let closed = xxh3_64_with_seed(&[delimiter], sum);
                Self { current: xxh3_64_with_seed(&closed.to_be_bytes(), parent.current), ..parent }
            }
        })
    }
}
