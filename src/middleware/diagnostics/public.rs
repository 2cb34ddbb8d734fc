//! Names the routes that a public layer covers, although their pages need something that it removes.

use super::{
    events::NotPublic,
    inspection::{InspectedLayer, MAX_NAME, PUBLIC_GUIDE},
};
use crate::monitor::log_due;

const NOT_PUBLIC: &str = "give the route a clone of the layer with `public(false)`";

pub(super) fn name(layer: InspectedLayer<'_>, route: &str, sign: NotPublic<'_>) {
    match sign {
        NotPublic::Discarded(status) => log_due!(
            WARN ONCE, layer.warnings, "discarded", route;
            "the route {route:?} is not public: the layer {layer:?} has removed the credentials of a read, discarded its response \
             (status {}) as a refusal, a redirect or a guest's own, and sent the original request too: {NOT_PUBLIC}; see the \
             guide {PUBLIC_GUIDE}",
            status.as_u16()
        ),
        NotPublic::SetsCookie => log_due!(
            WARN ONCE, layer.warnings, "discarded", route;
            "the route {route:?} is not public while it sets a cookie for guests, so the layer {layer:?} has discarded a response and sent \
             the original request too: move the middleware that sets the cookie outside the layer, or {NOT_PUBLIC}; see the guide \
             {PUBLIC_GUIDE}"
        ),
        NotPublic::Varies(header) => log_due!(
            WARN ONCE, layer.warnings, "varies", route;
            "the responses of the route {route:?} vary on the header {header:?}, which the public layer {layer:?} removes, so they \
             ignore it and are sent as `private`: add it with `key.header({header:?})`, or {NOT_PUBLIC}; see the guide {PUBLIC_GUIDE}",
            header = format!("{:.MAX_NAME$}", header.as_str())
        ),
        NotPublic::FailsWithoutAddress => log_due!(
            WARN ONCE, layer.warnings, "without address", route;
            "the route {route:?} has answered 500 after the public layer {layer:?} removed the client's address: if middleware \
             reads `ConnectInfo` or a forwarded address, move it outside the layer; if the handler does, {NOT_PUBLIC}; see the \
             guide {PUBLIC_GUIDE}"
        ),
        NotPublic::SingleUseBody => log_due!(
            WARN ONCE, layer.warnings, "single use";
            "reads with a cookie or a credential do not share a miss in the public layer {layer:?}, as on the route {route:?}, because \
             it could not send their type of request body again after a login has refused them: put the middleware that wraps the body \
             inside the layer, or add the layer in a `Router::layer` call of its own; see the guide {PUBLIC_GUIDE}"
        ),
    }
}
