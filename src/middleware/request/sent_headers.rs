//! Request headers that a layer has rewritten for its own settings. An inner layer restores them, because its settings decide.

use http::{HeaderName, HeaderValue, request::Parts};

/// The rewritten headers, in the extensions of their request.
#[derive(Clone, Default)]
pub(crate) struct SentHeaders(Vec<Rewritten>);

#[derive(Clone)]
struct Rewritten {
    name: HeaderName,
    sent: Vec<HeaderValue>,
    rewritten: Vec<HeaderValue>,
}

impl SentHeaders {
    /// Notes the lines that a header had before the layer rewrote it.
    pub(crate) fn note(head: &mut Parts, name: HeaderName, sent: Vec<HeaderValue>) {
        let rewritten = head.headers.get_all(&name).iter().cloned().collect();
        head.extensions.get_or_insert_default::<Self>().0.push(Rewritten { name, sent, rewritten });
    }

    /// Restores the headers, unless middleware has changed them since.
    pub(crate) fn restore(head: &mut Parts) {
        let Some(Self(headers)) = head.extensions.remove() else { return };
        for Rewritten { name, sent, rewritten } in headers {
            if head.headers.get_all(&name).iter().eq(&rewritten) {
                head.headers.remove(&name);
                head.headers.extend(sent.into_iter().map(|line| (name.clone(), line)));
            }
        }
    }
}
