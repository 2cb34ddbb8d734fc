//! Draws shops and their traffic. Each choice shrinks towards its first alternative.

use proptest::{bool::weighted, collection::vec, option, prelude::*, sample::select};

use super::shop::{
    Call, Change, Ending, Form, HOSTS, Inner, Mount, Page, Prefix, Read, Rule, Shop, Staleness, Step, Tagged, Write,
};
use crate::generate::mostly;

const CHANGES: &[Change] = &[
    Change::Price(0),
    Change::Price(1),
    Change::AllPrices,
    Change::Banner,
    Change::Login,
    Change::Rename(1),
    Change::Rename(2),
];

const ENDINGS: &[Ending] = &[
    Ending::Status(201),
    Ending::Status(303),
    Ending::Status(408),
    Ending::Status(504),
    Ending::Status(202),
    Ending::Queued(200),
    // The layer may hold back the head for up to 100 ms, so streams end both before and after that.
    Ending::Streamed { commit_ms: 60, has_length: false },
    Ending::Streamed { commit_ms: 60, has_length: true },
    Ending::Streamed { commit_ms: 300, has_length: false },
    Ending::Streamed { commit_ms: 300, has_length: true },
    Ending::Job(Call::ApplyRules),
    Ending::Job(Call::InvalidatePath),
    Ending::Job(Call::PurgeTag),
];

/// The pages and writes that make up most of a shop's traffic. Faults show only if a page is requested again.
type Focus = (&'static [Page], &'static [Change]);

const FOCUSES: [Focus; 3] = [
    (&[Page::Product(0), Page::Product(1)], &[Change::Price(0), Change::Price(1), Change::AllPrices]),
    (&[Page::Offers, Page::Products], &[Change::Price(1), Change::AllPrices, Change::Banner, Change::Login]),
    (&[Page::Article(0), Page::Article(1), Page::Article(2)], &[Change::Rename(1), Change::Rename(2)]),
];

pub fn shop(seed: usize) -> impl Strategy<Value = Shop> {
    let focus = FOCUSES[seed % FOCUSES.len()];
    let inner = (page(focus), any::<bool>(), any::<bool>()).prop_map(|(page, is_new, wraps_write)| Inner {
        route: page.route(),
        is_clone: !is_new,
        wraps_write,
    });
    (
        vec(step(focus), 0..17),
        // `/products/prices` often lacks the rule that its sibling has.
        [0.7, 0.3, 0.5, 0.6, 0.5].map(|probability| option::weighted(probability, rule())),
        select(&[Tagged::Nothing, Tagged::All, Tagged::Successes][..]),
        select(&[Mount::Root, Mount::LayerInsideNest, Mount::LayerOutsideNest][..]),
        option::weighted(0.4, inner),
        mostly(0.55, Staleness::None, &[Staleness::Window, Staleness::Expire, Staleness::Expire]),
        select(&[301, 308][..]),
        any::<bool>(),
    )
        .prop_map(|(steps, rules, tagged, mount, inner, staleness, redirect_status, caches_404)| {
            let shop = Shop { mount, inner, staleness, redirect_status, caches_404, tagged, rules, steps: Vec::new() };
            let finish = |step: Step| Step { write: step.write.map(|write| make_true(&shop, write)), ..step };
            Shop { steps: steps.into_iter().map(finish).collect(), ..shop }
        })
}

/// Replaces the parts of a write for which the rules and tags of the shop would not be true.
fn make_true(shop: &Shop, mut write: Write) -> Write {
    // A rule that takes the old slug, and tags that redirects lack, reach the new slug only through `Location`. Jobs and failures have none.
    let is_rename = matches!(write.change, Change::Rename(_));
    let rule = shop.rules[write.change.route()];
    let rule_needs_location = is_rename && rule.is_some_and(|rule| rule.form.is_bound());
    let tags_need_location = is_rename && shop.tagged == Tagged::Successes;

    // A process that serves no requests does not know the prefix of `nest`, so the guide requires full paths in its rules.
    let lacks_prefix = shop.mount != Mount::Root && rule.is_some_and(|rule| rule.prefix == Prefix::None);
    let is_rule_unknown = write.change == Change::AllPrices && lacks_prefix && write.replica % 3 == 2;

    write.ending = match write.ending {
        Ending::Job(Call::ApplyRules) if is_rule_unknown => Ending::Job(Call::InvalidatePath),
        // `apply_rules` has no matched route, so the guide requires a rule for `/products/prices` beside that of its sibling.
        Ending::Job(Call::ApplyRules) if rule_needs_location || shop.has_only_sibling_rule(write.change) => {
            Ending::Job(Call::InvalidatePath)
        }
        Ending::Job(Call::PurgeTag) if tags_need_location || shop.tagged == Tagged::Nothing => {
            Ending::Job(Call::InvalidatePath)
        }
        ending if ending.is_unknown() && rule_needs_location => Ending::Status(303),
        ending => ending,
    };

    let is_job = matches!(write.ending, Ending::Job(_));
    let are_tags_true = shop.tagged != Tagged::Nothing && !(tags_need_location && write.ending.is_unknown());
    write.returns_tags &= are_tags_true && !is_job;
    write.replica %= if is_job { 3 } else { 2 };
    write
}

fn rule() -> impl Strategy<Value = Rule> {
    let forms = &[Form::Axum, Form::TrailingSlash, Form::OtherName, Form::CatchAll];
    (any::<bool>(), select(&[Prefix::All, Prefix::None, Prefix::Write][..]), select(&forms[..]))
        .prop_map(|(has_method, prefix, form)| Rule { has_method, prefix, form })
}

fn step(focus: Focus) -> impl Strategy<Value = Step> {
    let change = prop_oneof![4 => select(focus.1), 1 => select(CHANGES)];
    let write =
        (0..6_usize, select(&HOSTS[..]), change, mostly(0.25, Ending::Status(200), ENDINGS), weighted(0.6)).prop_map(
            |(replica, host, change, ending, returns_tags)| Write { replica, host, change, ending, returns_tags },
        );
    let visitor = (select(&[0, 5, 30, 150, 250, 310, 400, 750][..]), read(focus));
    (option::weighted(0.8, write), vec(visitor, 0..4), read(focus), mostly(0.7, 0, &[500, 1500, 2500, 6000, 70_000]))
        .prop_map(|(write, visitors, own, pause_ms)| Step { pause_ms, own, write, visitors })
}

fn read(focus: Focus) -> impl Strategy<Value = Read> {
    (0..2_usize, mostly(0.9, HOSTS[0], &HOSTS[1..]), page(focus), mostly(0.8, "", &["?page=2"]))
        .prop_map(|(replica, host, page, query)| Read { replica, host, page, query })
}

fn page(focus: Focus) -> impl Strategy<Value = Page> {
    prop_oneof![4 => select(focus.0), 1 => select(&Page::ALL[..])]
}
