//! Protection against server-side request forgery (SSRF): decides which IP addresses webhooks may connect to, and which
//! URLs an endpoint may have.
//!
//! Every address is checked in its canonical form, so that no alternative notation bypasses the check. The sender
//! resolves host names itself, and connects only to the addresses that were checked.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use onceward_core::webhooks::bounds::URL_BYTES_MAX;
use url::{Host, ParseError, Url};

/// A range of addresses in CIDR notation.
pub use ipnet::IpNet as Cidr;

/// Ranges that no public receiver has, from the special-purpose registries of
/// [IANA](https://www.iana.org/assignments/iana-ipv4-special-registry). The first one that contains an address
/// describes it.
const SPECIAL_V4: [(Ipv4Addr, u8, &str); 17] = [
    (Ipv4Addr::new(0, 0, 0, 0), 8, "an address of \"this network\""),
    (Ipv4Addr::new(10, 0, 0, 0), 8, "a private address"),
    (Ipv4Addr::new(100, 64, 0, 0), 10, "an address behind a carrier's NAT"),
    (Ipv4Addr::new(127, 0, 0, 0), 8, "a loopback address"),
    // This address looks public, but the host of every virtual machine on Azure answers it.
    (Ipv4Addr::new(168, 63, 129, 16), 32, "the address of a cloud's host agent"),
    (Ipv4Addr::new(169, 254, 0, 0), 16, "a link-local address"),
    (Ipv4Addr::new(172, 16, 0, 0), 12, "a private address"),
    (Ipv4Addr::new(192, 0, 0, 0), 24, "an address for protocol assignments"),
    (Ipv4Addr::new(192, 0, 2, 0), 24, "an address for documentation"),
    (Ipv4Addr::new(192, 88, 99, 0), 24, "an address of 6to4 relays"),
    (Ipv4Addr::new(192, 168, 0, 0), 16, "a private address"),
    (Ipv4Addr::new(198, 18, 0, 0), 15, "an address for benchmarks"),
    (Ipv4Addr::new(198, 51, 100, 0), 24, "an address for documentation"),
    (Ipv4Addr::new(203, 0, 113, 0), 24, "an address for documentation"),
    (Ipv4Addr::new(224, 0, 0, 0), 4, "a multicast address"),
    (Ipv4Addr::BROADCAST, 32, "the broadcast address"),
    (Ipv4Addr::new(240, 0, 0, 0), 4, "a reserved address"),
];

/// The IPv6 ranges that no public receiver has. Ranges that embed an IPv4 address are blocked entirely, except
/// IPv4-mapped addresses, which are treated as their IPv4 address. If an operator allows such a range, the embedded
/// IPv4 address is checked too.
const SPECIAL_V6: [(Ipv6Addr, u8, &str); 17] = [
    (Ipv6Addr::UNSPECIFIED, 128, "the unspecified address"),
    (Ipv6Addr::LOCALHOST, 128, "a loopback address"),
    (Ipv6Addr::UNSPECIFIED, 96, "an IPv4-compatible address"),
    (Ipv6Addr::new(0, 0, 0, 0, 0xffff, 0, 0, 0), 96, "an IPv4-translated address"),
    (Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0), 96, "an address of NAT64"),
    (Ipv6Addr::new(0x64, 0xff9b, 1, 0, 0, 0, 0, 0), 48, "an address of NAT64"),
    (Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0), 64, "a discarded address"),
    (Ipv6Addr::new(0x2001, 0, 0, 0, 0, 0, 0, 0), 32, "a Teredo address"),
    (Ipv6Addr::new(0x2001, 0, 0, 0, 0, 0, 0, 0), 23, "an address for protocol assignments"),
    (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32, "an address for documentation"),
    (Ipv6Addr::new(0x2002, 0, 0, 0, 0, 0, 0, 0), 16, "a 6to4 address"),
    (Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0), 20, "an address for documentation"),
    (Ipv6Addr::new(0x5f00, 0, 0, 0, 0, 0, 0, 0), 16, "an address of segment routing"),
    (Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0), 7, "a private address"),
    (Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10, "a link-local address"),
    (Ipv6Addr::new(0xfec0, 0, 0, 0, 0, 0, 0, 0), 10, "a site-local address"),
    (Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8, "a multicast address"),
];

/// The IPv6 range that contains all public addresses.
const GLOBAL_V6: (Ipv6Addr, u8) = (Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0), 3);

