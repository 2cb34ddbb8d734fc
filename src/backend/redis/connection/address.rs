//! The addresses of Redis servers, read as people paste them: a URL, the path of a socket, or a connection string of Azure.
//!
//! Each part either takes effect or is an error. No error repeats a part that may belong to a password.

use std::fmt;

use percent_encoding::percent_decode_str;
use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo};

use crate::backend::{
    ErrorKind,
    redis::{credentials::Credentials, error::Failure},
};

const SINGLE: &str = "redis://user:password@host:6379/0";
const SENTINEL: &str = "redis-sentinel://user:password@host:26379,host2:26379/primary-name";
const CLUSTER: &str = "redis-cluster://user:password@host:6379,host2:6379";
const SOCKET: &str = "unix:///path/to/redis.sock?db=0";

/// Host name or IP address, and port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) port: u16,
}

/// The way from an address to the servers with the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// The address is that of the server.
    Single,
    /// The hosts are Sentinels, which know the address of the primary with this name.
    Sentinel { primary: String },
    /// The hosts are some nodes of a cluster.
    Cluster,
}

/// Where the servers of a handle are, and how to log in.
pub(crate) struct Address {
    pub(crate) topology: Topology,
    pub(crate) hosts: Vec<Host>,
    /// User, password, database and encryption for all servers. Its host is the first one.
    pub(crate) info: ConnectionInfo,
    /// The login of the Sentinels, if it is not that of the servers.
    pub(crate) sentinel_login: Option<Credentials>,
}

impl Address {
    /// Returns the address of a single server.
    pub(crate) fn of(info: ConnectionInfo) -> Self {
        let hosts = Host::of(info.addr()).into_iter().collect();
        Self { topology: Topology::Single, hosts, info, sentinel_login: None }
    }
}

impl Host {
    /// Returns `None` for a Unix socket.
    pub(crate) fn of(address: &ConnectionAddr) -> Option<Self> {
        match address {
            ConnectionAddr::Tcp(name, port) | ConnectionAddr::TcpTls { host: name, port, .. } => {
                Some(Self { name: name.clone(), port: *port })
            }
            _ => None,
        }
    }

    /// Parses `host:port`, as a server writes it: an IPv6 address has no brackets.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, port) = text.rsplit_once(':')?;
        Some(Self { name: name.to_owned(), port: port.parse().ok()? })
    }

    /// Returns this host with the encryption settings of another one.
    pub(crate) fn like(&self, other: &ConnectionAddr) -> ConnectionAddr {
        let host = self.name.clone();
        let port = self.port;
        match other {
            ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
                ConnectionAddr::TcpTls { host, port, insecure: *insecure, tls_params: tls_params.clone() }
            }
            _ => ConnectionAddr::Tcp(host, port),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        if name.contains(':') { write!(f, "[{name}]:{}", self.port) } else { write!(f, "{name}:{}", self.port) }
    }
}

/// Returns the beginning of the scheme of an address like this one, such as `rediss` with TLS.
pub(crate) fn scheme(address: &ConnectionAddr) -> &'static str {
    if matches!(address, ConnectionAddr::TcpTls { .. }) { "rediss" } else { "redis" }
}

/// Parts of the parameters of other clients. An error may repeat a name with one of them, which is not the rest of a password.
const OF_OTHER_CLIENTS: [&str; 6] = ["timeout", "retry", "protocols", "keepalive", "sentinel", "ssl_"];

/// What the scheme says about the hosts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Single,
    Sentinel,
    Cluster,
    Socket,
}

/// The settings of an address besides its hosts. Each can be written in several places, which must agree.
#[derive(Default)]
struct Settings {
    tls: Option<bool>,
    database: Option<i64>,
    username: Option<String>,
    password: Option<String>,
    sentinel_username: Option<String>,
    sentinel_password: Option<String>,
}

