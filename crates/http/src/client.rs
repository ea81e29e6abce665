//! Finds the client address of a request: the other end of its connection or, behind a trusted proxy, the address that
//! the proxy reports.

use std::{
    iter::Peekable,
    net::{IpAddr, Ipv6Addr},
};

use axum::http::{HeaderMap, HeaderName, header::FORWARDED};
use onceward_dispatch::Cidr;
use onceward_settings::{ForwardedHeader, HttpSettings};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

pub fn is_trusted_proxy(trusted: &[Cidr], address: IpAddr) -> bool {
    let address = address.to_canonical();
    trusted.iter().any(|range| range.contains(&address))
}

/// Returns the client address of a request that `peer` sent. Each proxy appends its caller's address on the right. So
/// the header is read from the right, and only as far as trusted proxies wrote it. The client may have forged the rest.
///
/// Common proxies write either `Forwarded` or `X-Forwarded-For`, and pass the other one on as the client sent it. So
/// only the one that the settings name counts.
pub fn client_address(settings: &HttpSettings, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    let (peer, trusted) = (peer.to_canonical(), settings.trusted_proxies());
    nearest_untrusted_address(trusted, peer, &mut callers(settings, headers).peekable())
}

/// Returns the addresses in the header that the settings name, from the nearest to the farthest. `None` is an entry that
/// could not be parsed.
fn callers(settings: &HttpSettings, headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    addresses_in(headers, believed_header(settings))
}

fn addresses_in(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = Option<IpAddr>> {
    let read = if name == FORWARDED { parse_forwarded_for } else { parse_address };
    let values = headers.get_all(name).into_iter().rev();
    let elements = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
    let elements = elements.map(|element| element.trim_ascii()).filter(|element| !element.is_empty());
    elements.map(move |element| Some(read(std::str::from_utf8(element).ok()?)?.to_canonical()))
}

/// Returns why [`client_address`] is probably the address of a proxy, which all of its clients would share.
pub fn doubt_about_client_address(settings: &HttpSettings, peer: IpAddr, headers: &HeaderMap) -> Option<&'static str> {
    let why = match &settings.trusted_proxies {
        None if is_private(peer) && !is_local_proxy(peer, headers) => {
            "a proxy has forwarded this request, so list it in the node's http.trusted_proxies, or set that to [] if \
             there is none"
        }
        Some(trusted) if is_trusted_proxy(&trusted.0, peer) && !headers.contains_key(believed_header(settings)) => {
            "let its proxy write the header in the node's http.forwarded_header, which is X-Forwarded-For by default"
        }
        Some(trusted) if !trusted.0.is_empty() => doubt_behind_trusted_proxies(settings, peer, headers)?,
        _ => return None,
    };
    [X_FORWARDED_FOR, FORWARDED, X_REAL_IP].iter().any(|name| headers.contains_key(name)).then_some(why)
}

/// Returns whether a proxy on this machine forwards for a client on this machine, as in development.
fn is_local_proxy(peer: IpAddr, headers: &HeaderMap) -> bool {
    let mut named = [X_FORWARDED_FOR, FORWARDED, X_REAL_IP].into_iter().flat_map(|name| addresses_in(headers, name));
    peer.to_canonical().is_loopback() && named.all(|caller| caller.is_some_and(|caller| caller.is_loopback()))
}

/// Returns the doubt if the search for the client ends at a trusted proxy, or at a private address that forwards for
/// somebody else.
fn doubt_behind_trusted_proxies(settings: &HttpSettings, peer: IpAddr, headers: &HeaderMap) -> Option<&'static str> {
    let (trusted, mut callers) = (settings.trusted_proxies(), callers(settings, headers).peekable());
    let client = nearest_untrusted_address(trusted, peer.to_canonical(), &mut callers);
    // nginx's real_ip module repeats the client, and a developer's own proxies all have loopback addresses.
    let is_same = |caller: IpAddr| caller == client || (caller.is_loopback() && client.is_loopback());
    if callers.all(|caller| caller.is_some_and(is_same)) {
        None
    } else if is_trusted_proxy(trusted, client) {
        Some("let its proxy write an IP address into the header in the node's http.forwarded_header")
    } else {
        is_private(client).then_some("one of its proxies is missing from the node's http.trusted_proxies")
    }
}

