use std::fmt;

/// The id of a trace, as in OpenTelemetry. It is not zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId([u8; 16]);

impl TraceId {
    /// Returns the id with these bytes, or `None` if all of them are zero.
    pub fn from_bytes(bytes: [u8; 16]) -> Option<Self> {
        (bytes != [0; 16]).then_some(Self(bytes))
    }

    /// Returns the id in a header `traceparent`, such as `00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01`.
    #[cfg(any(feature = "tracing", test))]
    pub(crate) fn from_header(value: &[u8]) -> Option<Self> {
        let (version, rest) = value.split_at_checked(3)?;
        let (id, rest) = rest.split_at_checked(32)?;
        if version.get(2) != Some(&b'-') || version == b"ff-" || rest.first() != Some(&b'-') {
            return None;
        }
        let mut bytes = [0; 16];
        for (byte, digits) in bytes.iter_mut().zip(id.as_chunks::<2>().0) {
            // "lower-case hex digits" (W3C Trace Context §3.2.2.3).
            if digits.iter().any(|digit| !matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
                return None;
            }
            *byte = u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        }
        Self::from_bytes(bytes)
    }

    /// Returns the bytes of the id.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_contains_the_id_in_lower_case() {
        let id = "4bf92f3577b34da6a3ce929d0e0e4736";
        let parse = |header: &str| TraceId::from_header(header.as_bytes()).map(|id| id.to_string());
        assert_eq!(parse(&format!("00-{id}-00f067aa0ba902b7-01")).as_deref(), Some(id));
        // "If a higher version is detected, the implementation SHOULD try to parse it" (§3.2.1).
        assert_eq!(parse(&format!("cc-{id}-00f067aa0ba902b7-01-what")).as_deref(), Some(id));
        for wrong in [
            "",
            "00-",
            &format!("00-{id}"),
            &format!("00_{id}-00f067aa0ba902b7-01"),
            &format!("ff-{id}-00f067aa0ba902b7-01"),
            &format!("00-{}-00f067aa0ba902b7-01", id.to_uppercase()),
            &format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            &format!("00-{}é-00f067aa0ba902b7-01", &id[2..]),
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
