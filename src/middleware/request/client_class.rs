//! The classes by which a client's address and browser count in the default key. Their texts are part of stored keys.
//!
//! Each class begins with a control character, which no header value contains, so a client cannot send the name of a class.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::LazyLock,
};

use memchr::memmem::Finder;

/// Returns `None` for text that is no address.
pub(super) fn address_class(text: &[u8]) -> Option<&'static [u8]> {
    // RFC 7239 §6.3.
    if text.starts_with(b"_") {
        return Some(b"\0obfuscated");
    }
    Some(match parse_address(str::from_utf8(text).ok()?)?.to_canonical() {
        IpAddr::V4(address) => ipv4_range(address),
        IpAddr::V6(address) => ipv6_range(address),
    })
}

fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = || Some(text.parse::<SocketAddr>().ok()?.ip());
    // CloudFront appends the port to an IPv6 address without brackets.
    let with_bare_port = || {
        let (address, port) = text.rsplit_once(':')?;
        port.parse::<u16>().ok().and(address.parse().ok())
    };
    text.trim_matches(['[', ']']).parse().ok().or_else(with_port).or_else(with_bare_port)
}

/// The addresses of strangers, in both families. The ranges for documentation belong here, because tests use them for strangers.
const GLOBAL: &[u8] = b"\0global";

/// Each range that the internet does not route has its own class, because a handler may trust a VPN's range and not the cluster's.
fn ipv4_range(address: Ipv4Addr) -> &'static [u8] {
    match address.octets() {
        [0, ..] => b"\x000/8",
        [10, ..] => b"\x0010/8",
        [100, 64..128, ..] => b"\x00100.64/10",
        [127, ..] => b"\x00127/8",
        [169, 254, ..] => b"\x00169.254/16",
        [172, 16..32, ..] => b"\x00172.16/12",
        [192, 0, 0, _] => b"\x00192.0.0/24",
        [192, 168, ..] => b"\x00192.168/16",
        [198, 18..20, ..] => b"\x00198.18/15",
        [224..240, ..] => b"\x00224/4",
        [240..=255, ..] => b"\x00240/4",
        _ => GLOBAL,
    }
}

fn ipv6_range(address: Ipv6Addr) -> &'static [u8] {
    match address.segments() {
        [0, 0, 0, 0, 0, 0, 0, 1] => b"\0::1",
        [0x64, 0xff9b, 1, ..] => b"\x0064:ff9b:1::/48",
        [0x2001, 2, 0, ..] => b"\x002001:2::/48",
        // The second range has the translated addresses of IPv4 clients.
        [0x2000..0x4000, ..] | [0x64, 0xff9b, 0, ..] => GLOBAL,
        [0xfc00..0xfe00, ..] => b"\0fc00::/7",
        [0xfe80..0xfec0, ..] => b"\0fe80::/10",
        [0xfec0..0xff00, ..] => b"\0fec0::/10",
        _ => b"\0reserved",
    }
}

/// Returns the system of a browser and whether it is mobile, or `None` for any other agent.
pub(super) fn browser_class(agent: &[u8]) -> Option<[&'static [u8]; 2]> {
    // Many bots begin like a browser, and then add their name or their address.
    const SIGNS_OF_A_BOT: [&str; 9] =
        ["bot", "compatible", "crawl", "google", "headless", "http", "lighthouse", "preview", "spider"];
    // The first match counts, because Android also names Linux, and an iPhone "Mac OS X".
    const SYSTEMS: [&str; 12] = [
        "windows",
        "iphone",
        "ipad",
        "ipod",
        "android",
        "macintosh",
        "mac os",
        "cros ",
        "bsd",
        "linux",
        "x11",
        "harmony",
    ];

    // Preparing a search takes several times as long as the search.
    static FINDERS: LazyLock<([Finder<'_>; 9], Finder<'_>, [Finder<'_>; 12])> =
        LazyLock::new(|| (SIGNS_OF_A_BOT.map(Finder::new), Finder::new("mobi"), SYSTEMS.map(Finder::new)));
    let (bots, mobile, systems) = &*FINDERS;

    let agent = str::from_utf8(agent.strip_prefix(b"Mozilla/")?).ok()?.to_ascii_lowercase();
    let is_named = |word: &Finder<'_>| word.find(agent.as_bytes()).is_some();
    if bots.iter().any(is_named) {
        return None;
    }
    let size: &[u8] = if is_named(mobile) { b"\0mobile " } else { b"\0desktop " };
    let system = systems.iter().position(is_named).map_or("other", |system| SYSTEMS[system]);
    Some([size, system.as_bytes()])
}
