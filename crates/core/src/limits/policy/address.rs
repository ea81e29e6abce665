//! Keys that are the address of a client, or end with it, like `ann:10.0.0.1`.
//!
//! Gates and middleware count an IPv6 client by its /64, so one IPv6 address is never in their keys. They also write
//! that network in different ways: `2001:db8::/64` in middleware, and `2001:db8::` at a gate, which escapes the colons
//! inside a longer key.

use std::net::IpAddr;

use ipnet::IpNet;

/// The maximum length of an IPv6 address whose colons are escaped.
const ADDRESS_BYTES_MAX: usize = 53;

/// The keys under which a gate and the middleware count the requests from one client address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressKeys {
    pub at_gate: String,
    pub in_middleware: String,
}

impl AddressKeys {
    /// Returns the keys for the address at the end of `text`, or `None` unless it ends with one address, or with a
    /// range that is a single client.
    pub fn parse(text: &str) -> Option<AddressKeys> {
        let (before, range) = split_trailing_range(text)?;
        let (at_gate, in_middleware) = match range {
            IpNet::V4(range) if range.prefix_len() == 32 => (range.addr().to_string(), range.addr().to_string()),
            IpNet::V6(range) if range.prefix_len() >= 64 => {
                let network = IpNet::new(range.addr().into(), 64).ok()?.trunc();
                (network.addr().to_string(), network.to_string())
            }
            _ => return None,
        };
        let at_gate = if before.is_empty() { at_gate } else { at_gate.replace(':', "%3A") };
        Some(AddressKeys { at_gate: format!("{before}{at_gate}"), in_middleware: format!("{before}{in_middleware}") })
    }

    /// Returns a hint with the right key, if `text` has an IPv6 address in a form that neither gates nor middleware
    /// use.
    pub fn spelling_hint(text: &str) -> Option<String> {
        let AddressKeys { at_gate, in_middleware } = AddressKeys::parse(text).filter(|_| text.contains(':'))?;
        (text != at_gate && text != in_middleware).then(|| match at_gate == in_middleware {
            true => format!("gates and middleware count {text} under the key {at_gate}"),
            false => format!(
                "an IPv6 client is counted by its /64, so the key of {text} is {at_gate} at a gate, and {in_middleware} in \
                 middleware"
            ),
        })
    }
}

/// Returns the longest range or address at the end of a key, and the text before it.
pub fn split_trailing_range(key: &str) -> Option<(&str, IpNet)> {
    let starts = [0].into_iter().chain(key.match_indices([':', ' ']).map(|(at, _)| at + 1));
    // A gate escapes all colons of an address, so in an escaped address, a name like `ada` before a plain colon is not
    // a hexadecimal group.
    let is_mixed = |text: &str| text.contains("%3A") && text.contains(':');
    let mut starts = starts.filter(|at| key.len() - at <= ADDRESS_BYTES_MAX && !is_mixed(&key[*at..]));
    starts.find_map(|at| Some((&key[..at], parse_range(&key[at..].replace("%3A", ":"))?)))
}

/// Parses a range like `10.0.0.0/8`, or a single address as a range of one.
pub fn parse_range(text: &str) -> Option<IpNet> {
    text.parse::<IpAddr>().map_or_else(|_| text.parse().ok(), |address| Some(address.to_canonical().into()))
}

#[test]
fn noncanonical_address_gets_a_hint_with_its_key_and_a_canonical_one_does_not() {
    for text in ["2001:db8:1:2::5", "2001:DB8:1:2::", "2001:db8:1:2:0:0:0:5/128", "2001:0db8:1:2::/64"] {
        let keys = AddressKeys::parse(text).unwrap();
        assert_eq!([&keys.at_gate, &keys.in_middleware], ["2001:db8:1:2::", "2001:db8:1:2::/64"]);
        assert!(AddressKeys::spelling_hint(text).is_some_and(|advice| advice.contains(&keys.in_middleware)), "{text}");
        assert_eq!([keys.at_gate, keys.in_middleware].map(|key| AddressKeys::spelling_hint(&key)), [None, None]);
    }
    assert!(AddressKeys::spelling_hint("::ffff:10.0.0.1").unwrap().ends_with("the key 10.0.0.1"));
    assert_eq!(
        ["10.0.0.1", "10.0.0.0/8", "fd00::/8", "user:1"].map(AddressKeys::spelling_hint),
        [None, None, None, None]
    );
}

#[test]
fn canonical_spelling_is_suggested_for_a_key_that_ends_in_an_ipv6_address() {
    let keys = ["ann:2001%3Adb8%3A%3A", "ann:2001:db8::/64"];
    for text in ["ann:2001:db8::5", "ann:2001:db8::", "ann:2001%3Adb8%3A%3A5"] {
        assert!(
            AddressKeys::spelling_hint(text).is_some_and(|advice| keys.iter().all(|key| advice.contains(key))),
            "{text}"
        );
    }
    for key in [keys[0], keys[1], "ann:10.0.0.1", "ada:2001%3Adb8%3A%3A", "1234:2001%3Adb8%3A%3A"] {
        assert_eq!(AddressKeys::spelling_hint(key), None, "{key}");
    }
}
