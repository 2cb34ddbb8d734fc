//! The types in the extensions of a request or a response that cannot make it personal.
//!
//! `Extensions` cannot be iterated, but since http 1.4 its `Debug` output has the name of each type. That is no contract, so each process
//! checks it once, and shares nothing if it has changed.

use std::{
    any::type_name,
    fmt::{self, Debug, Write},
    ops::ControlFlow,
    sync::LazyLock,
};

use http::Extensions;

/// Their types count as known, so that a private type of a later version does not turn the cache off.
const KNOWN_CRATES: [&str; 10] =
    ["axum", "axum_core", "h2", "hyper", "hyper_util", "reqwest", "tonic", "tower_http", "tracing", "tracing_core"];

/// The beginnings of those types of theirs that hold content.
const CONTENT: [&str; 5] =
    ["axum::extract::raw_", "axum::response::", "tonic::extensions::Extensions", "tonic::metadata::", FINAL_URI];

/// The URI at which a chain of redirects has ended. A caller resolves the links in the response against it.
const FINAL_URI: &str = "tower_http::follow_redirect::RequestUri";

/// The same for the types that describe the connection of a client.
const CONNECTION: [&str; 4] = [
    "axum::extract::connect_info::",
    // Only tonic itself can tell whether it contains a client certificate.
    "tonic::transport::server::conn::TlsConnectInfo",
    "tonic::transport::tls::",
    // It has the process and the user of the peer.
    "tonic::transport::server::unix::",
];

/// If not, every set of extensions counts as unknown.
pub(crate) static ARE_NAMES_READABLE: LazyLock<bool> = LazyLock::new(|| {
    let mut sample = Extensions::new();
    sample.insert(0_u8);
    sample.insert((0_u8, String::new()));
    shows_names(&sample, [type_name::<u8>(), type_name::<(u8, String)>()])
});

/// The known types, with those that the application has declared.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownExtensions {
    declared: Vec<Box<str>>,
    /// The layer removes the [address of the peer](is_peer_address) from the requests that it shares.
    pub(crate) removes_peer: bool,
}

impl KnownExtensions {
    /// Panics if `name` cannot be that of a type.
    pub(crate) fn declare(&mut self, name: &str) {
        assert!(is_type_name(name), "`ignore_extensions` needs full names such as \"shop::Config\", and got {name:?}");
        self.declared.push(name.into());
    }

    #[inline]
    pub(crate) fn has_unknown(&self, extensions: &Extensions) -> bool {
        self.has_unknown_besides(extensions, |_| false)
    }

    #[inline]
    pub(crate) fn has_unknown_besides(&self, extensions: &Extensions, is_covered: impl Fn(&str) -> bool) -> bool {
        has_other_than(extensions, |name| self.admits(name, extensions) || is_covered(name))
    }

    /// Returns the names of the unknown types.
    pub(crate) fn unknown(&self, extensions: &Extensions) -> Vec<String> {
        other_than(extensions, |name| self.admits(name, extensions))
    }

    fn admits(&self, name: &str, extensions: &Extensions) -> bool {
        self.contains(name)
            || self.removes_peer && is_peer_address(name)
            || name == FINAL_URI && extensions.get::<FromReqwest>().is_some()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        is_known(name) || self.declared.iter().any(|declared| **declared == *name)
    }
}

/// Returns whether this is the type in which axum passes the address of a TCP peer.
#[cfg(feature = "axum")]
fn is_peer_address(name: &str) -> bool {
    name == type_name::<axum::extract::ConnectInfo<std::net::SocketAddr>>()
}

#[cfg(not(feature = "axum"))]
fn is_peer_address(_: &str) -> bool {
    false
}

/// Marks a response of reqwest. Each has a [`FINAL_URI`] that reqwest has already turned into its `url()`, so copies lose nothing.
#[derive(Clone)]
struct FromReqwest;

/// Notes what the type `R` of a response's body says about its extensions. An optimized build reduces this to a constant.
#[inline]
pub(crate) fn note_body_type<R>(extensions: &mut Extensions) {
    if type_name::<R>().starts_with("reqwest::") {
        extensions.insert(FromReqwest);
    }
}

/// Returns whether outer middleware may have handed a transaction to a write.
///
/// Declarations do not count, because an application declares the type of its transaction to regain the hits of its reads.
pub(crate) fn may_hold_transaction(extensions: &Extensions) -> bool {
    has_other_than(extensions, holds_no_transaction)
}

/// Returns the names of the types because of which it may have.
#[cfg(feature = "idempotency")]
pub(crate) fn possible_transactions(extensions: &Extensions) -> Vec<String> {
    other_than(extensions, holds_no_transaction)
}

fn holds_no_transaction(name: &str) -> bool {
    is_known(name) || CONNECTION.iter().any(|start| name.starts_with(start))
}

fn other_than(extensions: &Extensions, is_known: impl Fn(&str) -> bool) -> Vec<String> {
    let mut unknown = if *ARE_NAMES_READABLE { names(extensions) } else { Vec::new() };
    unknown.retain(|name| !is_known(name));
    unknown
}

