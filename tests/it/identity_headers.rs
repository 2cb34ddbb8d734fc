//! The headers by which gateways, clouds and applications identify users.

use tower_singleflight::{BypassReason, Outcome};

use crate::http::support::{Calls, URI, app, get_with, layer, outcome, send};

/// Fails if two users share a response, or if an ordinary header disables the layer.
#[tokio::test(start_paused = true)]
async fn request_bypasses_if_a_header_identifies_a_user() {
    let (mut found, mut wrong) = ([0; 2], Vec::new());
    for line in include_str!("identity_headers.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (group, names) = line.split_once(": ").expect("a line has a group and names");
        let is_user = group.starts_with("user ");
        assert!(is_user || group.starts_with("other, because "), "{group:?} has no reason");
        for name in names.split(' ') {
            let app = app(&layer(), &Calls::default(), |_, _| "a page");
            let outcome = outcome(&send(&app, get_with(URI, &name.to_lowercase(), "x")).await);
            found[usize::from(is_user)] += 1;
            if (outcome == Outcome::Bypassed(BypassReason::Identity)) != is_user {
                wrong.push(format!("{name} ({group}): {outcome:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} headers:\n{}", wrong.len(), wrong.join("\n"));
    assert!(found[0] > 70 && found[1] > 200, "{found:?}");
}