fn believed_header(settings: &HttpSettings) -> HeaderName {
    match settings.forwarded_header {
        ForwardedHeader::XForwardedFor => X_FORWARDED_FOR,
        ForwardedHeader::Forwarded => FORWARDED,
    }
}

fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        // Clouds also use the shared range 100.64.0.0/10 for pods and load balancers.
        IpAddr::V4(v4) => {
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || matches!(v4.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local(),
    }
}

/// Returns the nearest address that is not a trusted proxy, and leaves the callers beyond it. Each caller was reported by
/// the one before.
fn nearest_untrusted_address(
    trusted: &[Cidr],
    peer: IpAddr,
    callers: &mut Peekable<impl Iterator<Item = Option<IpAddr>>>,
) -> IpAddr {
    let mut client = peer;
    while is_trusted_proxy(trusted, client)
        && let Some(Some(caller)) = callers.next_if(Option::is_some)
    {
        client = caller;
    }
    client
}

/// Parses the address in an element of `Forwarded` (RFC 7239), like `for="[2001:db8::1]:4711";proto=https`. Returns
/// `None` if any part of the element is malformed, because a client may influence the parts other than `for`.
fn parse_forwarded_for(element: &str) -> Option<IpAddr> {
    let mut client = None;
    for pair in element.split(';').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=')?;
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
    use onceward_settings::List;
    use proptest::prelude::*;

    use super::*;

    const PROXY: &str = "10.0.0.1";

    /// Returns the client address for the given headers, each written like `XFF 192.0.2.1`. Proxies in 10.0.0.0/8 are
    /// trusted, and write the header of the first line.
    fn client(peer: &str, lines: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_once(' ').expect("a name and a value");
            let name = if name == "XFF" { X_FORWARDED_FOR } else { FORWARDED };
            headers.append(name, HeaderValue::from_str(value).expect("valid"));
        }
        let trusted = ["10.0.0.0/8", "2001:db8:1::/48"].map(|range| range.parse().expect("a range"));
        let mut settings = HttpSettings { trusted_proxies: Some(List(trusted.into())), ..HttpSettings::default() };
        if lines.first().is_some_and(|line| line.starts_with("Forwarded")) {
            settings.forwarded_header = ForwardedHeader::Forwarded;
        }
        client_address(&settings, peer.parse().expect("an address"), &headers).to_string()
    }

    #[test]
    fn forwarded_request_is_doubted_only_from_a_private_peer_while_no_proxies_are_stated() {
        let headers = HeaderMap::from_iter([(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.1"))]);
        let (unset, none) = (
            HttpSettings::default(),
            HttpSettings { trusted_proxies: Some(List(Vec::new())), ..HttpSettings::default() },
        );
        let private = ["10.1.2.3", "172.16.0.1", "::ffff:192.168.0.1", "100.64.0.1", "127.0.0.1", "fd00::1", "::1"];
        for peer in private.into_iter().chain(["192.0.2.9", "100.128.0.1", "2001:db8::1"]) {
            let doubts =
                |settings, headers| doubt_about_client_address(settings, peer.parse().expect(peer), headers).is_some();
            assert_eq!(doubts(&unset, &headers), private.contains(&peer), "{peer}");
            assert!(!doubts(&none, &headers), "{peer}");
        }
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
            (PROXY, &["Forwarded for=192.0.2.1", "XFF 6.6.6.6"], "192.0.2.1"),
            (PROXY, &["XFF 192.0.2.1", "Forwarded for=6.6.6.6"], "192.0.2.1"),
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
