//! A shop as data: its settings, its traffic, and what its pages show after each write.

use std::time::Duration;

pub const HOSTS: [&str; 2] = ["shop.example", "admin.shop.example"];

/// The window of `stale_while_revalidate`. It is a few steps long, so that a page can expire again within it and after it.
pub const STALE: Duration = Duration::from_secs(2);

/// The time that a handler takes for a read, after it has read the database.
pub const WORK: Duration = Duration::from_millis(20);

pub const PAGE_ROUTES: [&str; 5] = ["/products/{id}", "/products", "/offers", "/articles/{slug}", "/articles"];

/// The routes of the writes, each with the routes of the pages that it changes.
pub const WRITE_ROUTES: [(&str, &[&str]); 5] = [
    ("/products/{id}", &["/products/{id}", "/products", "/offers"]),
    ("/products/prices", &["/products/{id}", "/products", "/offers"]),
    ("/banner", &["/offers"]),
    ("/articles/{slug}", &["/articles/{slug}", "/articles"]),
    ("/login", &[]),
];

#[derive(Clone, Debug, PartialEq)]
pub struct Shop {
    pub mount: Mount,
    pub inner: Option<Inner>,
    pub staleness: Staleness,
    pub redirect_status: u16,
    pub caches_404: bool,
    pub tagged: Tagged,
    /// For each of [`WRITE_ROUTES`].
    pub rules: [Option<Rule>; 5],
    pub steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mount {
    Root,
    LayerInsideNest,
    LayerOutsideNest,
}

/// A second layer with a longer TTL.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Inner {
    /// One of [`PAGE_ROUTES`].
    pub route: &'static str,
    /// Otherwise it is a new layer with the same name and backend handle, and without any invalidation settings.
    pub is_clone: bool,
    pub wraps_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Staleness {
    None,
    /// There is a stale window, but successful writes remove pages.
    Window,
    /// Writes and jobs only expire pages.
    Expire,
}

/// The responses that have `CacheTags`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tagged {
    Nothing,
    All,
    /// Redirects and 404s have no tags.
    Successes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rule {
    pub has_method: bool,
    pub prefix: Prefix,
    pub form: Form,
}

/// The patterns of a rule that have the prefix of `nest`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Prefix {
    All,
    None,
    Write,
}

/// How a rule writes the target `/products/{id}`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Form {
    Axum,
    TrailingSlash,
    OtherName,
    CatchAll,
}

