//! Requests that identify a user.

pub(crate) mod cookies;
pub(crate) mod ignored;

use std::{any::type_name, fmt, panic::Location, sync::Arc};

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{AUTHORIZATION, COOKIE},
    request::Parts,
};
use sha2::{Digest as _, Sha256};

use super::{header_kind::HeaderKind, platforms::is_workload, sent_headers::SentHeaders};
use crate::{key::Key, semantics::headers::header_name};

/// Configures which requests identify a user, and which users may share responses.
///
/// By default, a request with `Authorization`, `Cookie`, `X-Api-Key`, `X-Forwarded-User` or a similar header bypasses the layer,
/// because its response may be personalized. So does a request with a header that may override the method or the URI, such as
/// `X-HTTP-Method-Override`, or an `X-Original-URL` that differs from the request's own target.
///
/// For pages that are the same for everyone, use [`public`](crate::SingleflightLayer::public) instead, which removes those credentials.
///
/// A header identifies a user if its name contains one of these words, with or without hyphens: `account`, `appcheck`,
/// `appid`, `assertion`, `auth`, `bearer`, `behalf`, `cert`, `claim`, `clientcn`, `clientdn`, `clientid`, `clientverify`,
/// `company`, `consumer`, `cookie`, `credential`, `customer`, `deviceid`, `dpop`, `email`, `group`, `identity`, `jwt`, `key`,
/// `login`, `member`, `merchant`, `msisdn`, `oidc`, `org`, `password`, `permission`, `principal`, `project`, `remotename`,
/// `role`, `scope`, `secret`, `session`, `signature`, `spiffe`, `sslclient`, `subject`, `tenant`, `token`, `user`, `vpce`,
/// `workspace`, `xsid`.
///
/// A request with an [unknown extension](crate::SingleflightLayer::ignore_extensions) bypasses too, because outer middleware may have
/// put its user there. Use [`partition_by_extension`](Self::partition_by_extension) to give each user their own responses.
///
/// These headers do not identify a user:
///
/// - `User-Agent` and `X-*-User-Agent`, `Sec-*`, `CMCD-*`, `Postman-Token`, and headers that are [part of the key](super::key::RequestKey::header);
/// - the client's address and location, such as `X-Forwarded-For` and `CF-IPCountry`, because proxies add them to every request.
///   [The key](super::key::RequestKey) has the location, and the class of the address;
/// - the affinity and bot cookies of CDNs and load balancers, such as `AWSALB`, `ARRAffinity` and `__cf_bm`, and their signatures.
///   A platform's login cookies do identify a user, and so do cookies whose names vary, such as `BIGipServer*`;
/// - a mesh's name for the calling workload, such as `l5d-client-id`, or an `X-Forwarded-Client-Cert` with SPIFFE ids. It is part
///   of the key, unless you [ignore](Self::ignore_header) it.
///
/// If handlers check permissions, read [When handlers authorize](crate::docs::getting_started#when-handlers-authorize) before you
/// ignore a credential.
///
/// ```
/// # use tower_singleflight::{Identity, SingleflightLayer, backend::Memory};
/// // Middleware outside the layer has verified the token and left the user in the extensions, so a revoked token gets no hit.
/// // 20 tabs of one user are one execution, and two users never share a response.
/// # #[derive(Clone)] struct User(String);
/// let per_user = Identity::new().partition_by_extension(|_, User(name)| Some(name.clone()));
/// let layer = SingleflightLayer::new(Memory::new(), "profile").identity(per_user);
///
/// // An outer layer has checked the user, and left the tenant in the extensions. The handlers read nothing else about the user.
/// // In axum, the last layer is the outermost.
/// # #[derive(Clone)] struct Tenant(String);
/// let per_tenant = Identity::new()
///     .ignore_header("authorization")
///     .partition_by_extension(|_, Tenant(name)| Some(name.clone()));
///
/// // The handler does not read the cookies for statistics.
/// let guests = Identity::new().ignore_cookies(["_ga", "_ga_*"]);
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Identity {
    /// Headers that the application has added (`true`) or removed (`false`). The last entry for a header counts.
    headers: Vec<(HeaderName, bool)>,
    ignored_cookies: Vec<Box<str>>,
    pub(crate) rfc9111_authorization: bool,
    partition: Option<Arc<Partition>>,
    /// The names of the extensions that `partition` stands for.
    partition_extensions: Vec<&'static str>,
    partitioning: Partitioning,
    /// The layer has `public(true)`: it removes credentials from a read, so they neither make it bypass nor split its key.
    pub(crate) is_public: bool,
}

