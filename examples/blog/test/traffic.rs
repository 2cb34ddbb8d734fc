//! Draws the requests of a seed.

use std::collections::{BTreeMap, BTreeSet};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};
use reqwest::Method;

use crate::fleet::Request;

const USERS: [&str; 3] = ["ada", "bob", "eve"];
const TOPICS: [&str; 2] = ["rust", "sql"];

/// As they stand in a URI. Rules and tags must also work for those that a router has to decode.
const SLUGS: [&str; 6] = ["hello", "caf%C3%A9%20cr%C3%A8me", "a%2Fb", "%22quoted%22,%20too", "tower", "redis"];

/// The kinds of write, with their weights in the mix.
const WRITES: [(Write, u32); 10] = [
    (Write::Create, 2),
    (Write::Edit, 2),
    (Write::Delete, 1),
    (Write::Favorite, 6),
    (Write::Unfavorite, 2),
    (Write::Comment, 4),
    (Write::DeleteComment, 1),
    (Write::Profile, 1),
    (Write::Report, 1),
    (Write::Unauthorized, 1),
];

#[derive(Clone, Copy)]
enum Write {
    Create,
    Edit,
    Delete,
    Favorite,
    Unfavorite,
    Comment,
    DeleteComment,
    Profile,
    Report,
    Unauthorized,
}

/// The requests so far, and what they have stored, so that the next write has something to change.
pub struct Traffic {
    pub requests: Vec<Request>,
    random: StdRng,
    authors: BTreeMap<&'static str, &'static str>,
    favorites: BTreeSet<(&'static str, &'static str)>,
    /// The slug and the author of each comment, by its id.
    comments: BTreeMap<usize, (&'static str, &'static str)>,
    last_comment: usize,
}

impl Traffic {
    /// Makes each kind of write `rounds` times in a random order, and reads every page after each write.
    pub fn every_page(seed: u64, rounds: usize) -> Self {
        let mut traffic = Self::start(seed);
        let mut due: Vec<_> = WRITES.iter().flat_map(|(write, _)| vec![*write; rounds]).collect();
        while !due.is_empty() {
            let write = due.swap_remove(traffic.random.random_range(0..due.len()));
            traffic.write(write);
            pages().into_iter().for_each(|(uri, user)| traffic.send(Method::GET, uri, user, String::new()));
        }
        traffic
    }

    /// Makes about `count` requests, of which 5 % are writes. The first pages are the most popular.
    pub fn mixed(seed: u64, count: usize) -> Self {
        let mut traffic = Self::start(seed);
        let pages = pages();
        while traffic.requests.len() < count {
            if traffic.random.random_bool(0.05) {
                let (write, _) = *WRITES.choose_weighted(&mut traffic.random, |(_, weight)| *weight).unwrap();
                traffic.write(write);
            } else {
                let rank = traffic.random.random::<f64>().powi(2) * pages.len() as f64;
                let (uri, user) = pages[rank as usize].clone();
                traffic.send(Method::GET, uri, user, String::new());
            }
        }
        traffic
    }

    fn start(seed: u64) -> Self {
        let mut traffic = Self {
            requests: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            authors: BTreeMap::new(),
            favorites: BTreeSet::new(),
            comments: BTreeMap::new(),
            last_comment: 0,
        };
        USERS.into_iter().for_each(|user| traffic.send(Method::PUT, "/user".into(), Some(user), "bio=new".into()));
        SLUGS.iter().for_each(|_| traffic.write(Write::Create));
        SLUGS.iter().for_each(|_| traffic.write(Write::Favorite));
        SLUGS.iter().for_each(|_| traffic.write(Write::Comment));
        traffic
    }

    /// Adds a write. If it has nothing to change, the opposite write takes its place.
    fn write(&mut self, write: Write) {
        let random = &mut self.random;
        let user = *USERS.choose(random).unwrap();
        let text = random.random::<u32>();
        let content = format!("topic={}&body={text}", TOPICS.choose(random).unwrap());
        let free_slug = SLUGS.into_iter().filter(|slug| !self.authors.contains_key(slug)).choose(random);
        let article = self.authors.iter().map(|(slug, author)| (*slug, *author)).choose(random);

        let (method, uri, user, form) = match (write, article) {
            (Write::Create, _) | (_, None) => {
                let Some(slug) = free_slug else { return self.write(Write::Delete) };
                self.authors.insert(slug, user);
                (Method::POST, "/articles".into(), user, format!("slug={slug}&{content}"))
            }
            (Write::Edit, Some((slug, author))) => (Method::PUT, format!("/articles/{slug}"), author, content),
            (Write::Delete, Some((slug, author))) => {
                self.authors.remove(slug);
                self.favorites.retain(|(other, _)| *other != slug);
                self.comments.retain(|_, (other, _)| *other != slug);
                (Method::DELETE, format!("/articles/{slug}"), author, String::new())
            }
            (Write::Favorite, Some((slug, _))) => {
                self.favorites.insert((slug, user));
                (Method::PUT, format!("/articles/{slug}/favorite"), user, String::new())
            }
            (Write::Unfavorite, _) => {
                let Some(&(slug, user)) = self.favorites.iter().choose(random) else {
                    return self.write(Write::Favorite);
                };
                self.favorites.remove(&(slug, user));
                (Method::DELETE, format!("/articles/{slug}/favorite"), user, String::new())
            }
            (Write::Comment, Some((slug, _))) => {
                self.last_comment += 1;
                self.comments.insert(self.last_comment, (slug, user));
                (Method::POST, format!("/articles/{slug}/comments"), user, format!("body={text}"))
            }
            (Write::DeleteComment, _) => {
                let Some((&id, &(slug, user))) = self.comments.iter().choose(random) else {
                    return self.write(Write::Comment);
                };
                self.comments.remove(&id);
                (Method::DELETE, format!("/articles/{slug}/comments/{id}"), user, String::new())
            }
            (Write::Profile, _) => (Method::PUT, "/user".into(), user, format!("bio={text}")),
            (Write::Report, Some((slug, _))) => {
                (Method::POST, format!("/articles/{slug}/reports"), user, String::new())
            }
            (Write::Unauthorized, Some((slug, _))) => {
                return self.send(Method::DELETE, format!("/articles/{slug}"), None, String::new());
            }
        };
        self.send(method, uri, Some(user), form);
    }

    fn send(&mut self, method: Method, uri: String, user: Option<&'static str>, form: String) {
        self.requests.push(Request { replica: self.random.random_range(0..2), method, uri, user, form });
    }
}

/// Returns the URI and the reader of every page.
fn pages() -> Vec<(String, Option<&'static str>)> {
    let mut public = vec!["/articles?limit=2".to_owned()];
    public.extend(SLUGS.iter().flat_map(|slug| [format!("/articles/{slug}"), format!("/articles/{slug}/comments")]));
    public
        .extend(["/articles", "/articles?limit=2&offset=2", "/articles?limit=2&offset=4", "/topics"].map(String::from));
    public.extend(TOPICS.map(|topic| format!("/articles?topic={topic}&limit=2")));
    public.extend(USERS.map(|user| format!("/profiles/{user}")));
    public.extend(USERS.map(|user| format!("/articles?author={user}&limit=1")));
    public.extend(USERS.map(|user| format!("/articles?favorited_by={user}&limit=1")));

    let own = USERS.map(|user| ("/user".to_owned(), Some(user)));
    let signed_in = ["/articles?limit=2", "/articles/hello"].map(|uri| (uri.to_owned(), Some(USERS[0])));
    public.into_iter().map(|uri| (uri, None)).chain(own).chain(signed_in).collect()
}