/// Parses an address. White space and quotes around it are left out.
pub(crate) fn parse(text: &str) -> Result<Address, Failure> {
    let text = text.trim();
    let unquoted = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    let text = unquoted.unwrap_or(text).trim();

    if hides_tls(text) {
        let message = "the redis address has tls= or ssl= inside another value, where it would not turn TLS on; separate the \
                       parameters of a URL with &, and those of a connection string with a comma";
        return Err(Failure::new(ErrorKind::Config, message));
    }

    let url = text.split_once(':').and_then(|(scheme, rest)| Some((scheme_of(scheme)?, rest)));
    let (form, address) = match url {
        Some(((Kind::Socket, _), rest)) if rest.starts_with('/') => (SOCKET, socket(rest)),
        Some(((kind, is_secure), rest)) if rest.starts_with("//") => {
            let form = match kind {
                Kind::Sentinel => SENTINEL,
                Kind::Cluster => CLUSTER,
                Kind::Single | Kind::Socket => SINGLE,
            };
            (form, servers(kind, is_secure, &rest[2..]))
        }
        _ if text.starts_with('/') => (SOCKET, socket(text)),
        _ => match text.split_once(',') {
            Some((host, options)) if !host.contains(['/', '@', '=']) && options.contains('=') => {
                (SINGLE, connection_string(host, options))
            }
            _ => (
                SINGLE,
                Err("it does not begin with a known scheme, such as redis://, or rediss:// for TLS".to_owned()),
            ),
        },
    };
    address.map_err(|problem| {
        Failure::new(ErrorKind::Config, format!("the redis address is malformed ({problem}); use the form {form}"))
    })?
}

/// Returns whether a request for TLS follows a wrong separator. It would become a part of the password, and be sent in clear text with it.
fn hides_tls(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.match_indices("tls=").chain(text.match_indices("ssl=")).any(|(start, _)| {
        let before = &text[..start];
        let is_url = before.contains("://");
        match before.chars().next_back() {
            Some('?') => !is_url || before.matches('?').count() > 1,
            Some(',') => is_url,
            Some('&') => !before.contains('?'),
            Some(' ') => !before.trim_end().ends_with(',') || is_url,
            last => last == Some(';'),
        }
    })
}

/// Returns the kind of hosts, and whether the scheme asks for TLS.
fn scheme_of(scheme: &str) -> Option<(Kind, bool)> {
    let scheme = scheme.to_ascii_lowercase();
    let (base, suffix) = scheme.split_once(['+', '-']).unwrap_or((&scheme, ""));
    let is_secure = match base {
        "unix" if suffix.is_empty() => return Some((Kind::Socket, false)),
        "redis" | "valkey" => false,
        "rediss" | "valkeys" => true,
        _ => return None,
    };
    match suffix {
        "" => Some((Kind::Single, is_secure)),
        "sentinel" => Some((Kind::Sentinel, is_secure)),
        "cluster" => Some((Kind::Cluster, is_secure)),
        "unix" | "socket" if !is_secure => Some((Kind::Socket, false)),
        _ => None,
    }
}

/// An address, a failure because of a missing feature, or what is wrong with the text.
type Parsed = Result<Result<Address, Failure>, String>;

