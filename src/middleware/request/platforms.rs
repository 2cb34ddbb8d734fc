//! What load balancers, CDNs, meshes and tracers add to a request. `tests/helpers/support/platforms.txt` has a sample of each.
//!
//! A header that is missing here counts with its whole value, which is safe but can split a page. A visitor's location, device and bot
//! score are missing on purpose, and so is a context that holds an authorizer's claims, because handlers read them. Ids whose names
//! say what they are, such as `X-Railway-Request-Id`, need no entry: `describes_request` finds them.

use http::{HeaderName, HeaderValue};

/// What a platform says with a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The id of a request or a trace. It is not in the key, and a public read keeps it for the log.
    Id,
    /// A port, a time, a hop or a proxy's signature. It is not in the key.
    Transit,
    /// The client's address, whose class is in the key.
    Address,
    /// The host, scheme or prefix that the client has asked for. It is in the key, and a public read keeps it.
    Target,
    /// The calling service or the deployment. It is in the key like a credential, but identifies no user, so its request does not bypass.
    Workload,
}

/// Returns `None` for a header that no platform adds.
pub(super) fn role(name: &str) -> Option<Role> {
    use Role::{Address, Id, Target, Transit, Workload};

    Some(match name {
        // Many proxies.
        "x-request-id" | "x-unique-id" => Id,
        "cdn-loop" | "x-queue-start" | "x-request-start" | "x-forwarded-proto-version" => Transit,
        "client-port" | "true-client-port" | "x-client-port" | "x-forwarded-client-port" | "x-real-port" => Transit,
        "client-ip" | "true-client-ip" | "x-client-ip" | "x-cluster-client-ip" | "x-real-ip" => Address,
        "x-forwarded-client-ip" | "x-forwarded-for" | "x-original-for" | "x-original-forwarded-for" => Address,
        "forwarded-host" | "forwarded-proto" | "front-end-https" | "wl-proxy-ssl" | "x-host" => Target,
        "x-http-host-override" | "x-ingress-path" | "x-replaced-path" | "x-scheme" | "x-script-name" => Target,
        "x-url-scheme" => Target,
        // Akamai.
        "akamai-grn" => Id,
        "akamai-origin-hop" | "x-akamai-g2o-auth-data" | "x-akamai-g2o-auth-sign" => Transit,
        // Alibaba Cloud and Tencent Cloud.
        "eo-log-uuid" | "x-nws-log-uuid" => Id,
        "ali-cdn-real-port" | "qvia" | "x-daa-tunnel" => Transit,
        "ali-cdn-real-ip" | "eo-client-ip" | "eo-connecting-ip" => Address,
        "x-client-scheme" => Target,
        // AWS.
        "amz-sdk-invocation-id" => Id,
        "amz-sdk-request" | "cloudfront-viewer-http-version" | "cloudfront-viewer-tls" => Transit,
        "x-amzn-cipher-suite" | "x-amzn-tls-cipher-suite" | "x-amzn-tls-version" => Transit,
        "cloudfront-viewer-address" => Address,
        "cloudfront-forwarded-proto" => Target,
        "x-amzn-lattice-identity" | "x-amzn-lattice-identity-tags" => Workload,
        "x-amzn-vpce-config" | "x-amzn-vpce-id" | "x-amzn-vpce-policy-url" => Workload,
        // Azure.
        "x-arr-log-id" | "x-ms-request-root-id" => Id,
        "x-azure-requestchain" | "x-azure-requestchainv2" | "x-forwarded-tlsversion" => Transit,
        "x-azure-clientip" | "x-azure-socketip" | "x-ms-client-ip" => Address,
        "disguised-host" | "x-appservice-proto" | "x-ms-original-url" => Target,
        // Bunny.
        "cdn-connectionid" | "cdn-loopcount" | "cdn-proxyver" | "cdn-serverid" | "cdn-serverzone" => Transit,
        "cdn-host" => Target,
        // Clever Cloud and Upsun.
        "sozu-id" => Id,
        "x-client-ssl" => Target,
        // Cloud Foundry.
        "x-cf-instanceid" | "x-cf-instanceindex" | "x-cf-proxy-metadata" | "x-cf-proxy-signature" => Transit,
        // Cloudflare.
        "cf-ew-via" | "cf-warp-tag-id" => Transit,
        "cf-connecting-ip" | "cf-connecting-ipv6" | "cf-pseudo-ipv4" => Address,
        "cf-visitor" => Target,
        // Dapr.
        "dapr-api-token" | "dapr-app-id" | "dapr-callee-app-id" => Workload,
        "dapr-caller-app-id" | "dapr-caller-namespace" => Workload,
        // DigitalOcean.
        "do-connecting-ip" => Address,
        // Envoy, with Istio and Consul.
        "x-envoy-attempt-count" | "x-envoy-decorator-operation" | "x-envoy-downstream-service-node" => Transit,
        "x-envoy-expected-rq-timeout-ms" | "x-envoy-force-trace" | "x-envoy-is-timeout-retry" => Transit,
        "x-envoy-max-retries" | "x-envoy-retry-grpc-on" | "x-envoy-retry-on" => Transit,
        "x-envoy-peer-metadata" | "x-envoy-peer-metadata-id" => Transit,
        "x-envoy-upstream-rq-per-try-timeout-ms" | "x-envoy-upstream-rq-timeout-ms" => Transit,
        "x-envoy-external-address" => Address,
        CLIENT_CERTIFICATE => Workload,
        // Fastly and Varnish.
        "x-varnish" => Id,
        "fastly-client" | "fastly-ff" | "fastly-orig-accept-encoding" | "x-sigsci-decision-ms" | "x-timer" => Transit,
        "fastly-client-ip" | "fastly-temp-xff" => Address,
        "fastly-ssl" => Target,
        // Fly.io.
        "fly-dispatch-start" | "fly-region" => Transit,
        "fly-client-ip" => Address,
        "fly-forwarded-port" | "fly-forwarded-proto" | "fly-forwarded-ssl" => Target,
        // Google Cloud.
        "function-execution-id" | "x-appengine-request-log-id" | "x-google-dappertraceinfo" => Id,
        "x-appengine-api-ticket" | "x-appengine-datacenter" | "x-appengine-timeout-ms" => Transit,
        "x-appengine-remote-addr" | "x-appengine-user-ip" => Address,
        "x-appengine-https" => Target,
        "x-appengine-auth-domain" | "x-appengine-inbound-appid" => Workload,
        // Heroku.
        "connect-time" | "total-route-time" => Transit,
        // Imperva, NetScaler and Sucuri.
        "incap-tls-version" => Transit,
        "incap-client-ip" | "ns-client-ip" | "x-sucuri-clientip" => Address,
        _ if name.starts_with("incap-proxy-") => Transit,
        // Knative.
        "k-proxy-request" => Transit,
        "k-original-host" => Target,
        // Koyeb.
        "x-koyeb-backend" | "x-koyeb-glb" => Transit,
        "x-koyeb-original-host" => Target,
        // Linkerd.
        "l5d-ctx-trace" => Id,
        "l5d-remote-ip" => Address,
        "l5d-client-id" => Workload,
        // Netlify.
        "x-nf-netlify-proxy" | "x-nf-sign" => Transit,
        "x-nf-client-connection-ip" => Address,
        "x-nf-account-id" | "x-nf-account-tier" => Workload,
        // Railway.
        "x-hikari-trace" | "x-railway-edge" => Transit,
        // Render.
        "rndr-id" => Id,
        "render-proxy-ttl" => Transit,
        // Vercel.
        "x-vercel-internal-ingress-bucket" | "x-vercel-internal-ingress-port" | "x-vercel-oidc-token" => Transit,
        "x-vercel-proxy-signature" | "x-vercel-proxy-signature-ts" | "x-vercel-sc-headers" => Transit,
        "x-vercel-forwarded-for" | "x-vercel-proxied-for" => Address,
        // Tracers: W3C, AppDynamics, Dynatrace, Honeycomb, Jaeger, OpenTracing, New Relic and SkyWalking.
        "traceparent" | "adrum" | "singularityheader" | "x-dtc" | "x-dtpc" | "x-dynatrace" | "x-honeycomb-trace" => Id,
        "jaeger-debug-id" | "ot-tracer-sampled" | "newrelic" | "x-newrelic-id" | "x-newrelic-transaction" => Id,
        "sw8" | "sw8-x" => Id,
        "x-dtreferer" | "x-dynatrace-application" | "x-dynatrace-origin-url" | "x-dynatrace-requeststate" => Transit,
        _ => return None,
    })
}

