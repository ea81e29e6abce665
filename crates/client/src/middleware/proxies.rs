//! Finds the address of a request's client behind the proxies in front of the app.
//!
//! Each proxy appends the address of its peer to `X-Forwarded-For`, and whatever stands further left is the client's
//! own claim. If the address is unknown, the request is refused: a guess would let all clients share a bucket, or let
//! each choose its own. All client libraries follow the cases in `tests/clients/js/addresses.json`.

use std::{
    env,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Once},
};

use axum::{
    extract::{ConnectInfo, connect_info::MockConnectInfo},
    http::{HeaderMap, request::Parts},
};
use ipnet::IpNet;
use tracing::warn;

use super::address::{key_of_address, parse_address};
use crate::{Error, Onceward};

const COUNT_MAX: usize = 16;
const FORWARDING_HEADERS: [&str; 3] = ["x-forwarded-for", "forwarded", "x-real-ip"];

const NO_ADDRESS: &str = "the request has no address: serve with into_make_service_with_connect_info::<SocketAddr>(), \
                          or behind a proxy set the option proxies (with_proxies, or ONCEWARD_PROXIES)";
const UNSET: &str = "a proxy has forwarded this request, and all of its clients would share one limit: set the option \
                     proxies (with_proxies, or ONCEWARD_PROXIES) to the number of proxies in front of the app, or to \
                     their ranges";
const MISMATCH: &str = "X-Forwarded-For doesn't fit the option proxies (with_proxies, or ONCEWARD_PROXIES), so the \
                        client's address is unknown: let the option cover each proxy in front of the app, and let each \
                        proxy append to that header";

/// The proxies in front of the app.
#[derive(Clone)]
pub(crate) enum Proxies {
    Unset,
    Count(usize),
    Ranges(Arc<[IpNet]>),
}

impl Onceward {
    /// Tells the layers which proxies are in front of the app, so that they find a client's address in
    /// `X-Forwarded-For`. It overrides the variable `ONCEWARD_PROXIES`.
    ///
    /// `proxies` is their number, from 0 to 16, or their addresses and ranges, like `"10.0.0.0/8, 192.0.2.1"`. Use a
    /// number only if no client can reach the app directly. Anything else gives the code `invalid_proxies`.
    pub fn with_proxies(self, proxies: impl ToString) -> Result<Onceward, Error> {
        Ok(Onceward { proxies: Proxies::parse("proxies", &proxies.to_string())?, ..self })
    }

    /// Returns the key that a [`RateLimit`](super::RateLimit) uses by default: the client's address, or its /64 for
    /// IPv6. It is `None` if the address is unknown. Pass that on with `?` in a `key` function, and the layer responds
    /// with 503 and logs the reason.
    #[must_use]
    pub fn client_address(&self, head: &Parts) -> Option<String> {
        self.proxies.client_key(head).ok()
    }
}

impl Proxies {
    pub(crate) fn from_environment() -> Result<Proxies, Error> {
        match env::var_os("ONCEWARD_PROXIES").unwrap_or_default().to_string_lossy().trim() {
            "" => Ok(Proxies::Unset),
            text => Proxies::parse("ONCEWARD_PROXIES", text),
        }
    }

    fn parse(name: &str, text: &str) -> Result<Proxies, Error> {
        let range = |text: &str| {
            let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()?;
            // Addresses are compared in their canonical form, in which `::ffff:10.0.0.1` is `10.0.0.1`.
            let range = match (range, range.addr().to_canonical()) {
                (IpNet::V6(_), v4 @ IpAddr::V4(_)) => IpNet::new(v4, range.prefix_len().checked_sub(96)?).ok()?,
                _ => range,
            };
            (range.prefix_len() > 0).then_some(range)
        };
        let proxies = match text.trim().parse() {
            Ok(count @ 0..=COUNT_MAX) => Some(Proxies::Count(count)),
            _ => text.split(',').map(str::trim).map(range).collect::<Option<_>>().map(Proxies::Ranges),
        };
        proxies.ok_or_else(|| {
            let detail = format!(
                "{name} must be the number of proxies in front of the app, from 0 to {COUNT_MAX}, or their addresses \
                 and ranges (not /0), like \"10.0.0.0/8, 192.0.2.1\", not {text:?}"
            );
            Error::local("invalid_proxies", detail)
        })
    }

