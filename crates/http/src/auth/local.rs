//! Protects a node without tokens, which serves only programs on its own machine, from browsers. A web page can make
//! the browser send requests to loopback: cross-site, or with DNS rebinding under a name that resolves to loopback.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderValue, header};

use crate::problem::{Code, Problem};

const HINT: &str = "this node has no [[auth.tokens]], so it serves programs on its own machine only";

/// Refuses a request that a web page may have sent.
pub fn reject_browser_request(headers: &HeaderMap) -> Result<(), Problem> {
    let refuse = |what: String| Err(Problem::new(Code::Forbidden, format!("{HINT}: {what}")));
    let host = headers.get(header::HOST).map(|host| host.to_str().unwrap_or_default());
    // Only HTTP/1.0 may omit the Host header, and no browser uses that version.
    if let Some(host) = host
        && !is_loopback(host)
    {
        let shown: String = host.chars().take(128).collect();
        return refuse(format!("Host must be localhost or a loopback address, not {shown:?}"));
    }
    match cross_site_header(headers) {
        Some(header) => refuse(format!("{header} says that a web page sent this")),
        None => Ok(()),
    }
}

/// Returns the name of the header that shows that a page of another site sent the request, if there is one.
pub fn cross_site_header(headers: &HeaderMap) -> Option<&'static str> {
    // "none" means that a person typed the address.
    let mut sites = headers.get_all(const { header::HeaderName::from_static("sec-fetch-site") }).iter();
    if sites.any(|site| site != "same-origin" && site != "none") {
        return Some("Sec-Fetch-Site");
    }
    let host = headers.get(header::HOST).map(|host| host.to_str().unwrap_or_default());
    let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, origin)| Some(origin) == host);
    let is_foreign = |origin: &HeaderValue| !origin.to_str().is_ok_and(is_own);
    headers.get_all(header::ORIGIN).iter().any(is_foreign).then_some("Origin")
}

/// Returns whether a Host header names loopback. Names below `localhost` are loopback by RFC 6761, whatever a DNS
/// server says.
fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    if let Ok(address) = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return address.to_canonical().is_loopback();
    }
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    name == "localhost" || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn passes(headers: &[(&'static str, &'static str)]) -> bool {
        let headers =
            headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        reject_browser_request(&headers.collect()).is_ok()
    }

    #[test]
    fn only_loopback_host_headers_are_accepted() {
        for host in [
            "localhost",
            "localhost:4001",
            "LOCALHOST.:4001",
            "api.localhost:4001",
            "127.0.0.1",
            "127.9.9.9:1",
            "[::1]",
            "[::1]:4001",
            "[::ffff:127.0.0.1]:4001",
        ] {
            assert!(passes(&[("host", host)]), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:4001",
            "localhost.evil.example",
            "notlocalhost",
            "127.0.0.1.evil.example",
            "0.0.0.0:4001",
            "10.0.0.1",
            "[::]:4001",
            "[2001:db8::1]",
            ":4001",
        ] {
            assert!(!passes(&[("host", host)]), "{host}");
        }
        assert!(passes(&[]), "HTTP/1.0");
    }

    #[test]
    fn cross_site_browser_requests_are_rejected() {
        const HOST: (&str, &str) = ("host", "localhost:4001");
        for (more, expected) in [
            (("sec-fetch-site", "none"), true),
            (("sec-fetch-site", "same-origin"), true),
            (("sec-fetch-site", "same-site"), false),
            (("sec-fetch-site", "cross-site"), false),
            (("origin", "http://localhost:4001"), true),
            (("origin", "http://localhost:3000"), false),
            (("origin", "https://evil.example"), false),
            (("origin", "null"), false),
            (("origin", ""), false),
        ] {
            assert_eq!(passes(&[HOST, more]), expected, "{more:?}");
        }
    }
}
