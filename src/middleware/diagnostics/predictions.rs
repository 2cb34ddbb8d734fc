//! Passes the executions of shadow mode to the audit of savings and to the suggested rules.

use std::{sync::Arc, time::Duration};

use http::{StatusCode, request::Parts};

use super::{
    advice::{Advisor, Execution, Span, id_of},
    events::ShadowResult,
    savings::Probe,
};
use crate::{
    group::Forecast,
    middleware::{
        body::tap::Tapped,
        config::Config,
        outcome::{BypassReason, Outcome},
        request::{
            classify::lines_with_reason,
            route_name::route_name,
            sender::{Seen, Sender},
            target::original,
        },
    },
};

/// Notes what each suggested rule must account for, from a request that would be coalesced.
pub(super) fn note_request(advisor: &Advisor, config: &Config, head: &Parts, is_sampled: bool) {
    if !is_sampled {
        advisor.add_cached_route(&route_name(head, config.semantics).0);
    } else if lines_with_reason(&head.headers, &config.identity).any(|(.., reason)| reason == BypassReason::Identity) {
        // A request with a credential has a key only if the credential is a part of that key.
        config.family.note_partition();
    }
}

/// Completes a sample with the answer that its request would have had.
pub(super) fn complete_probe(probe: &Probe, config: &Config, prediction: &ShadowResult<'_>) {
    let ShadowResult { response, body, key, forecast, lifetime, .. } = prediction;
    if matches!(body, Tapped::Unfinished) {
        return;
    }

    let outcome = match *forecast {
        Forecast::Shared => Outcome::Hit { age: Duration::ZERO },
        Forecast::Executed => Outcome::Led,
        Forecast::Alone(reason) if reason == BypassReason::Directive.text() => {
            Outcome::Bypassed(BypassReason::Directive)
        }
        Forecast::Alone(_) => Outcome::Bypassed(BypassReason::Shadow),
    };
    probe.answered(config, outcome, response);
    lifetime.inspect(|lifetime| probe.stored(key, *lifetime));
    if let Some(compare) = probe.compare(config, response) {
        compare(body);
    }
}

/// Lets the advisor compare an execution with the previous one of its page.
pub(super) fn add_evidence(advisor: &Arc<Advisor>, config: &Config, prediction: ShadowResult<'_>) {
    let ShadowResult { request, response, key, lifetime, digest, times: [start, end], .. } = prediction;
    if response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS {
        return;
    }

    let (route, _) = route_name(request, config.semantics);
    if lifetime.is_some() {
        advisor.add_cached_route(&route);
    }
    if let Some(digest) = digest {
        let execution = Execution {
            route: &route,
            query: request.uri.query().unwrap_or_default(),
            key,
            result: Seen { sender: Sender::of(&request.headers, &config.identity), digest },
            span: Span { start, end, id: id_of(&route, original(request).path()) },
            is_cacheable: lifetime.is_some(),
        };
        advisor.add_execution(&config.family, &execution);
    }
}