    /// Returns the key of the client's address, or advice for the app's owner if that is unknown.
    pub(super) fn client_key(&self, head: &Parts) -> Result<String, &'static str> {
        let real = head.extensions.get::<ConnectInfo<SocketAddr>>().map(|peer| peer.0);
        let peer = real.or_else(|| Some(head.extensions.get::<MockConnectInfo<SocketAddr>>()?.0));
        let (peer, advice) = match (self, peer.map(|peer| peer.ip().to_canonical())) {
            (Proxies::Unset | Proxies::Count(0), None) => return Err(NO_ADDRESS),
            (Proxies::Unset, peer) => (peer, UNSET),
            (_, peer) => (peer, MISMATCH),
        };
        self.find_client(peer, &head.headers).map(key_of_address).ok_or(advice)
    }

    /// Returns the client's address, if it is known. A request without a `peer`, as on a Unix socket, is from a proxy
    /// on this machine.
    fn find_client(&self, peer: Option<IpAddr>, headers: &HeaderMap) -> Option<IpAddr> {
        let reported = peer.unwrap_or(Ipv4Addr::LOCALHOST.into());
        if matches!(self, Proxies::Count(0)) || !FORWARDING_HEADERS.iter().any(|name| headers.contains_key(*name)) {
            if matches!(self, Proxies::Count(1..)) {
                static WARNED: Once = Once::new();
                WARNED.call_once(|| {
                    warn!(
                        "a request has no X-Forwarded-For although proxies is set. Unless it came directly, as a health \
                         check does, all clients of your proxy share one limit: let the proxy append to that header"
                    );
                });
            }
            return Some(reported);
        }
        let entries = forwarded_for(headers);
        let position = match self {
            Proxies::Unset => return unless_proxy(reported, &entries, headers),
            Proxies::Count(count) => entries.len().checked_sub(*count)?,
            Proxies::Ranges(ranges) => {
                let is_proxy = |address: IpAddr| ranges.iter().any(|range| range.contains(&address));
                let position = entries.iter().rposition(|entry| !entry.is_some_and(is_proxy)).unwrap_or(0);
                match peer.filter(|peer| !is_proxy(*peer)) {
                    None => position,
                    Some(peer) if !entries.contains(&Some(peer)) => return unless_proxy(peer, &entries, headers),
                    // An outer layer may have replaced the peer with an entry, which the client may have forged.
                    Some(peer) => (entries[position] == Some(peer)).then_some(position)?,
                }
            }
        };
        (*entries.get(position)?).filter(|client| !is_uncounted_proxy(*client, &entries[..position]))
    }
}

/// Returns the entries of all `X-Forwarded-For` lines. One that is no IP address is `None`.
fn forwarded_for(headers: &HeaderMap) -> Vec<Option<IpAddr>> {
    let entries = headers.get_all("x-forwarded-for").iter().flat_map(|line| line.as_bytes().split(|it| *it == b','));
    let entries = entries.filter(|entry| !entry.trim_ascii().is_empty());
    entries.map(|entry| parse_address(str::from_utf8(entry).ok()?)).collect()
}

/// Returns the address that a forwarded request reports, unless it is that of a proxy.
///
/// A private address is a client's only if a header names it, because an outer layer has then taken it from there. All
/// loopback addresses count as one.
fn unless_proxy(reported: IpAddr, entries: &[Option<IpAddr>], headers: &HeaderMap) -> Option<IpAddr> {
    if !is_private(reported) {
        return Some(reported);
    }
    let is_same = |other| is_same_host(reported, other);
    let names_it = |part: &str| {
        let part = part.trim();
        parse_address(part.strip_prefix("for=").unwrap_or(part).trim_matches('"')).is_some_and(is_same)
    };
    let mut values = FORWARDING_HEADERS.into_iter().flat_map(|name| headers.get_all(name));
    let is_named = values
        .any(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase().split([',', ';']).any(names_it));
    let position = entries.iter().rposition(|entry| entry.is_some_and(is_same)).unwrap_or(0);
    (is_named && !is_uncounted_proxy(reported, &entries[..position])).then_some(reported)
}

/// Returns whether a private address has forwarded the request for somebody else. nginx's real_ip module repeats the
/// client to its `left`, and loopback entries before a loopback address are a developer's own machine.
fn is_uncounted_proxy(address: IpAddr, left: &[Option<IpAddr>]) -> bool {
    is_private(address) && !left.iter().all(|entry| entry.is_some_and(|other| is_same_host(address, other)))
}

fn is_same_host(one: IpAddr, other: IpAddr) -> bool {
    one == other || (one.is_loopback() && other.is_loopback())
}

fn is_private(address: IpAddr) -> bool {
    address.is_loopback()
        || match address {
            // Clouds also use the shared range 100.64.0.0/10 for pods and load balancers.
            IpAddr::V4(v4) => v4.is_private() || v4.is_link_local() || matches!(v4.octets(), [100, 64..128, ..]),
            IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
        }
}