#[inline]
fn has_other_than(extensions: &Extensions, is_known: impl Fn(&str) -> bool) -> bool {
    let find = |name: &str| if is_known(name) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
    !*ARE_NAMES_READABLE || !extensions.is_empty() && for_each_name(extensions, find).is_break()
}

/// Returns whether a text has the form in which the compiler names a type. Only primitive types have no path.
pub(crate) fn is_type_name(text: &str) -> bool {
    let is_full = text.contains("::") || !text.contains(char::is_uppercase);
    !text.is_empty() && is_full && text.trim() == text && text.matches('<').count() <= text.matches('>').count()
}

fn is_known(name: &str) -> bool {
    let name = name.strip_prefix("alloc::sync::Arc<").unwrap_or(name);
    // A generic type of another crate can wrap anything, such as `Extension<User>`.
    name.starts_with("tower_singleflight::")
        || name.split('<').flat_map(|paths| paths.split(',')).all(|path| is_known_path(path.trim_ascii_start()))
}

fn is_known_path(path: &str) -> bool {
    let is_of = |name: &&str| path.strip_prefix(name).is_some_and(|rest| rest.starts_with("::"));
    let is_lifetime = path.starts_with('\'');
    is_lifetime
        || path.trim_end_matches('>') == "()"
        || KNOWN_CRATES.iter().any(is_of) && !CONTENT.iter().chain(&CONNECTION).any(|start| path.starts_with(start))
}

/// Calls `visit` with each piece of the `Debug` output of a set, apart from its punctuation.
fn for_each_name(set: &dyn Debug, visit: impl FnMut(&str) -> ControlFlow<()>) -> ControlFlow<()> {
    struct Pieces<F>(F);

    impl<F: FnMut(&str) -> ControlFlow<()>> Write for Pieces<F> {
        fn write_str(&mut self, piece: &str) -> fmt::Result {
            if matches!(piece, "{" | ", " | "}") || self.0(piece).is_continue() { Ok(()) } else { Err(fmt::Error) }
        }
    }

    if write!(Pieces(visit), "{set:?}").is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

fn names(set: &dyn Debug) -> Vec<String> {
    let mut names = Vec::new();
    let _ = for_each_name(set, |name| {
        names.push(name.to_owned());
        ControlFlow::Continue(())
    });
    names.sort_unstable();
    names
}

/// Returns whether exactly these names can be read from a set.
fn shows_names(set: &dyn Debug, mut expected: [&str; 2]) -> bool {
    expected.sort_unstable();
    names(set) == expected
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a new version of http or of the standard library prints extensions in another way.
    #[test]
    fn http_shows_the_names_of_extensions() {
        assert!(*ARE_NAMES_READABLE);
    }

    #[test]
    fn other_formats_are_noticed() {
        let expected = ["u8", "u16"];
        let mut extensions = Extensions::new();
        extensions.insert(0_u8);
        assert!(!shows_names(&extensions, expected));
        extensions.insert(0_u16);
        assert!(shows_names(&extensions, expected));

        assert!(!shows_names(&format_args!("Extensions"), expected));
        assert!(!shows_names(&format_args!("{{}}"), expected));
        assert!(!shows_names(&format_args!("{{u8, u16}}"), expected));
        assert!(!shows_names(&expected, expected));
    }

    #[test]
    fn types_are_known_by_their_crate() {
        for name in [
            "()",
            "alloc::sync::Arc<tower_singleflight::middleware::Private>",
            "axum::routing::private_of_a_later_version::Type",
            "hyper::upgrade::OnUpgrade",
            "reqwest::config::RequestConfig<reqwest::config::TotalTimeout>",
            "tonic::extensions::GrpcMethod<'_>",
            "tonic::transport::server::conn::TcpConnectInfo",
            "tower_singleflight::group::Group<shop::User>",
            "tracing::span::Span",
        ] {
            assert!(is_known(name), "{name}");
        }
        for name in [
            "&str",
            "(hyper::upgrade::OnUpgrade, shop::User)",
            "alloc::sync::Arc<shop::User>",
            "axum::extension::Extension<shop::User>",
            "axum::extension::Extension<u64>",
            "axum::extract::connect_info::ConnectInfo<hyper_util::Address>",
            "axum_login::session::AuthSession<axum::Backend>",
            "shop::Wrapper<tracing::span::Span>",
            "tonic::metadata::map::MetadataMap",
            "tonic::transport::server::conn::TlsConnectInfo<tonic::transport::server::conn::TcpConnectInfo>",
            "tonic::transport::server::unix::UdsConnectInfo",
            "tower_http::follow_redirect::RequestUri",
        ] {
            assert!(!is_known(name), "{name}");
        }
    }

    #[test]
    #[should_panic = "needs full names such as \"shop::Config\", and got \"Pool\""]
    fn name_without_its_path_panics() {
        KnownExtensions::default().declare("Pool");
    }
}
