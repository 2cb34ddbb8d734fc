//! Compares the spelling of a gRPC method in a setting with the path of a call that it does not match.

use super::grpc_key::MethodPattern;

/// How close two names are, from the closest to the most distant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    /// They differ at most in case and punctuation, as `set_price` and `SetPrice` do.
    Same,
    /// No API has both names, as with `SetPirce` beside `SetPrice`.
    Misspelt,
    /// Both names could exist, as with `SetPrices` beside `SetPrice`, or with two versions of a package.
    Sibling,
    Unrelated,
}

/// How close a method in a setting is to that of a call.
pub(crate) struct MethodLikeness {
    pub(crate) package: Likeness,
    /// The service and the method together.
    pub(crate) name: Likeness,
}

pub(crate) fn likeness(pattern: &MethodPattern, path: &str) -> MethodLikeness {
    let (Some(written), Some(called)) = (Path::parse(&pattern.path), Path::parse(path)) else {
        return MethodLikeness { package: Likeness::Unrelated, name: Likeness::Unrelated };
    };

    let package = match written.package {
        "" => Likeness::Misspelt,
        package => compare(package, called.package).min(Likeness::Sibling),
    };
    // A prefix is compared with the first words of the method.
    let words = called.method.match_indices(char::is_uppercase).filter(|_| pattern.is_prefix);
    let prefixes = words.map(|(end, _)| compare(written.method, &called.method[..end]));
    let method = prefixes.fold(compare(written.method, called.method), Likeness::min);

    MethodLikeness { package, name: compare(written.service, called.service).max(method) }
}

struct Path<'a> {
    package: &'a str,
    /// Without a suffix such as that of the generated `PricesServer`.
    service: &'a str,
    method: &'a str,
}

impl<'a> Path<'a> {
    fn parse(path: &'a str) -> Option<Self> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        let (package, service) = service.rsplit_once('.').unwrap_or(("", service));
        let service = ["Server", "Client", "Service"].into_iter().fold(service, str::trim_end_matches);
        Some(Self { package, service, method })
    }
}

/// Compares two identifiers, ignoring case and punctuation, and allowing for one edit.
fn compare(written: &str, called: &str) -> Likeness {
    let [written, called] = [written, called]
        .map(|name| name.to_ascii_lowercase().bytes().filter(u8::is_ascii_alphanumeric).collect::<Vec<_>>());
    let start = written.iter().zip(&called).take_while(|(a, b)| a == b).count();
    let end = written[start..].iter().rev().zip(called[start..].iter().rev()).take_while(|(a, b)| a == b).count();

    match (&written[start..written.len() - end], &called[start..called.len() - end]) {
        ([], []) => Likeness::Same,
        ([a, b], [c, d]) if a == d && b == c => Likeness::Misspelt,
        ([extra], []) | ([], [extra]) if end == 0 || *extra == b's' || extra.is_ascii_digit() => Likeness::Sibling,
        ([_], []) | ([], [_]) => Likeness::Misspelt,
        // `Get` and `Set` differ in one letter, and most APIs have both.
        (b"g", b"s") | (b"s", b"g") => Likeness::Unrelated,
        ([_], [_]) => Likeness::Sibling,
        _ => Likeness::Unrelated,
    }
}
