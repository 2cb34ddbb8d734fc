//! Hashes a body while its client reads it, for shadow mode.

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::Frame;
use tokio::time::Instant;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::engine::{Reservation, may_be_unordered, unordered_hash};

/// What a [`Tap`] has seen of a body.
pub(crate) enum Tapped {
    Complete {
        hash: u64,
        /// For JSON, the hash that ignores the order of members.
        unordered: Option<u64>,
        length: u64,
        /// Only if it was asked for, and had room.
        content: Option<Bytes>,
        trailers: Option<HeaderMap>,
    },
    /// Its client has left, or it has outlasted the deadline.
    Unfinished,
    /// It ended with an error.
    Broken,
}

/// A copy of the content, for decisions that need it.
pub(crate) struct Content {
    pub(crate) data: BytesMut,
    pub(crate) max_length: u64,
    pub(crate) reservation: Reservation,
    /// The limit for the reservations of all bodies.
    pub(crate) max_buffered: usize,
}

/// Sees the frames of a body, and reports once.
pub(crate) struct Tap {
    hash: Hash,
    /// The body so far, as long as it may be a small JSON document.
    json: Option<Vec<u8>>,
    length: u64,
    /// A server stops polling a body that has reached this length.
    declared_length: Option<u64>,
    content: Option<Content>,
    deadline: Option<Instant>,
    report: Option<Box<dyn FnOnce(Tapped) + Send + Sync>>,
}

/// Most bodies have one frame, and need no state for a stream.
enum Hash {
    Whole(u64),
    Running(Box<Xxh3Default>),
}

impl Tap {
    pub(crate) fn new(
        declared_length: Option<u64>,
        content: Option<Content>,
        deadline: Option<Instant>,
        report: impl FnOnce(Tapped) + Send + Sync + 'static,
    ) -> Self {
        let report = Some(Box::new(report) as _);
        Self {
            hash: Hash::Whole(xxh3_64(&[])),
            json: Some(Vec::new()),
            length: 0,
            declared_length,
            content,
            deadline,
            report,
        }
    }

    /// Takes note of the result of a poll, after which the body may be at its end.
    pub(crate) fn see<E>(&mut self, frame: Option<&Result<Frame<Bytes>, E>>, is_end: bool) {
        if self.report.is_none() {
            return;
        }
        let frame = match frame {
            None => return self.complete(None),
            Some(Err(_)) => return self.finish(Tapped::Broken),
            Some(Ok(frame)) => frame,
        };
        let Some(data) = frame.data_ref() else { return self.complete(frame.trailers_ref().cloned()) };

        // Over HTTP/2, trailers can follow a declared length. Only gRPC depends on them, and its content is kept.
        let has_length = self.content.is_none() && self.declared_length == Some(self.length + data.len() as u64);
        let is_last = is_end || has_length;
        self.add(data, is_last);
        if is_last {
            self.complete(None);
        } else if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            self.finish(Tapped::Unfinished);
        }
    }

    fn add(&mut self, data: &[u8], is_last: bool) {
        match &mut self.hash {
            Hash::Running(hasher) => hasher.update(data),
            Hash::Whole(hash) if is_last => *hash = xxh3_64(data),
            Hash::Whole(_) => {
                let mut hasher = Box::new(Xxh3Default::new());
                hasher.update(data);
                self.hash = Hash::Running(hasher);
            }
        }
        self.length += data.len() as u64;

        self.json.take_if(|json| !may_be_unordered(if json.is_empty() { data } else { json }, json.len() + data.len()));
        if let Some(json) = &mut self.json {
            json.extend_from_slice(data);
        }

        let length = self.length;
        self.content.take_if(|copy| length > copy.max_length || !copy.reservation.grow(data.len(), copy.max_buffered));
        if let Some(copy) = &mut self.content {
            copy.data.extend_from_slice(data);
        }
    }

    /// Reports a body that has ended.
    pub(crate) fn complete(&mut self, trailers: Option<HeaderMap>) {
        let hash = match &self.hash {
            Hash::Whole(hash) => *hash,
            Hash::Running(hasher) => hasher.digest(),
        };
        let content = self.content.take().map(|copy| copy.data.freeze());
        let unordered = self.json.as_deref().and_then(unordered_hash);
        self.finish(Tapped::Complete { hash, unordered, length: self.length, content, trailers });
    }

    fn finish(&mut self, tapped: Tapped) {
        self.content = None;
        self.json = None;
        if let Some(report) = self.report.take() {
            report(tapped);
        }
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        if self.declared_length == Some(self.length) {
            self.complete(None);
        }
        self.finish(Tapped::Unfinished);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn hash_of(chunks: &[&[u8]], knows_end: bool) -> u64 {
        let (sender, tapped) = mpsc::channel();
        let mut tap = Tap::new(None, None, None, move |tapped| sender.send(tapped).unwrap());
        for (index, chunk) in chunks.iter().enumerate() {
            let frame = Ok::<_, ()>(Frame::data(Bytes::copy_from_slice(chunk)));
            tap.see(Some(&frame), knows_end && index + 1 == chunks.len());
        }
        tap.see::<()>(None, true);
        let Tapped::Complete { hash, .. } = tapped.try_recv().unwrap() else { panic!("the body has ended") };
        hash
    }

    /// Fails if equal bodies are a mismatch because the network has cut them differently.
    #[test]
    fn hash_ignores_the_frames() {
        let body: Vec<u8> = (0..5000_u32).map(|byte| byte as u8).collect();
        let whole = hash_of(&[&body], true);
        assert_eq!(hash_of(&[&body], false), whole);
        assert_eq!(hash_of(&[&body[..7], b"", &body[7..]], true), whole);
        assert_ne!(hash_of(&[&body[1..]], true), whole);
        assert_eq!(hash_of(&[], true), hash_of(&[b""], false));
    }
}