/// An IP address that webhooks may not connect to, and a description of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockedAddress {
    pub address: IpAddr,
    pub kind: &'static str,
}

impl fmt::Display for BlockedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}: not allowed, unless the setting webhooks.allow_private has it", self.address, self.kind)
    }
}

/// The reason why an endpoint's URL is rejected. Each message completes the sentence "the url …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("has {0} bytes; at most {URL_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("must not contain spaces or control characters")]
    Characters,
    #[error("is not a URL: {0}")]
    Malformed(ParseError),
    #[error("must begin with https:// or http://")]
    Scheme,
    #[error("must begin with https://")]
    HttpsOnly,
    #[error("must not have port 0")]
    Port,
    #[error("points to an address that webhooks may not reach: {0}")]
    Address(BlockedAddress),
    /// The host name resolves only to blocked addresses. They are not listed, because the caller must not learn about
    /// this node's network.
    #[error(
        "points to {0}, which has no address that webhooks may reach: it must resolve to a public one, or one in the setting webhooks.allow_private"
    )]
    Name(String),
}

/// The operator's rules for which IP addresses and URLs webhooks may reach.
#[derive(Debug, Clone, Default)]
pub struct SsrfGuard {
    /// Ranges that webhooks may reach although they aren't public.
    pub allow: Vec<Cidr>,
    pub https_only: bool,
}

impl SsrfGuard {
    /// Checks that webhooks may connect to `address`. Returns its canonical form, in which an IPv4-mapped address
    /// becomes the IPv4 address.
    pub fn check_address(&self, address: IpAddr) -> Result<IpAddr, BlockedAddress> {
        let address = address.to_canonical();
        match non_public_kind(address) {
            Some(kind) if !self.allow.iter().any(|range| range.contains(&address)) => {
                Err(BlockedAddress { address, kind })
            }
            _ => {
                embedded_ipv4(address)
                    .into_iter()
                    .try_for_each(|inner| self.check_address(IpAddr::V4(inner)).map(drop))?;
                Ok(address)
            }
        }
    }

    /// Returns the allowed ones among `addresses`, in order. If there are none, returns why the first was blocked, or
    /// `None` for an empty list.
    pub(crate) fn allowed_addresses(&self, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, Option<BlockedAddress>> {
        let mut refused = None;
        let vetted = addresses.iter().filter_map(|&address| match self.check_address(address) {
            Ok(address) => Some(address),
            Err(why) => {
                refused.get_or_insert(why);
                None
            }
        });
        let vetted: Vec<IpAddr> = vetted.collect();
        if vetted.is_empty() { Err(refused) } else { Ok(vetted) }
    }

    /// Checks the URL of an endpoint, as far as that is possible without resolving its name.
    pub fn check_url(&self, text: &str) -> Result<Url, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong(text.len()));
        }
        // The parser would drop them silently, and the endpoint would have another URL than the one shown.
        if text.chars().any(|char| char.is_control() || char.is_whitespace()) {
            return Err(UrlError::Characters);
        }
        let url = Url::parse(text).map_err(|error| match error {
            ParseError::RelativeUrlWithoutBase => UrlError::Scheme,
            other => UrlError::Malformed(other),
        })?;
        match url.scheme() {
            "https" => {}
            "http" if self.https_only => return Err(UrlError::HttpsOnly),
            "http" => {}
            _ => return Err(UrlError::Scheme),
        }
        if url.port() == Some(0) {
            return Err(UrlError::Port);
        }
        self.check_host(&url)?;
        Ok(url)
    }

    fn check_host(&self, url: &Url) -> Result<(), UrlError> {
        let address = match url.host() {
            None => return Err(UrlError::Malformed(ParseError::EmptyHost)),
            Some(Host::Ipv4(address)) => IpAddr::V4(address),
            Some(Host::Ipv6(address)) => IpAddr::V6(address),
            Some(Host::Domain(name)) if is_local_name(name) => {
                let local = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
                return self.check_name(name, &local);
            }
            Some(Host::Domain(_)) => return Ok(()),
        };
        self.check_address(address).map(drop).map_err(UrlError::Address)
    }

    /// Rejects a host name that resolves to addresses of which none is allowed.
    pub(crate) fn check_name(&self, name: &str, addresses: &[IpAddr]) -> Result<(), UrlError> {
        match self.allowed_addresses(addresses) {
            Err(Some(_)) => Err(UrlError::Name(name.to_owned())),
            Err(None) | Ok(_) => Ok(()),
        }
    }
}

