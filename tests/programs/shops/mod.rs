//! Seeded random shops under `everything()`, to which true rules and tags are added.
//!
//! A rule or a tag is true if it covers every page that its own write changes. It need not know of any other write.

mod generate;
mod oracle;
mod print;
mod run;
mod shop;

use self::shop::Shop;
use crate::{on_paused_clock, oracle::Counts, search};

/// Fails if `everything()` misses a write, or if a true rule or tag leaves a page outdated that would be current without it.
#[test]
fn true_rules_and_tags_keep_every_page_current() {
    let check = |shop: &Shop, counts: &mut Counts| {
        let plain = shop.with_only_everything();
        let histories = on_paused_clock(async {
            [run::history(&plain, false).await, run::history(&plain, true).await, run::history(shop, true).await]
        })?;
        oracle::judge(shop, &histories, counts)
    };
    search(generate::shop, check, print::shop, &oracle::PROMISES);
}
