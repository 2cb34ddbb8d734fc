//! The headers of visitors, as a service receives them behind each platform of `platforms.txt`.

pub type Headers = Vec<(String, String)>;

pub struct Platform {
    pub name: &'static str,
    /// It adds something that handlers read, such as a location, so only a public layer shares its pages.
    pub needs_public: bool,
    lines: &'static str,
}

/// Chrome on Windows and Android, Safari on an iPhone, Firefox on Linux, and an app.
const CLIENTS: [&str; 5] = [
    "user-agent: Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/1{of25}.0.0.0 Safari/537.36
     accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8
     accept-encoding: gzip, deflate, br, zstd
     sec-ch-ua-platform: \"Windows\"
     sec-fetch-dest: document
     sec-fetch-mode: navigate
     referer: https://news.example/{id}",
    "user-agent: Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/156.0.0.0 Mobile Safari/537.36
     accept: */*
     origin: https://site{of3}.example
     sec-fetch-dest: empty
     sec-fetch-mode: cors",
    "user-agent: Mozilla/5.0 (iPhone; CPU iPhone OS 18_6 like Mac OS X) AppleWebKit/605.1.15 Version/26.0 Mobile/15E148 Safari/604.1
     accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8
     accept-encoding: gzip, deflate, br",
    "user-agent: Mozilla/5.0 (X11; Linux x86_64; rv:150.0) Gecko/20100101 Firefox/150.0
     accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8
     dnt: 1
     sec-gpc: 1",
    "user-agent: okhttp/5.1.0
     x-app_version: 3.{of25}",
];

pub fn all() -> Vec<Platform> {
    let platform = |section: &'static str| {
        let (title, lines) = section.split_once("]\n").expect("a section begins with its name");
        let name = title.strip_suffix(", public");
        Platform { name: name.unwrap_or(title), needs_public: name.is_some(), lines }
    };
    include_str!("platforms.txt").split("\n[").skip(1).map(platform).collect()
}

impl Platform {
    /// Returns the headers of a visitor who has the same browser and language as all others, and no cookie of the site.
    pub fn similar_visitor(&self, target: &str, number: usize) -> Headers {
        self.headers(&format!("{}\naccept-language: en-US,en;q=0.9", CLIENTS[0]), target, number)
    }

    /// Returns the headers of one visitor in a mix of browsers and languages. Most have analytics cookies or a token.
    pub fn any_visitor(&self, target: &str, number: usize) -> Headers {
        let language =
            ["en-US,en;q=0.9", "de-DE,de;q=0.9", "en-GB,en;q=0.9", "fr", "ja,en;q=0.9", "pt-BR", "it"][number % 7];
        let credential =
            ["cookie: _ga=GA1.1.{port}; consent={\"ads\": false}", "authorization: Bearer {id}", ""][number % 3];
        self.headers(&format!("{}\naccept-language: {language}\n{credential}", CLIENTS[number % 5]), target, number)
    }

    fn headers(&self, client: &str, target: &str, number: usize) -> Headers {
        let mut text = format!("{client}\n{}", self.lines)
            .replace("{target}", target)
            .replace("{ip}", &format!("203.0.113.{}", 1 + number % 250))
            .replace("{ip6}", &format!("2001:db8::{:x}", 1 + number))
            .replace("{port}", &(30_000 + number * 7).to_string())
            .replace("{id}", &format!("{:016x}", (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        for count in [3, 25] {
            text = text.replace(&format!("{{of{count}}}"), &(number % count).to_string());
        }
        let lines = text.lines().filter_map(|line| line.trim().split_once(": "));
        lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}