/// Returns whether the name always means the local host, whatever a resolver says ([RFC
/// 6761](https://www.rfc-editor.org/rfc/rfc6761#section-6.3)). The URL parser has already lower-cased it.
fn is_local_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    name == "localhost" || name.ends_with(".localhost")
}

/// Returns a description of a non-public address, or `None` for a public one.
fn non_public_kind(address: IpAddr) -> Option<&'static str> {
    match address {
        IpAddr::V4(address) => {
            let has = |net: Ipv4Addr, len: u8| (address.to_bits() ^ net.to_bits()).leading_zeros() >= u32::from(len);
            SPECIAL_V4.iter().find(|(net, len, _)| has(*net, *len)).map(|(_, _, kind)| *kind)
        }
        IpAddr::V6(address) => {
            let has = |net: Ipv6Addr, len: u8| (address.to_bits() ^ net.to_bits()).leading_zeros() >= u32::from(len);
            let named = SPECIAL_V6.iter().find(|(net, len, _)| has(*net, *len)).map(|(_, _, kind)| *kind);
            named.or_else(|| (!has(GLOBAL_V6.0, GLOBAL_V6.1)).then_some("not a public address"))
        }
    }
}

/// Returns the IPv4 addresses embedded in an IPv6 address, to which a translating gateway may connect.
fn embedded_ipv4(address: IpAddr) -> Vec<Ipv4Addr> {
    let IpAddr::V6(address) = address else { return Vec::new() };
    let bytes = address.octets();
    let read = |offsets: [usize; 4]| Ipv4Addr::from(offsets.map(|offset| bytes[offset]));
    let last = read([12, 13, 14, 15]);
    match address.segments() {
        // `::` and `::1` only look like IPv4-compatible addresses.
        [0, 0, 0, 0, 0, 0, 0, ..=1] => Vec::new(),
        // IPv4-compatible, IPv4-translated, NAT64.
        [0, 0, 0, 0, 0, 0, ..] | [0, 0, 0, 0, 0xffff, 0, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..] => vec![last],
        // Local-use NAT64. The gateway's prefix length is unknown, so the embedded address is checked for each possible
        // one (RFC 6052, 2.2). Trailing zeros indicate a shorter prefix.
        [0x64, 0xff9b, 1, ..] => {
            let by_prefix = [[6, 7, 9, 10], [7, 9, 10, 11], [9, 10, 11, 12]].into_iter();
            let possible = by_prefix.filter(|offsets| bytes[offsets[3] + 1..].iter().all(|byte| *byte == 0)).map(read);
            possible.chain([last]).filter(|inner| !inner.is_unspecified()).collect()
        }
        // 6to4 contains its gateway. Teredo contains its server, and its client with inverted bits.
        [0x2002, ..] => vec![read([2, 3, 4, 5])],
        [0x2001, 0, ..] => vec![read([4, 5, 6, 7]), Ipv4Addr::from_bits(!last.to_bits())],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(allow: &[&str]) -> SsrfGuard {
        SsrfGuard { allow: allow.iter().map(|range| range.parse().unwrap()).collect(), https_only: false }
    }

    fn refusal(text: &str) -> Option<&'static str> {
        guard(&[]).check_address(text.parse().unwrap()).err().map(|refused| refused.kind)
    }

    #[test]
    fn every_special_range_is_refused_from_its_first_to_its_last_address() {
        for (net, len, kind) in SPECIAL_V4 {
            let last = Ipv4Addr::from_bits(net.to_bits() | u32::MAX.checked_shr(u32::from(len)).unwrap_or(0));
            for address in [net, last] {
                assert!(refusal(&address.to_string()).is_some(), "{address} of {net}/{len}");
                assert_eq!(refusal(&format!("::ffff:{address}")), refusal(&address.to_string()), "mapped {address}");
            }
            assert_eq!(refusal(&net.to_string()), Some(kind));
        }
        for (net, len, kind) in SPECIAL_V6 {
            let last = Ipv6Addr::from_bits(net.to_bits() | u128::MAX.checked_shr(u32::from(len)).unwrap_or(0));
            if kind != "an IPv4-compatible address" {
                assert!(refusal(&net.to_string()).is_some(), "{net}/{len}");
            }
            assert!(refusal(&last.to_string()).is_some(), "{last} of {net}/{len}");
        }
    }

    #[test]
    fn blocked_address_is_described_by_its_kind() {
        for (address, kind) in [
            ("127.0.0.1", "a loopback address"),
            ("::1", "a loopback address"),
            ("::ffff:127.0.0.1", "a loopback address"),
            ("::ffff:10.1.2.3", "a private address"),
            ("0.0.0.0", "an address of \"this network\""),
            ("169.254.169.254", "a link-local address"),
            ("168.63.129.16", "the address of a cloud's host agent"),
            ("172.31.255.255", "a private address"),
            ("100.127.255.255", "an address behind a carrier's NAT"),
            ("255.255.255.255", "the broadcast address"),
            ("::7f00:1", "an IPv4-compatible address"),
            ("64:ff9b::7f00:1", "an address of NAT64"),
            ("64:ff9b:1::a00:1", "an address of NAT64"),
            ("2002:7f00:1::", "a 6to4 address"),
            ("2001:0:5ef5:79fd::1", "a Teredo address"),
            ("fd00::1", "a private address"),
            ("fe80::1", "a link-local address"),
            ("4000::1", "not a public address"),
            ("1::1", "not a public address"),
        ] {
            assert_eq!(refusal(address), Some(kind), "{address}");
        }
    }

    #[test]
    fn public_addresses_adjacent_to_special_ranges_are_allowed() {
        for address in [
            "1.1.1.1",
            "9.255.255.255",
            "11.0.0.0",
            "100.63.255.255",
            "100.128.0.0",
            "126.255.255.255",
            "128.0.0.0",
            "168.63.129.15",
            "168.63.129.17",
            "169.253.255.255",
            "172.15.255.255",
            "172.32.0.0",
            "192.0.1.0",
            "192.88.98.255",
            "192.167.255.255",
            "198.17.255.255",
            "198.20.0.0",
            "223.255.255.255",
            "::ffff:8.8.8.8",
            "2606:4700::1111",
            "2001:200::1",
            "2003::1",
            "2a00::1",
        ] {
            assert_eq!(refusal(address), None, "{address}");
        }
    }

    #[test]
    fn allow_list_covers_ipv4_mapped_form_but_no_other_address() {
        let guard = guard(&["127.0.0.0/8", "fd00:1::/32"]);
        let vet = |text: &str| guard.check_address(text.parse().unwrap());
        assert_eq!(vet("::ffff:127.0.0.1"), Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(vet("127.9.9.9").is_ok() && vet("fd00:1::5").is_ok());
        for other in ["::1", "fd00:2::5", "10.0.0.1", "::ffff:10.0.0.1", "::127.0.0.1"] {
            assert!(vet(other).is_err(), "{other}");
        }
        let said = vet("10.0.0.1").unwrap_err().to_string();
        assert_eq!(
            said,
            "10.0.0.1 is a private address: not allowed, unless the setting webhooks.allow_private has it"
        );
    }

    #[test]
    fn embedded_ipv4_address_is_checked_even_if_its_ipv6_range_is_allowed() {
        let forms = ["64:ff9b::/96", "64:ff9b:1::/48", "2002::/16", "2001::/32", "::/96", "::ffff:0:0:0/96"];
        let allowing = guard(&forms);
        let vet =
            |text: &str| allowing.check_address(text.parse().unwrap()).map_err(|refused| refused.address.to_string());
        for (inner, carriers) in [
            ("10.0.0.1", ["64:ff9b::a00:1", "64:ff9b:1::a00:1", "64:ff9b:1:a00:0:100::", "2002:a00:1::5"]),
            (
                "169.254.169.254",
                ["64:ff9b::a9fe:a9fe", "64:ff9b:1:a9:fe:a9fe::", "2002:a9fe:a9fe::", "::ffff:0:a9fe:a9fe"],
            ),
            ("127.0.0.1", ["::7f00:1", "64:ff9b:1:5::7f00:1", "2001:0:7f00:1::f7f7:f7f7", "2001:0:808:808::80ff:fffe"]),
        ] {
            for carrier in carriers {
                assert_eq!(vet(carrier), Err(inner.to_owned()), "{carrier}");
            }
        }
        for public in ["64:ff9b::808:808", "64:ff9b:1::808:808", "2002:808:808::1", "2001:0:808:808::f7f7:f7f7"] {
            assert!(vet(public).is_ok(), "{public}");
        }
        let inner_too = guard(&["64:ff9b::/96", "10.0.0.0/8"]);
        assert!(inner_too.check_address("64:ff9b::a00:1".parse().unwrap()).is_ok());
    }

    /// A private address must not be reachable by another notation, such as other literals and mapped forms.
    #[test]
    fn url_with_private_address_is_rejected_in_every_notation() {
        for host in [
            "127.0.0.1",
            "127.1",
            "127.0.1",
            "2130706433",
            "0x7f000001",
            "0x7f.1",
            "017700000001",
            "0177.0.0.1",
            "127.0.0.1.",
            "%31%32%37.0.0.1",
            "１２７.0.0.1",
            "127。0。0。1",
            "0",
            "0.0.0.0",
            "[::1]",
            "[::]",
            "[::ffff:127.0.0.1]",
            "[::ffff:7f00:1]",
            "[0:0:0:0:0:ffff:10.0.0.1]",
            "[::127.0.0.1]",
            "[64:ff9b::127.0.0.1]",
            "[fe80::1]",
            "localhost",
            "LOCALHOST",
            "localhost.",
            "a.b.localhost",
            "10.0.0.1:80",
            "169.254.169.254",
            "0xa9fea9fe",
        ] {
            for scheme in ["http", "https"] {
                let error = guard(&[]).check_url(&format!("{scheme}://{host}/hook")).unwrap_err();
                assert!(matches!(error, UrlError::Address(_) | UrlError::Name(_)), "{host}: {error}");
            }
        }
        let said = guard(&[]).check_url("http://2130706433/").unwrap_err().to_string();
        assert_eq!(
            said,
            "points to an address that webhooks may not reach: 127.0.0.1 is a loopback address: not allowed, \
             unless the setting webhooks.allow_private has it"
        );
    }

    #[test]
    fn malformed_and_non_http_urls_are_rejected_with_a_reason() {
        let long = format!("https://example.com/{}", "a".repeat(URL_BYTES_MAX));
        for (text, error) in [
            ("", UrlError::Scheme),
            ("example.com/hook", UrlError::Scheme),
            ("/hook", UrlError::Scheme),
            ("ftp://example.com/", UrlError::Scheme),
            ("file:///etc/passwd", UrlError::Scheme),
            ("unix:/tmp/socket", UrlError::Scheme),
            ("https://example.com:0/", UrlError::Port),
            (" https://example.com/", UrlError::Characters),
            ("https://example.com/a\r\nx: y", UrlError::Characters),
            ("https://exa\tmple.com/", UrlError::Characters),
            ("https://", UrlError::Malformed(ParseError::EmptyHost)),
            ("https://[fe80::1%25eth0]/", UrlError::Malformed(ParseError::InvalidIpv6Address)),
            ("https://[::1/", UrlError::Malformed(ParseError::InvalidIpv6Address)),
            ("https://1.2.3.4.5/", UrlError::Malformed(ParseError::InvalidIpv4Address)),
            ("https://256.0.0.1/", UrlError::Malformed(ParseError::InvalidIpv4Address)),
            ("https://example.com:99999/", UrlError::Malformed(ParseError::InvalidPort)),
            (&long, UrlError::TooLong(long.len())),
        ] {
            assert_eq!(guard(&[]).check_url(text), Err(error), "{text}");
        }
    }

    #[test]
    fn ordinary_receiver_urls_are_accepted() {
        let guard = guard(&["127.0.0.0/8"]);
        for text in [
            "https://example.com/webhooks?a=b&c=%20#top",
            "http://example.com",
            "https://example.com:8443/x",
            "https://8.8.8.8/",
            "https://[2606:4700::1111]:8080/",
            "http://127.0.0.1:9000/hook",
            "http://localhost:9000/",
            "https://bücher.example/",
        ] {
            assert!(guard.check_url(text).is_ok(), "{text}");
        }
        let https_only = SsrfGuard { https_only: true, ..guard };
        assert_eq!(https_only.check_url("http://example.com/"), Err(UrlError::HttpsOnly));
        assert!(https_only.check_url("https://example.com/").is_ok());
    }
}