/// Parses what follows `://`.
fn servers(kind: Kind, is_secure: bool, rest: &str) -> Parsed {
    if rest.starts_with('/') {
        return Err("it has no host; the address of a socket begins with unix:///".to_owned());
    }

    if rest.find(['/', '?', '#']).is_some_and(|end| rest[end..].contains('@')) {
        return Err("a password contains one of the characters / ? # @; write %2F, %3F, %23 or %40 instead".to_owned());
    }

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (username, password) = login.split_once(':').unwrap_or((login, ""));

    let (topology, database) = match (kind, path.trim_matches('/')) {
        (Kind::Sentinel, "") => {
            return Err("the name of the primary is missing, which is in the configuration of the sentinels".to_owned());
        }
        (Kind::Sentinel, path) => {
            let (primary, database) = path.split_once('/').unwrap_or((path, ""));
            (Topology::Sentinel { primary: primary.to_owned() }, database)
        }
        (Kind::Cluster, path) => (Topology::Cluster, path),
        (_, _) if hosts.contains(',') => {
            return Err(format!("it has several hosts, as only {CLUSTER} and {SENTINEL} can"));
        }
        (_, path) => (Topology::Single, path),
    };

    let mut settings = Settings { tls: is_secure.then_some(true), ..Settings::default() };
    for (name, value) in [("db", database), ("username", username), ("password", password)] {
        if !value.is_empty() {
            settings.set(name, &decoded(value)?)?;
        }
    }
    settings.set_all(parameters(query)?)?;

    let is_insecure = match fragment {
        "" => false,
        "insecure" if settings.tls == Some(true) => true,
        "insecure" => return Err("#insecure applies only to TLS, as with rediss://".to_owned()),
        _ => return Err("only `insecure` can follow #".to_owned()),
    };

    let port = if kind == Kind::Sentinel { 26379 } else { 6379 };
    let hosts = hosts.split(',').map(|host| host_of(host, port)).collect::<Result<_, _>>()?;
    settings.for_servers(topology, hosts, is_insecure)
}

/// Parses a URL of a socket after its scheme, or a path with the same parameters.
fn socket(rest: &str) -> Parsed {
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut settings = Settings::default();
    // The client library has always read these addresses: as the data of a form, and with a protocol that this crate overrides.
    let mut parameters = parameters(&query.replace('+', " "))?;
    parameters.retain(|(name, value)| name != "protocol" || !matches!(&**value, "3" | "resp3"));
    settings.set_all(parameters)?;
    if settings.tls == Some(true) || rest.contains('#') {
        return Err("a socket has no TLS, and # must be written as %23".to_owned());
    }

    let info = format!("unix:{path}")
        .into_connection_info()
        .map_err(|_| "a socket needs an absolute path, and takes its login as ?username=..&password=..")?;
    settings.finish(Topology::Single, Vec::new(), info).map(Ok)
}

/// Parses a connection string of StackExchange.Redis, which Azure shows: `host:6380,password=..,ssl=True,abortConnect=False`.
fn connection_string(host: &str, options: &str) -> Parsed {
    let (options, is_insecure) = options.strip_suffix("#insecure").map_or((options, false), |options| (options, true));
    let mut parameters = Vec::new();
    for option in options.split(',').map(str::trim).filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').ok_or("a connection string can have one host")?;
        match &*name.to_ascii_lowercase() {
            // The choice between `connect` and `connect_lazy` has the same meaning.
            "abortconnect" => {}
            "ssl" => parameters.push(("tls".to_owned(), value.to_owned())),
            "defaultdatabase" => parameters.push(("db".to_owned(), value.to_owned())),
            name => parameters.push((name.to_owned(), value.to_owned())),
        }
    }

    let mut settings = Settings::default();
    settings.set_all(parameters)?;
    if is_insecure && settings.tls != Some(true) {
        return Err("#insecure applies only to TLS, as with ssl=True".to_owned());
    }

    let host = host_of(host, if settings.tls == Some(true) { 6380 } else { 6379 })?;
    settings.for_servers(Topology::Single, vec![host], is_insecure)
}

fn parameters(query: &str) -> Result<Vec<(String, String)>, String> {
    let parameter = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((name.to_ascii_lowercase(), decoded(value)?))
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(parameter).collect()
}

fn decoded(text: &str) -> Result<String, String> {
    let decoded = percent_decode_str(text).decode_utf8().map_err(|_| "a % begins no character; write % as %25")?;
    Ok(decoded.into_owned())
}

fn host_of(text: &str, default_port: u16) -> Result<Host, String> {
    let text = text.trim();
    let (name, port) = match text.rsplit_once(':') {
        Some((name, "")) => (name, default_port),
        Some((name, port)) if !port.ends_with(']') => (name, port.parse().map_err(|_| "a port is not a number")?),
        _ => (text, default_port),
    };

    let info = format!("redis://{name}:{port}").into_connection_info().ok();
    let problem = "a host is missing, is a wildcard such as 0.0.0.0, or has characters that no host name has";
    Ok(info.and_then(|info| Host::of(info.addr())).ok_or(problem)?)
}