/// Envoy's header for the certificate of its peer, which is a workload in a mesh, and may be a user at a gateway.
const CLIENT_CERTIFICATE: &str = "x-forwarded-client-cert";

/// Returns whether a line names a [workload](Role::Workload), and no user.
pub(super) fn is_workload(name: &HeaderName, line: &HeaderValue) -> bool {
    if name != CLIENT_CERTIFICATE {
        return role(name.as_str()) == Some(Role::Workload);
    }
    // Each hop begins with `By=`. A split at commas would cut the subjects of certificates apart.
    let mut hops = line.to_str().unwrap_or_default().split("By=").filter(|hop| !hop.is_empty()).peekable();
    hops.peek().is_some() && hops.all(|hop| hop.contains("URI=spiffe://"))
}

/// Returns whether a line of a header that otherwise counts whole says nothing about the client.
pub(super) fn is_anonymous_context(name: &HeaderName, line: &HeaderValue) -> bool {
    // AWS Lambda's web adapter adds ids and a deadline. Only a direct invocation has an object under one of these names.
    let has_no_caller = |json: &str| {
        let mut values = ["\"identity\"", "\"client_context\""].into_iter().flat_map(|name| json.split(name).skip(1));
        values.all(|value| value.trim_start_matches([':', ' ']).starts_with("null"))
    };
    name == "x-amzn-lambda-context" && line.to_str().is_ok_and(has_no_caller)
}