/// Whether an [`Identity`] has a partition, and if not, why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Partitioning {
    #[default]
    Unset,
    Set,
    /// The application has chosen [`Identity::unpartitioned`].
    Waived,
    /// The call of `identity` at this place has replaced an identity that had a partition.
    Dropped(&'static Location<'static>),
}

/// The closure of [`Identity::partition_by`].
type Partition = dyn Fn(&Parts) -> Option<Vec<u8>> + Send + Sync;

/// Distinguishes a partition from other variants of a key.
const DOMAIN: &[u8] = b"partition ";

impl Identity {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the defaults, like [`new`](Self::new), and declares that the responses are meant for all users and tenants.
    ///
    /// Requests may then have any extension, such as a user that outer middleware has verified. The layer also logs no warning that
    /// it lacks the [`partition_by`](Self::partition_by) of its original or outer layer.
    ///
    /// ```
    /// # use tower_singleflight::{Identity, SingleflightLayer, backend::Memory};
    /// # #[derive(Clone)] struct Tenant(String);
    /// let per_tenant = Identity::new().partition_by_extension(|_, Tenant(name)| Some(name.clone()));
    /// let orders = SingleflightLayer::new(Memory::new(), "shop").identity(per_tenant);
    /// let help_pages = orders.clone().identity(Identity::unpartitioned());
    /// ```
    pub fn unpartitioned() -> Self {
        Self { partitioning: Partitioning::Waived, ..Self::default() }
    }

    /// Adds a header that identifies a user. Default: the headers that [`Identity`] lists.
    ///
    /// # Panics
    ///
    /// If `name` is not a valid header name.
    pub fn header(self, name: &str) -> Self {
        self.set(name, true)
    }

    /// Stops treating a header as identifying a user. Requests that differ only in this header then share responses. By default,
    /// no header is ignored.
    ///
    /// Use this only for headers that no handler reads. A trailing `*` matches any suffix, as in `x-amzn-oidc-*`. With
    /// [`partition_by`](Self::partition_by), this applies only to requests that have a partition.
    ///
    /// The handler [must check no permission](crate::docs::getting_started#when-handlers-authorize).
    ///
    /// # Panics
    ///
    /// If `name` is not a valid header name.
    pub fn ignore_header(self, name: &str) -> Self {
        self.set(name, false)
    }

    fn set(mut self, name: &str, identifies: bool) -> Self {
        self.headers.push((header_name("Identity", name), identifies));
        self
    }

    /// Ignores cookies by name. A trailing `*` matches any suffix, as in `_ga_*`. Default: only the affinity and bot cookies of
    /// platforms.
    ///
    /// Use this only for cookies that no handler reads, [even to check a
    /// permission](crate::docs::getting_started#when-handlers-authorize).
    ///
    /// If the value of an ignored cookie contains a comma, a space, a quote or JSON, some servers parse it as several cookies.
    /// The layer therefore strips it from any request whose response may be shared. Any other malformed `Cookie` header counts as
    /// identifying a user.
    ///
    /// # Panics
    ///
    /// If a name is not a valid cookie name.
    pub fn ignore_cookies(mut self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        for name in names {
            let name = name.as_ref();
            assert!(cookies::is_name(name), "`Identity::ignore_cookies`: {name:?} is not a valid cookie name");
            self.ignored_cookies.push(name.into());
        }
        self
    }