/// One write with the reads around it. Steps do not overlap, so the database has the same history with any layer.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub pause_ms: u64,
    /// The writer requests this before the write, and again as soon as the write has completed.
    pub own: Read,
    pub write: Option<Write>,
    /// Each starts this many milliseconds after the write has started.
    pub visitors: Vec<(u64, Read)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Read {
    pub replica: usize,
    pub host: &'static str,
    pub page: Page,
    pub query: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Page {
    Product(usize),
    Products,
    Offers,
    Article(usize),
    Articles,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Write {
    /// A job can also run on replica 2, which serves no requests.
    pub replica: usize,
    pub host: &'static str,
    pub change: Change,
    pub ending: Ending,
    pub returns_tags: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    Price(usize),
    AllPrices,
    Banner,
    /// Moves the only article forward by this many of its three slugs. A successful response names the new one in `Location`.
    Rename(usize),
    Login,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Ending {
    /// The write commits, and then answers with this status.
    Status(u16),
    /// The write answers 202, and commits this many milliseconds later.
    Queued(u64),
    /// The write sends its first line immediately, and commits shortly before its last one.
    Streamed { commit_ms: u64, has_length: bool },
    /// A job commits, and then calls the handle.
    Job(Call),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Call {
    ApplyRules,
    InvalidatePath,
    PurgeTag,
}

#[derive(Clone, Copy, Default)]
pub struct Database {
    prices: [usize; 2],
    banner: usize,
    pub slug: usize,
    /// The slug to which each former one was renamed.
    redirects: [Option<usize>; 3],
}

impl Shop {
    /// Returns the same shop without rules and tags, whose jobs invalidate everything too.
    pub fn with_only_everything(&self) -> Self {
        let mut plain = Self { tagged: Tagged::Nothing, rules: [None; 5], ..self.clone() };
        for write in plain.steps.iter_mut().filter_map(|step| step.write.as_mut()) {
            write.returns_tags = false;
            if let Ending::Job(call) = &mut write.ending {
                *call = Call::ApplyRules;
            }
        }
        plain
    }

    pub fn writes(&self) -> impl Iterator<Item = Write> {
        self.steps.iter().filter_map(|step| step.write)
    }

    /// Returns the database before the first write and after each one.
    pub fn states(&self) -> Vec<Database> {
        self.writes().fold(vec![Database::default()], |mut states, write| {
            states.push(states[states.len() - 1].after(write.change));
            states
        })
    }

    /// Returns whether a write has no rule of its own, but matches that of another route.
    pub fn has_only_sibling_rule(&self, change: Change) -> bool {
        let has_rule = |change: Change| self.rules[change.route()].is_some();
        change == Change::AllPrices && !has_rule(change) && has_rule(Change::Price(0))
    }

    pub fn prefix(&self) -> &'static str {
        if self.mount == Mount::Root { "" } else { "/api" }
    }

    /// Returns the arguments of `Invalidation::route`.
    pub fn patterns(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        self.rules.iter().zip(WRITE_ROUTES).filter_map(|(rule, (write, changed))| {
            let Rule { has_method, prefix, form } = (*rule)?;
            let (of_write, of_targets) = match prefix {
                Prefix::None => ("", ""),
                // Outside `nest`, this rule would apply although its targets cover nothing, so it would not be true.
                Prefix::Write if self.mount != Mount::LayerOutsideNest => (self.prefix(), ""),
                Prefix::Write | Prefix::All => (self.prefix(), self.prefix()),
            };
            let method = if has_method { "PUT " } else { "" };
            let targets = changed.iter().map(|route| format!("{of_targets}{}", form.spell(route)));
            Some((format!("{method}{of_write}{write}"), targets.collect()))
        })
    }

    /// Returns the status and the body of a page. The body of a redirect is its `Location`.
    pub fn render(&self, database: &Database, read: &Read) -> (u16, String) {
        let Database { prices, banner, slug, redirects } = *database;
        let content = match read.page {
            Page::Product(id) => format!("price {}", prices[id]),
            Page::Products => format!("prices {prices:?}"),
            Page::Offers => format!("banner {banner}, price {}", prices[0]),
            Page::Articles => format!("link to s{slug}"),
            Page::Article(asked) if asked == slug => "article".into(),
            Page::Article(asked) => {
                let redirect = |to| (self.redirect_status, self.path(Page::Article(to)));
                return redirects[asked].map_or((404, "not found".into()), redirect);
            }
        };
        (200, format!("{content}{}", read.query))
    }

    pub fn path(&self, page: Page) -> String {
        let prefix = self.prefix();
        match page {
            Page::Product(id) => format!("{prefix}/products/{id}"),
            Page::Article(slug) => format!("{prefix}/articles/s{slug}"),
            _ => format!("{prefix}{}", page.route()),
        }
    }

    pub fn path_of_write(&self, change: Change, before: &Database) -> String {
        match change {
            Change::Price(id) => self.path(Page::Product(id)),
            Change::Rename(_) => self.path(Page::Article(before.slug)),
            _ => format!("{}{}", self.prefix(), WRITE_ROUTES[change.route()].0),
        }
    }
}

impl Form {
    fn spell(self, route: &str) -> String {
        match (self, route.split_once("/{")) {
            (Self::TrailingSlash, _) => format!("{route}/"),
            (Self::OtherName, Some((parent, _))) => format!("{parent}/{{any}}"),
            (Self::CatchAll, Some((parent, _))) => format!("{parent}/{{*rest}}"),
            _ => route.into(),
        }
    }

    /// Returns whether the target takes the value of the write's parameter.
    pub fn is_bound(self) -> bool {
        matches!(self, Self::Axum | Self::TrailingSlash)
    }
}

impl Page {
    pub const ALL: [Self; 8] = [
        Self::Product(0),
        Self::Product(1),
        Self::Products,
        Self::Offers,
        Self::Article(0),
        Self::Article(1),
        Self::Article(2),
        Self::Articles,
    ];

    pub fn route(self) -> &'static str {
        PAGE_ROUTES[match self {
            Self::Product(_) => 0,
            Self::Products => 1,
            Self::Offers => 2,
            Self::Article(_) => 3,
            Self::Articles => 4,
        }]
    }

    pub fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Product(id) => Change::Price(id).tags(),
            Self::Products => Change::AllPrices.tags(),
            Self::Offers => &["product:0", "banner"],
            Self::Article(_) | Self::Articles => &["article"],
        }
    }
}

impl Change {
    /// Returns an index into [`WRITE_ROUTES`].
    pub fn route(self) -> usize {
        match self {
            Self::Price(_) => 0,
            Self::AllPrices => 1,
            Self::Banner => 2,
            Self::Rename(_) => 3,
            Self::Login => 4,
        }
    }

    pub fn tags(self) -> &'static [&'static str] {
        match self {
            Self::Price(0) => &["product:0"],
            Self::Price(_) => &["product:1"],
            Self::AllPrices => &["product:0", "product:1"],
            Self::Banner => &["banner"],
            Self::Rename(_) => &["article"],
            Self::Login => &[],
        }
    }
}

impl Ending {
    pub fn is_unknown(self) -> bool {
        matches!(self, Self::Status(400..))
    }
}

impl Database {
    fn after(mut self, change: Change) -> Self {
        match change {
            Change::Price(id) => self.prices[id] += 1,
            Change::AllPrices => self.prices = self.prices.map(|price| price + 1),
            Change::Banner => self.banner += 1,
            Change::Rename(distance) => {
                let slug = (self.slug + distance) % self.redirects.len();
                self.redirects[self.slug] = Some(slug);
                self.slug = slug;
            }
            Change::Login => {}
        }
        self
    }
}
