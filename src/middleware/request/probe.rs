//! Health checks and scrapes, which ask about one replica and not about the service.

use std::net::IpAddr;

use http::{
    header::{HOST, USER_AGENT},
    request::Parts,
    uri::Authority,
};

use super::target::original;

/// The beginnings of `User-Agent`.
const AGENTS: [&str; 27] = [
    "Alloy/",
    "Amazon-Route53-Health-Check-Service",
    "Azure Traffic Manager Endpoint Monitor",
    "Blackbox Exporter/",
    "Blackbox-Exporter/",
    "Consul Health Check",
    "Datadog Agent/",
    "ELB-HealthChecker/",
    "Edge Health Probe",
    "Envoy/HC",
    "GoogleHC/",
    "GrafanaAgent/",
    "HealthCheck/",
    "Knative-",
    "Load Balancer Agent",
    "Mozilla/5.0 (compatible; Cloudflare-Healthchecks/",
    "Mozilla/5.0 (compatible; Cloudflare-Traffic-Manager/",
    "Prometheus/",
    "RailwayHealthCheck/",
    "ReadyForRequest/",
    "Render/",
    "SLBHealthCheck",
    "Telegraf/",
    "diego-healthcheck",
    "kube-probe/",
    "vm_promscrape",
    "vmagent",
];

/// Returns whether a request comes from a known health checker or scraper, or asks for a conventional path.
pub(crate) fn is_probe(head: &Parts) -> bool {
    let agent = head.headers.get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes());
    let path = original(head).path();
    AGENTS.iter().any(|start| agent.starts_with(start.as_bytes()))
        // Some checkers send the public host name. Under that name, the other conventional paths are often pages.
        || matches!(path, "/health" | "/healthz" | "/livez" | "/readyz")
        || is_conventional(path) && names_one_machine(head)
}

fn is_conventional(path: &str) -> bool {
    let path = path.as_bytes();
    let mut segments = path.strip_suffix(b"/").unwrap_or(path).rsplitn(2, |byte| *byte == b'/');
    let (Some(last), Some(parent)) = (segments.next(), segments.next()) else { return false };
    match last.strip_prefix(b"_").unwrap_or(last) {
        b"health" | b"health-check" | b"health_check" | b"healthcheck" | b"healthy" | b"healthz" | b"liveness"
        | b"livez" | b"readiness" | b"readyz" | b"startupz" => true,
        // Below another parent, these are often pages: `/orders/7/status`.
        b"alive" | b"live" | b"metrics" | b"ping" | b"prometheus" | b"ready" | b"started" | b"startup" | b"status"
        | b"up" => {
            matches!(parent, b"" | b"/-" | b"/_" | b"/actuator" | b"/api" | b"/internal")
                || parent.ends_with(b"/health")
                || parent.ends_with(b"/healthz")
        }
        _ => matches!(parent, b"/health" | b"/healthz" | b"/livez" | b"/readyz"),
    }
}

/// Returns whether the host is an IP address or `localhost`. Some load balancers send none with their checks.
fn names_one_machine(head: &Parts) -> bool {
    let from_header = || Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok();
    original(head).authority().cloned().or_else(from_header).is_none_or(|authority| {
        let host = authority.host();
        host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}
