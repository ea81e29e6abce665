//! Turns a client's IP address into a rate-limit key.

use std::net::{IpAddr, Ipv6Addr};

/// Returns the key that [`super::RateLimit`] would use by default for this address, such as one that your proxy
/// reports. A port, brackets and an IPv6 zone are ignored. Returns `None` if the text is not an address.
pub fn address_key(text: &str) -> Option<String> {
    parse_address(text).map(key_of_address)
}

pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let without_port = match text.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?.0,
        None => text.split_once(':').filter(|(_, port)| !port.contains(':')).map_or(text, |(host, _)| host),
    };
    let without_zone = without_port.split('%').next()?;
    without_zone.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Returns the key for an address. An IPv6 address is reduced to its /64, because one customer has all addresses in
/// that.
pub(super) fn key_of_address(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("{}/64", Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_key_ignores_port_zone_and_ipv6_host_bits() {
        for text in ["2001:db8:1:2:3:4:5:6", "[2001:db8:1:2::1]", "[2001:db8:1:2::1]:4711", "[2001:db8:1:2::1%eth0]:1"]
        {
            assert_eq!(address_key(text).as_deref(), Some("2001:db8:1:2::/64"), "{text}");
        }
        for text in ["::ffff:192.0.2.7", " 192.0.2.7", "192.0.2.7:4711", "[::ffff:192.0.2.7]:4711"] {
            assert_eq!(address_key(text).as_deref(), Some("192.0.2.7"), "{text}");
        }
        for text in ["", "unknown", "example.com:80", "[2001:db8::1", "192.0.2.7, 192.0.2.8"] {
            assert_eq!(address_key(text), None, "{text}");
        }
    }
}