impl Settings {
    fn set_all(&mut self, parameters: Vec<(String, String)>) -> Result<(), String> {
        // After an unescaped separator, the rest of a password looks like a parameter.
        let may_be_secret = parameters.iter().any(|(name, _)| name.contains("pass"));
        for (name, value) in &parameters {
            if !self.set(name, value)? {
                let is_common = OF_OTHER_CLIENTS.iter().any(|word| name.contains(word));
                let name = if may_be_secret && !is_common { String::new() } else { format!(" `{name}`") };
                return Err(format!(
                    "it has an unknown parameter{name}; the known ones are tls=true, db, username, password, sentinel_username and \
                     sentinel_password, and time limits are set on `Redis::builder`"
                ));
            }
        }
        Ok(())
    }

    /// Returns `false` if there is no setting with this name.
    fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        let text = value.to_owned();
        let agrees = match name {
            "tls" => {
                let is_on = value.to_ascii_lowercase().parse().map_err(|_| "`tls` is neither true nor false")?;
                *self.tls.get_or_insert(is_on) == is_on
            }
            "db" => {
                let number = value.parse::<u32>().map_err(|_| "the database is not a number")?.into();
                *self.database.get_or_insert(number) == number
            }
            "username" | "user" => self.username.get_or_insert(text) == value,
            "password" | "pass" => self.password.get_or_insert(text) == value,
            "sentinel_username" => self.sentinel_username.get_or_insert(text) == value,
            "sentinel_password" => self.sentinel_password.get_or_insert(text) == value,
            "protocol" if matches!(value, "2" | "resp2") => true,
            "protocol" => return Err("this crate speaks RESP2, so remove `protocol`".to_owned()),
            _ => return Ok(false),
        };
        if agrees { Ok(true) } else { Err(format!("it sets `{name}` twice, and one contradicts the other")) }
    }

    fn for_servers(self, topology: Topology, hosts: Vec<Host>, is_insecure: bool) -> Parsed {
        let Host { name: host, port } = hosts[0].clone();
        let first = match self.tls {
            Some(true) => ConnectionAddr::TcpTls { host, port, insecure: is_insecure, tls_params: None },
            _ => ConnectionAddr::Tcp(host, port),
        };
        if !first.is_supported() {
            let message = "an address with rediss:// or tls=true needs the feature `tls-rustls` or `tls-native` of \
                           tower-singleflight; enable one of them in Cargo.toml";
            return Ok(Err(Failure::new(ErrorKind::Config, message)));
        }

        let info = first.into_connection_info().map_err(|error| error.to_string())?;
        self.finish(topology, hosts, info).map(Ok)
    }

    fn finish(self, topology: Topology, hosts: Vec<Host>, info: ConnectionInfo) -> Result<Address, String> {
        let database = self.database.unwrap_or(0);
        if topology == Topology::Cluster && database != 0 {
            return Err("a cluster has one database, whose number is 0".to_owned());
        }

        let sentinel_login = match (self.sentinel_username, self.sentinel_password) {
            (None, None) => None,
            _ if !matches!(topology, Topology::Sentinel { .. }) => {
                return Err("it has a login for sentinels, but does not begin with redis-sentinel://".to_owned());
            }
            (username, Some(password)) => Some(Credentials::new(username.as_deref().unwrap_or("default"), password)),
            (Some(_), None) => return Err("it has a sentinel_username without a sentinel_password".to_owned()),
        };

        let mut redis = info.redis_settings().clone().set_db(database);
        if let Some(username) = self.username {
            redis = redis.set_username(username);
        }

        if let Some(password) = self.password {
            redis = redis.set_password(password);
        }
        Ok(Address { topology, hosts, info: info.set_redis_settings(redis), sentinel_login })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(url: &str) -> Address {
        parse(url).unwrap_or_else(|failure| panic!("{url}: {failure:?}"))
    }

    #[test]
    fn address_names_hosts_and_topology() {
        let primary = |name: &str| Topology::Sentinel { primary: name.to_owned() };
        for (url, topology, hosts, database) in [
            ("redis://a:1/2", Topology::Single, &["a:1"][..], 2),
            ("redis-cluster://a", Topology::Cluster, &["a:6379"], 0),
            ("redis+cluster://me:p%40ss@a:1, b:2/0", Topology::Cluster, &["a:1", "b:2"], 0),
            ("redis-sentinel://a,b:2/shop", primary("shop"), &["a:26379", "b:2"], 0),
            ("redis-sentinel://:secret@[::1],b/shop/3", primary("shop"), &["[::1]:26379", "b:26379"], 3),
        ] {
            let address = parsed(url);
            let found: Vec<_> = address.hosts.iter().map(Host::to_string).collect();
            assert_eq!(found, hosts, "{url}");
            assert_eq!((address.topology, address.info.redis_settings().db()), (topology, database), "{url}");
        }
        assert_eq!(Host::parse("::1:7000"), Some(Host { name: "::1".to_owned(), port: 7000 }));
    }

    /// Fails if an address that the client library reads correctly has another meaning here.
    #[test]
    fn address_means_the_same_as_in_the_client_library() {
        for url in [
            "redis://me:p%40ss@a:1/2/",
            "redis://me:p@s:s w%rd,@a",
            "redis://me@a:",
            "redis://me:@a/",
            "valkey://:%C3%A4@[::1]:1/3",
            "unix:///tmp/a%20b.sock?db=2&user=me&pass=a+b%2B&protocol=resp3",
            "redis+unix:/tmp/a@b.sock",
        ] {
            let parts = |info: &ConnectionInfo| {
                let redis = info.redis_settings();
                format!("{:?} {} {:?} {:?}", info.addr(), redis.db(), redis.username(), redis.password())
            };
            assert_eq!(parts(&parsed(url).info), parts(&url.into_connection_info().unwrap()), "{url}");
        }
    }

    #[test]
    fn malformed_address_is_explained_without_its_password() {
        for (url, problem) in [
            ("redis-sentinel://:secret@a:1", "the name of the primary is missing"),
            ("redis-sentinel://:secret@a:x/shop", "port"),
            ("redis-sentinel://:secret@a/shop?sentinel_username=me", "sentinel_password"),
            ("redis-cluster://:secret@a:1/1", "a cluster has one database"),
            ("redis-cluster://:secret@", "host is missing"),
            ("redis://:secret#1@a:1", "%23"),
            ("redis://:secret%ff@a:1", "%25"),
            ("redis://:secret@a/?ssl=true", "tls=true"),
            ("redis://:secret@a/?tls=1", "neither true nor false"),
            ("unix:///a?pass=secret&tls=true", "no TLS"),
            ("redis://a?password=secret?tls=true", "with &"),
            ("redis://a?password=secret,tls=true", "with &"),
            ("a,password=secret;ssl=True", "with a comma"),
            ("a,password=secret ssl=True", "with a comma"),
            ("a,password=secret&ssl=True", "with a comma"),
            ("a,password=secret?tls=true", "with a comma"),
            ("unix://:secret@/a", "password="),
            ("http://:secret@a", "redis://user:password@host"),
        ] {
            let Err(failure) = parse(url) else { panic!("{url} is malformed") };
            assert_eq!(failure.kind, ErrorKind::Config);
            assert!(failure.message.contains(problem) && !failure.message.contains("secret"), "{}", failure.message);
        }
    }

    proptest! {
        #[test]
        fn no_error_contains_a_part_of_the_password(
            form in prop::sample::select(vec!["redis://u:PW@h/1", "redis://h?password=PW", "h,password=PW", "/s?pass=PW"]),
            password in "(XY|[/?#@:,&=%'ä ]){1,6}",
        ) {
            if let Err(failure) = parse(&form.replace("PW", &password)) {
                prop_assert!(!failure.message.to_uppercase().contains("XY"), "{}", failure.message);
            }
        }
    }
}