    /// Shares the response to a request with `Authorization` if it has `public`, `s-maxage` or `must-revalidate`, as RFC 9111
    /// §3.5 allows. Default: off.
    ///
    /// Requests with and without `Authorization` then share responses. Use this only if your handlers set these directives
    /// deliberately, and [check no permission](crate::docs::getting_started#when-handlers-authorize) where they do.
    ///
    /// An error may be caused by a request's credentials, so a request with `Authorization` is less likely to
    /// [evict a stale response](crate::docs::caching#removed-and-locked-pages). A 401 or 407 never evicts, a 404 or 410
    /// counts like a 403, and refusing one client for a minute is not enough.
    pub fn rfc9111_authorization(mut self) -> Self {
        self.rfc9111_authorization = true;
        self
    }

    /// Partitions the cache per user or tenant: requests share responses only if `partition` returns the same bytes for them.
    /// Replaces any earlier partition. Default: no partition.
    ///
    /// Any headers that identify a user must also be equal. To share responses among all users of a tenant or role,
    /// [ignore](Self::ignore_header) those headers.
    ///
    /// Return a user that middleware outside the layer has verified. If you return a raw credential that only the handler verifies, a
    /// revoked credential still receives its cached responses until they expire or a write invalidates them.
    ///
    /// If `partition` returns `None`, the defaults apply, so a request that identifies a user bypasses. So does any request with an
    /// [unknown extension](crate::SingleflightLayer::ignore_extensions), even if `partition` reads it: use
    /// [`partition_by_extension`](Self::partition_by_extension) for that. A response with `private` or `Set-Cookie` is never shared.
    /// Backends store a hash of the bytes.
    pub fn partition_by<T: AsRef<[u8]>>(
        mut self,
        partition: impl Fn(&Parts) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        self.partition = Some(Arc::new(move |head| partition(head).map(|partition| partition.as_ref().to_vec())));
        self.partition_extensions.clear();
        self.partitioning = Partitioning::Set;
        self
    }

