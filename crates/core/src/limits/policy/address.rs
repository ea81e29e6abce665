//! Keys that are the address of a client.
//!
//! Gates and middleware count an IPv6 client by its /64, so one IPv6 address is never their key. They also write that
//! network in two ways: `2001:db8::` at a gate, and `2001:db8::/64` in middleware.

use std::net::IpAddr;

use ipnet::IpNet;

/// The keys under which the requests from one address are counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressKeys {
    pub at_gate: String,
    pub in_middleware: String,
}

impl AddressKeys {
    /// Returns `None` unless the text is one address, or a range that has only one client.
    pub fn of(text: &str) -> Option<AddressKeys> {
        match read_range(text)? {
            IpNet::V4(range) if range.prefix_len() == 32 => {
                Some(AddressKeys { at_gate: range.addr().to_string(), in_middleware: range.addr().to_string() })
            }
            IpNet::V6(range) if range.prefix_len() >= 64 => {
                let network = IpNet::new(range.addr().into(), 64).ok()?.trunc();
                Some(AddressKeys { at_gate: network.addr().to_string(), in_middleware: network.to_string() })
            }
            _ => None,
        }
    }

    /// Says which key is meant, if the text is an IPv6 address that neither gates nor middleware have as a key.
    pub fn advice(text: &str) -> Option<String> {
        let AddressKeys { at_gate, in_middleware } = AddressKeys::of(text).filter(|_| text.contains(':'))?;
        (text != at_gate && text != in_middleware).then(|| match at_gate == in_middleware {
            true => format!("gates and middleware count the address {text} under the key {at_gate}"),
            false => format!(
                "an IPv6 client is counted by its /64, so the key of {text} is {at_gate} at a gate, and {in_middleware} in \
                 middleware"
            ),
        })
    }
}

/// Reads a range like `10.0.0.0/8`, or an address as the range that has only itself.
pub fn read_range(text: &str) -> Option<IpNet> {
    text.parse::<IpAddr>().map_or_else(|_| text.parse().ok(), |address| Some(address.to_canonical().into()))
}

#[test]
fn every_spelling_of_an_address_is_told_its_key_and_a_key_is_not() {
    for text in ["2001:db8:1:2::5", "2001:DB8:1:2::", "2001:db8:1:2:0:0:0:5/128", "2001:0db8:1:2::/64"] {
        let keys = AddressKeys::of(text).unwrap();
        assert_eq!([&keys.at_gate, &keys.in_middleware], ["2001:db8:1:2::", "2001:db8:1:2::/64"]);
        assert!(AddressKeys::advice(text).is_some_and(|advice| advice.contains(&keys.in_middleware)), "{text}");
        assert_eq!([keys.at_gate, keys.in_middleware].map(|key| AddressKeys::advice(&key)), [None, None]);
    }
    assert!(AddressKeys::advice("::ffff:10.0.0.1").unwrap().ends_with("the key 10.0.0.1"));
    assert_eq!(["10.0.0.1", "10.0.0.0/8", "fd00::/8", "user:1"].map(AddressKeys::advice), [None, None, None, None]);
}