/// Returns whether a tracer has added this member of `Baggage` for itself. Datadog's `user.id` and `account.id` come from the application.
pub(super) fn is_tracer_baggage(member: &[u8]) -> bool {
    member.starts_with(b"sentry-") || member.starts_with(b"session.id=")
}

/// Returns whether a parameter of `Forwarded` belongs to the hop: Vercel's signature and its expiry, or OpenShift's HTTP version.
pub(super) fn is_transit_parameter(pair: &[u8]) -> bool {
    [&b"sig="[..], b"exp=", b"proto-version="].iter().any(|name| pair.starts_with(name))
}

/// Returns whether a CDN or a load balancer sets this cookie to choose a server or to tell browsers from bots.
///
/// Only exact names count, because the login cookies of the same platforms have similar ones: `AWSELB` and `AWSELBAuthSessionCookie-0`.
/// Cookies that select a release or a split test are missing on purpose.
pub(super) fn is_edge_cookie(name: &[u8]) -> bool {
    matches!(
        name,
        // Akamai.
        b"AKA_A2" | b"_abck" | b"ak_bmsc" | b"bm_lso" | b"bm_mi" | b"bm_s" | b"bm_sc" | b"bm_so" | b"bm_ss" | b"bm_sv" | b"bm_sz"
        // Alibaba Cloud and Tencent Cloud.
        | b"acw_tc" | b"cdn_sec_tc" | b"tgw_l7_route"
        // AWS.
        | b"AWSALB" | b"AWSALBAPP-0" | b"AWSALBAPP-1" | b"AWSALBAPP-2" | b"AWSALBAPP-3" | b"AWSALBCORS" | b"AWSALBTG"
        | b"AWSALBTGCORS" | b"AWSELB" | b"AWSELBCORS" | b"aws-waf-token"
        // Azure.
        | b"ARRAffinity" | b"ARRAffinitySameSite" | b"ASLBSA" | b"ASLBSACORS" | b"ApplicationGatewayAffinity"
        | b"ApplicationGatewayAffinityCORS" | b"acaAffinity" | b"afd_azwaf_jsclearance" | b"appgw_azwaf_jsclearance"
        // Cloudflare.
        | b"__cf_bm" | b"__cflb" | b"__cfruid" | b"__cfseq" | b"__cfwaitingroom" | b"_cfuvid" | b"cf_clearance"
        // Google Cloud.
        | b"GAESA" | b"GCILB" | b"GCLB"
        // Bunny, Clever Cloud, Cloud Foundry, DataDome, DigitalOcean, Heroku, Imperva, ingress-nginx, Scalingo and Vercel.
        | b"bunny_shield" | b"SOZUBALANCEID" | b"__VCAP_ID__" | b"datadome" | b"DO-LB" | b"heroku-session-affinity" | b"reese84"
        | b"INGRESSCOOKIE" | b"sc-sticky-session" | b"_vcrcs"
    )
}
