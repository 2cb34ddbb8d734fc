//! The request headers that selected a response (`Vary`).

use std::sync::Arc;

use http::{
    HeaderMap, HeaderName,
    header::{ACCEPT_LANGUAGE, CONTENT_LANGUAGE, InvalidHeaderName},
};

use crate::{
    key::Digest,
    semantics::{
        normalize::preferred_languages,
        validators::single_value,
        vary::{Vary, selecting_values},
    },
};

/// The headers that selected a response, and a digest of their values in its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) names: Arc<[HeaderName]>,
    /// The values may be private.
    pub(crate) values: Digest,
    /// The same digest, with the language of the response in place of `Accept-Language`.
    pub(crate) language: Option<Digest>,
}

/// The fields of a [`Selection`] in a record.
pub(crate) type EncodedSelection<'a> = (Vec<&'a str>, [u8; 16], Option<[u8; 16]>);

impl Selection {
    /// Returns what `names` select for a request with these headers.
    pub(crate) fn of(names: Arc<[HeaderName]>, request: &HeaderMap) -> Self {
        let values = Digest::of(&selecting_values(&names, request));
        Self { names, values, language: None }
    }

    /// Returns the headers that select a response, and those that selected the response it renews.
    pub(crate) fn of_response(response: &HeaderMap, renewed: Option<&Self>, request: &HeaderMap) -> Option<Self> {
        let Vary::On(mut names) = Vary::of(response) else {
            unreachable!("a response that varies on everything is not shared")
        };
        names.extend(renewed.into_iter().flat_map(|selection| selection.names.iter().cloned()));
        names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        names.dedup();
        (!names.is_empty()).then(|| Self::of(names.into(), request))
    }

    /// Lets the response serve all clients that prefer its language.
    ///
    /// Its own client must prefer the language too. Otherwise the response may be a notice that another language is missing.
    pub(crate) fn with_language(mut self, response: &HeaderMap, request: &HeaderMap) -> Self {
        if self.names.contains(&ACCEPT_LANGUAGE)
            && let Some(language) = single_value(response, &CONTENT_LANGUAGE).map(<[u8]>::to_ascii_lowercase)
            && preferred_languages(request).contains(&language)
        {
            self.language = Some(self.digest_with(&language, request));
        }
        self
    }

    /// Returns the digest for the language that a client prefers, if responses are selected by their language.
    pub(crate) fn preference(&self, request: &HeaderMap) -> Option<Digest> {
        self.language?;
        let [language] = &preferred_languages(request)[..] else { return None };
        Some(self.digest_with(language, request))
    }

    fn digest_with(&self, language: &[u8], request: &HeaderMap) -> Digest {
        let others: Vec<_> = self.names.iter().filter(|name| **name != ACCEPT_LANGUAGE).cloned().collect();
        Digest::of(&[&selecting_values(&others, request), language].concat())
    }

    pub(crate) fn encode(&self) -> EncodedSelection<'_> {
        (self.names.iter().map(HeaderName::as_str).collect(), self.values.0, self.language.map(|digest| digest.0))
    }

    pub(crate) fn decode((names, values, language): EncodedSelection<'_>) -> Result<Self, InvalidHeaderName> {
        let names = names.into_iter().map(HeaderName::try_from).collect::<Result<_, _>>()?;
        Ok(Self { names, values: Digest(values), language: language.map(Digest) })
    }

    /// Returns whether a request with these headers selects the same response.
    pub(crate) fn matches(&self, request: &HeaderMap) -> bool {
        Digest::of(&selecting_values(&self.names, request)) == self.values
            || self.language.is_some() && self.preference(request) == self.language
    }
}
