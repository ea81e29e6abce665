//! Finds the client address of a request: the other end of its connection or, behind a trusted proxy, the address that
//! the proxy reports.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::{HeaderMap, HeaderName, header::FORWARDED};
use onceward_dispatch::Cidr;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

pub fn is_trusted_proxy(trusted: &[Cidr], address: IpAddr) -> bool {
    let address = address.to_canonical();
    trusted.iter().any(|range| range.contains(&address))
}

/// Returns the client address of a request that `peer` sent. Each proxy appends its caller's address on the right. So
/// the forwarding headers are read from the right, and only as far as trusted proxies wrote them. The client may have
/// forged the rest.
///
/// Common proxies write either `Forwarded` or `X-Forwarded-For`, and pass the other one on unchanged. If the two
/// disagree, either may be forged, so the proxy itself counts as the client.
pub fn client_address(trusted: &[Cidr], peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    let peer = peer.to_canonical();
    if !is_trusted_proxy(trusted, peer) {
        return peer;
    }
    let named = |header: HeaderName, read: fn(&str) -> Option<IpAddr>| {
        headers.contains_key(&header).then(|| {
            let values = headers.get_all(header).into_iter().rev();
            let elements = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
            let elements = elements.map(|element| element.trim_ascii()).filter(|element| !element.is_empty());
            nearest_untrusted_address(trusted, peer, elements.map(|element| read(std::str::from_utf8(element).ok()?)))
        })
    };
    match (named(FORWARDED, parse_forwarded_for), named(X_FORWARDED_FOR, parse_address)) {
        (Some(one), Some(other)) if one != other => peer,
        (Some(client), _) | (None, Some(client)) => client,
        (None, None) => peer,
    }
}

/// Returns the nearest address that is not a trusted proxy. `callers` are ordered from the nearest to the farthest, and
/// each was reported by the one before. `None` is an entry that could not be parsed.
fn nearest_untrusted_address(trusted: &[Cidr], peer: IpAddr, callers: impl Iterator<Item = Option<IpAddr>>) -> IpAddr {
    let mut client = peer;
    for caller in callers {
        match caller {
            Some(caller) if is_trusted_proxy(trusted, client) => client = caller.to_canonical(),
            _ => break,
        }
    }
    client
}

/// Parses the address in an element of `Forwarded` (RFC 7239), like `for="[2001:db8::1]:4711";proto=https`. Returns
/// `None` if any part of the element is malformed, because a client may influence the parts other than `for`.
fn parse_forwarded_for(element: &str) -> Option<IpAddr> {
    let mut client = None;
    for pair in element.split(';') {
        let (name, value) = pair.trim().split_once('=')?;
        let value = match value.strip_prefix('"') {
            Some(quoted) => quoted.strip_suffix('"')?,
            None => value,
        };
        if value.contains(['"', '\\']) {
            return None;
        }
        if name.eq_ignore_ascii_case("for") && client.replace(value).is_some() {
            return None;
        }
    }
    parse_address(client?)
}

/// Parses an address, with or without a port: `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]:80`.
fn parse_address(text: &str) -> Option<IpAddr> {
    let host = match (text.strip_prefix('['), text.split_once(':')) {
        (Some(bracketed), _) => bracketed.split_once(']')?.0,
        (None, Some((host, port))) if !port.contains(':') => host,
        _ => text,
    };
    host.parse().ok()
}

/// Returns the network that counts as one client: an IPv4 address, or the /64 of an IPv6 address, because one customer
/// has a whole /64.
pub fn client_network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    const PROXY: &str = "10.0.0.1";

    /// Returns the client address for the given headers, each written like `XFF 192.0.2.1`. Proxies in 10.0.0.0/8 are
    /// trusted.
    fn client(peer: &str, lines: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_once(' ').expect("a name and a value");
            let name = if name == "XFF" { X_FORWARDED_FOR } else { FORWARDED };
            headers.append(name, HeaderValue::from_str(value).expect("valid"));
        }
        let trusted = ["10.0.0.0/8", "2001:db8:1::/48"].map(|range| range.parse().expect("a range"));
        client_address(&trusted, peer.parse().expect("an address"), &headers).to_string()
    }

    #[test]
    fn only_forwarded_addresses_written_by_trusted_proxies_are_used() {
        for (peer, lines, expected) in [
            ("192.0.2.9", &["XFF 192.0.2.1"][..], "192.0.2.9"),
            ("192.0.2.9", &["Forwarded for=192.0.2.1"], "192.0.2.9"),
            (PROXY, &[], PROXY),
            ("::ffff:10.0.0.1", &["XFF 192.0.2.1"], "192.0.2.1"),
            (PROXY, &["XFF 192.0.2.1"], "192.0.2.1"),
            (PROXY, &["XFF 6.6.6.6, 192.0.2.1"], "192.0.2.1"),
            (PROXY, &["XFF 6.6.6.6, 192.0.2.1, 10.0.0.2,"], "192.0.2.1"),
            (PROXY, &["XFF 6.6.6.6", "XFF 192.0.2.1", "XFF 10.0.0.2"], "192.0.2.1"),
            (PROXY, &["XFF 10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            (PROXY, &["XFF 192.0.2.1:4711"], "192.0.2.1"),
            (PROXY, &["XFF 2001:db8::1"], "2001:db8::1"),
            (PROXY, &["XFF [2001:db8::1]:80, 2001:db8:1::5"], "2001:db8::1"),
            (PROXY, &["XFF 6.6.6.6, unknown"], PROXY),
            (PROXY, &["XFF 6.6.6.6, unknown, 10.0.0.2"], "10.0.0.2"),
            (PROXY, &["Forwarded for=6.6.6.6, for=192.0.2.1;proto=https;by=10.0.0.1"], "192.0.2.1"),
            (PROXY, &["Forwarded proto=http; For=\"[2001:db8::1]:4711\""], "2001:db8::1"),
            (PROXY, &["Forwarded for=\"_hidden\", for=\"10.0.0.2\""], "10.0.0.2"),
            // An unclosed quote from the client does not swallow the element that the proxy appends.
            (PROXY, &["Forwarded for=\"6.6.6.6, for=192.0.2.1"], "192.0.2.1"),
            // The proxy copies the client's Host, which is crafted to look like another element.
            (PROXY, &["Forwarded for=192.0.2.1;host=\"a,for=6.6.6.6;b=\""], PROXY),
            (PROXY, &["Forwarded for=192.0.2.1;host=\"a;for=6.6.6.6\""], PROXY),
            (PROXY, &["Forwarded for=192.0.2.1;host=a;for=6.6.6.6"], PROXY),
            // The proxy wrote one of the headers, and the client wrote the other.
            (PROXY, &["Forwarded for=192.0.2.1", "XFF 6.6.6.6"], PROXY),
            (PROXY, &["Forwarded for=192.0.2.1", "XFF 192.0.2.1"], "192.0.2.1"),
        ] {
            assert_eq!(client(peer, lines), expected, "{peer} {lines:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_forwarding_headers_do_not_panic(value in "[ -~]{0,80}", other in r#"(for=|"|,|;|\[|\]|:|=|\\|1\.1\.1\.1){0,20}"#) {
            client(PROXY, &[&format!("XFF {value}")]);
            client(PROXY, &[&format!("Forwarded {other}"), &format!("Forwarded {value}")]);
        }
    }
}
