//! Prints the settings of a shop as Rust, with its traffic.

use super::{
    run::{STEP_MS, WRITE_MS},
    shop::{Change, Ending, Mount, Page, Read, STALE, Shop, Staleness, Tagged},
};

pub fn shop(shop: &Shop) -> String {
    let mut lines = vec!["let invalidation = Invalidation::new().everything()".to_owned()];
    lines.extend(shop.patterns().map(|(write, targets)| format!("    .route({write:?}, {targets:?})")));
    lines.extend((shop.staleness == Staleness::Expire).then(|| "    .expiring()".into()));
    *lines.last_mut().unwrap() += ";";

    let new_layer = "SingleflightLayer::new(backend.clone(), \"shop\")";
    let stale =
        (shop.staleness != Staleness::None).then(|| format!(".stale_while_revalidate(secs({}))", STALE.as_secs()));
    let share = if shop.caches_404 { ".share(cache_404)" } else { "" };
    lines.push(format!(
        "let layer = {new_layer}.ttl(secs(60)){}{share}.invalidation(invalidation);",
        stale.unwrap_or_default()
    ));
    lines.push(match shop.mount {
        Mount::Root => "let app = routes.layer(layer);".into(),
        Mount::LayerInsideNest => format!("let app = Router::new().nest({:?}, routes.layer(layer));", shop.prefix()),
        Mount::LayerOutsideNest => format!("let app = Router::new().nest({:?}, routes).layer(layer);", shop.prefix()),
    });
    lines.extend(shop.inner.map(|inner| {
        let methods = if inner.wraps_write { "each method" } else { "GET" };
        let layer = if inner.is_clone { "layer.clone()" } else { new_layer };
        format!("// {methods} of {} also has {layer}.ttl(secs(600))", inner.route)
    }));
    lines.extend((shop.tagged != Tagged::Nothing).then(|| format!("// responses with CacheTags: {:?}", shop.tagged)));

    lines.extend(traffic(shop));
    lines.join("\n")
}

fn traffic(shop: &Shop) -> Vec<String> {
    let states = shop.states();
    let mut lines = Vec::new();
    let mut start = 0;
    let mut number = 0;
    for (index, step) in shop.steps.iter().enumerate() {
        start += step.pause_ms;
        let mut events = vec![(0, read(shop, &step.own))];
        if let Some(write) = step.write {
            let path = shop.path_of_write(write.change, &states[number]);
            let host = if matches!(write.ending, Ending::Job(_)) { "" } else { write.host };
            let mut parts = vec![format!("write #{number}, PUT {host}{path} on replica {}", write.replica)];
            number += 1;

            if let Change::Rename(_) = write.change {
                parts.push(format!("renames to {}", shop.path(Page::Article(states[number].slug))));
            }
            parts.push(format!("{:?}", write.ending));
            parts.extend(write.returns_tags.then(|| format!("PurgeTags({:?})", write.change.tags())));
            events.push((WRITE_MS, parts.join(", ") + ", then the step's first GET again"));
        }
        events.extend(step.visitors.iter().map(|(ms, visitor)| (WRITE_MS + ms, read(shop, visitor))));

        events.sort_by_key(|(ms, _)| *ms);
        lines.extend(events.iter().map(|(ms, event)| format!("// step {index}, at {} ms: {event}", start + ms)));
        start += STEP_MS;
    }
    lines
}

pub fn read(shop: &Shop, read: &Read) -> String {
    format!("GET {}{}{} on replica {}", read.host, shop.path(read.page), read.query, read.replica)
}