    /// Like [`partition_by`](Self::partition_by), for a user or a tenant that outer middleware has left in an extension of the type `E`.
    /// A request without that extension has no partition. Default: no partition.
    ///
    /// A request that receives a partition may have this extension, so the bytes must cover all that handlers read from it. Any other
    /// [unknown extension](crate::SingleflightLayer::ignore_extensions) still makes it bypass: a page that also depends on a `User`
    /// is never shared within a `Tenant`.
    ///
    /// This divides an earlier partition further. A request then has a partition only if each closure returns one.
    ///
    /// ```
    /// # use tower_singleflight::Identity;
    /// # #[derive(Clone)] struct Tenant(String);
    /// # #[derive(Clone)] struct User { id: u64 }
    /// let per_tenant = Identity::new().partition_by_extension(|_, Tenant(name)| Some(name.clone()));
    /// let per_user = per_tenant.clone().partition_by_extension(|_, user: &User| Some(user.id.to_string()));
    /// ```
    pub fn partition_by_extension<E: Send + Sync + 'static, T: AsRef<[u8]>>(
        mut self,
        partition: impl Fn(&Parts, &E) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        let earlier = self.partition.take();
        self.partition = Some(Arc::new(move |head| {
            let own = partition(head, head.extensions.get()?)?;
            let Some(earlier) = &earlier else { return Some(own.as_ref().to_vec()) };
            Some(Key::builder(earlier(head)?).part(own).finish().canonical().to_vec())
        }));
        self.partition_extensions.push(type_name::<E>());
        self.partitioning = Partitioning::Set;
        self
    }

    pub(crate) fn partitioning(&self) -> Partitioning {
        self.partitioning
    }

    /// Returns whether a request bypasses if it has an unknown extension.
    pub(crate) fn checks_extensions(&self) -> bool {
        self.partitioning != Partitioning::Waived
    }

    /// Returns whether a partition stands for the extension with this name.
    #[inline]
    pub(crate) fn partitions_by(&self, name: &str) -> bool {
        self.partition_extensions.contains(&name)
    }

    /// Notes the caller if this identity drops the partition of the identity that it replaces. `public` is a setting of the layer, and stays.
    #[track_caller]
    pub(crate) fn replacing(mut self, original: &Self) -> Self {
        self.is_public = original.is_public;
        if let (Partitioning::Unset, Partitioning::Set | Partitioning::Dropped(_)) =
            (self.partitioning, original.partitioning)
        {
            self.partitioning = Partitioning::Dropped(Location::caller());
        }
        self
    }

    /// Removes the ignored cookies in which a server may find another cookie, such as `_ga=1, sid=2`.
    pub(crate) fn remove_ambiguous_cookies(&self, head: &mut Parts) -> SentCookies {
        let headers = &mut head.headers;
        let ignored = &self.ignored_cookies;
        if self.is_public
            || !headers.get_all(COOKIE).iter().any(|line| cookies::has_ambiguous(ignored, line.as_bytes()))
        {
            return SentCookies { are_changed: false };
        }

        let sent: Vec<_> = headers.get_all(COOKIE).iter().cloned().collect();
        headers.remove(COOKIE);
        for line in &sent {
            if let Some(rest) = cookies::without_ambiguous(ignored, line.as_bytes()) {
                let mut rest = HeaderValue::from_bytes(&rest).expect("parts of a header are a valid header");
                rest.set_sensitive(line.is_sensitive());
                headers.append(COOKIE, rest);
            }
        }
        SentHeaders::note(head, COOKIE, sent);
        SentCookies { are_changed: true }
    }

    /// Returns the names of the cookies in a line that are not ignored, and `None` for text without a valid name.
    pub(crate) fn unignored_cookies<'l>(&self, line: &'l HeaderValue) -> impl Iterator<Item = Option<&'l str>> {
        cookies::unignored(&self.ignored_cookies, line.as_bytes())
    }

    /// Returns the suffix of the key for the partition of a request.
    pub(crate) fn partition(&self, head: &Parts) -> Option<Vec<u8>> {
        let partition = self.partition.as_ref()?(head)?;
        // Otherwise the closure could switch off the guard on a header that it does not read.
        let mut lines: Vec<_> = self.identifying_lines(&head.headers).collect();
        lines.sort_by_key(|(name, _)| name.as_str());
        let key = lines.into_iter().fold(Key::builder("partition").part(partition), |key, (name, line)| {
            let values = match *name {
                COOKIE => cookies::without(&self.ignored_cookies, line.as_bytes()),
                _ => vec![line.as_bytes()],
            };
            key.part(name).group(values)
        });
        Some([DOMAIN, &Sha256::digest(key.finish().canonical())].concat())
    }

    /// Returns whether the settings keep a header out of the key: it is ignored, or identifies a user and is dealt with as such.
    pub(super) fn covers(&self, name: &HeaderName, has_partition: bool) -> bool {
        self.setting(name).is_some_and(|identifies| identifies || has_partition || self.partition.is_none())
    }

    /// Returns whether all headers that identify a user are among `names`.
    pub(super) fn is_known_from(&self, names: &[HeaderName], headers: &HeaderMap) -> bool {
        headers.iter().all(|(name, line)| !self.needs_key(name, line) || names.contains(name))
    }

    /// Returns whether a request with this line and without a partition shares responses only if the line is in its key.
    pub(super) fn needs_key(&self, name: &HeaderName, line: &HeaderValue) -> bool {
        self.is_identified_by(name, line) || self.is_ignored_for_partition(name)
    }

    /// Returns whether a header is ignored because the partition replaces it. A request without a partition has no such
    /// replacement, so the header counts.
    pub(crate) fn is_ignored_for_partition(&self, name: &HeaderName) -> bool {
        self.partition.is_some() && self.setting(name) == Some(false) && HeaderKind::of(name) == HeaderKind::Identity
    }

    fn identifying_lines<'h>(&self, headers: &'h HeaderMap) -> impl Iterator<Item = (&'h HeaderName, &'h HeaderValue)> {
        headers.iter().filter(|(name, line)| !self.is_public && self.is_identified_by(name, line))
    }

    /// Returns whether the application has named a header as one that identifies a user.
    pub(super) fn adds(&self, name: &HeaderName) -> bool {
        self.setting(name) == Some(true)
    }

    /// Returns whether a login might accept a request because of this line. That includes the credentials that are ignored for the key.
    pub(super) fn may_authenticate(&self, name: &HeaderName, line: &HeaderValue) -> bool {
        match *name {
            COOKIE => !cookies::are_all_ignored(&self.ignored_cookies, line.as_bytes()),
            _ => HeaderKind::of(name) == HeaderKind::Identity || self.adds(name),
        }
    }

    /// Returns whether this line of a request identifies a user.
    pub(super) fn is_identified_by(&self, name: &HeaderName, line: &HeaderValue) -> bool {
        self.kind_of(name) == HeaderKind::Identity
            && match *name {
                AUTHORIZATION => !self.rfc9111_authorization || self.adds(name),
                COOKIE => !cookies::are_all_ignored(&self.ignored_cookies, line.as_bytes()),
                _ => !is_workload(name, line) || self.adds(name),
            }
    }

    /// Returns the kind of a header, with the settings of the application.
    fn kind_of(&self, name: &HeaderName) -> HeaderKind {
        self.adjust(name, HeaderKind::of(name))
    }

    /// Returns the kind of a header whose name alone reveals `kind`, with the settings of the application.
    pub(super) fn adjust(&self, name: &HeaderName, kind: HeaderKind) -> HeaderKind {
        match (self.setting(name), kind) {
            (Some(false), _) => HeaderKind::Other,
            (Some(true), kind) if kind != HeaderKind::Override => HeaderKind::Identity,
            (_, kind) => kind,
        }
    }

    fn setting(&self, name: &HeaderName) -> Option<bool> {
        let applies = |(header, identifies): &&(HeaderName, bool)| match header.as_str().strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => header == name || *identifies && is_alias(header, name),
        };
        self.headers.iter().rfind(applies).map(|(_, identifies)| *identifies)
    }

    /// Returns whether the response to a request with these headers is shared only if it permits that.
    pub(crate) fn has_credentials(&self, headers: &HeaderMap) -> bool {
        self.rfc9111_authorization && headers.contains_key(AUTHORIZATION)
    }
}

/// Undoes [`Identity::remove_ambiguous_cookies`].
#[must_use]
pub(crate) struct SentCookies {
    are_changed: bool,
}

impl SentCookies {
    /// Gives a request that shares nothing its cookies back.
    pub(crate) fn restore(self, head: &mut Parts) {
        if self.are_changed {
            SentHeaders::restore(head);
        }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("headers", &self.headers)
            .field("ignored_cookies", &self.ignored_cookies)
            .field("rfc9111_authorization", &self.rfc9111_authorization)
            .field("is_public", &self.is_public)
            .finish_non_exhaustive()
    }
}

/// Returns whether a server may read both headers as one, because `_` counts as `-`, and in PHP `.` too.
fn is_alias(one: &HeaderName, other: &HeaderName) -> bool {
    let (one, other) = (one.as_str().as_bytes(), other.as_str().as_bytes());
    let is_separator = |letter: &u8| !letter.is_ascii_alphanumeric();
    let is_same = |(one, other): (&u8, &u8)| one == other || is_separator(one) && is_separator(other);
    one.len() == other.len() && one.iter().zip(other).all(is_same)
}

#[cfg(test)]
mod tests;
