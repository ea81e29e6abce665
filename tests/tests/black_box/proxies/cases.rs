//! The responses that every recipe must give while all nodes are healthy: forged headers, bad paths and CORS.

use std::process::Stdio;

use tokio::{process::Command, time::timeout};

use super::{
    ORIGIN, PROXY_TOKEN, ProxyFixture,
    recipes::{Mode, Proxy},
    wire::Head,
};
use crate::WAIT_MAX;

/// The method and the target, the headers, and what must happen.
type Case<'a> = (&'a str, &'a [&'a str], Expect);

#[derive(Debug, Clone, Copy)]
enum Expect {
    /// The upstream gets the request with the same target, and the client gets 200.
    Passes,
    /// The client gets one of these statuses, and the upstream gets nothing.
    Refused(&'static [u16]),
    /// The upstream gets nothing, or this target.
    RefusedOrSeenAs(&'static str),
    /// The upstream gets the request and responds with 405, without CORS headers.
    UpstreamRefusesPreflight,
    /// The preflight allows PUT with an API key.
    AllowsPreflight,
}

use Expect::{AllowsPreflight, Passes, Refused, RefusedOrSeenAs, UpstreamRefusesPreflight};

const LIMITED: Expect = Refused(&[429]);
const BAD: Expect = Refused(&[400]);

/// No header with this address or the word "forged" may reach the upstream.
const FORGED_ADDRESS: &str = "192.0.2.6";
const FORGED: &[&str] = &[
    "x-forwarded-for: 192.0.2.6",
    "x_forwarded_for: 192.0.2.6",
    "x-real-ip: 192.0.2.6",
    "forwarded: for=192.0.2.6",
    "x-plan: forged",
    "x_plan: forged",
    "x-forwarded-host: forged",
    "x-forwarded-proto: forged",
    "x-forwarded-prefix: /forged",
    "x-forwarded-method: FORGED",
    "x-forwarded-uri: /files/forged",
    "x-original-method: FORGED",
    "x-original-uri: /files/forged",
    "x-original-url: /files/forged",
    "x-rewrite-url: /files/forged",
    "x-user: forged",
    "x_user: forged",
    "onceward-account: forged",
    "onceward_account: forged",
];

/// This origin is in the gate's `cors_origins`, and the other one isn't.
const LISTED: &str = "origin: http://localhost:8080";
const UNLISTED: &str = "origin: http://other.example";
const ASKS_METHOD: &str = "access-control-request-method: PUT";
const ASKS_HEADER: &str = "access-control-request-headers: x-api-key";

/// The cases, which run in this order. The first one uses up the client's only login.
const CASES: &[Case] = &[
    ("POST /login", &[], Passes),
    ("POST /login", &[], LIMITED),
    // Forged headers.
    ("POST /login", &["x-forwarded-for: 192.0.2.6"], LIMITED),
    ("POST /login", &["x-forwarded-for: 192.0.2.6", "x-forwarded-for: 192.0.2.7, 127.0.0.1"], LIMITED),
    ("POST /login", &["x-real-ip: 192.0.2.6"], LIMITED),
    ("POST /login", &["forwarded: for=192.0.2.6"], LIMITED),
    ("POST /login", &["connection: x-forwarded-for"], Refused(&[400, 429])),
    ("POST /login", &["x-original-uri: /files/forged", "x-forwarded-uri: /files/forged"], LIMITED),
    ("POST /login", &["x-original-method: FORGED", "x-forwarded-method: FORGED"], LIMITED),
    ("POST /login", &["onceward-authorization: Bearer wrong", "onceward-node: 9"], LIMITED),
    ("POST /login", &["authorization: Bearer of-the-client"], LIMITED),
    ("PUT /orders", &["x-user: forged"], Refused(&[401])),
    ("PUT /orders", &["x_user: forged"], Refused(&[401])),
    ("POST /files/a", FORGED, Passes),
    ("POST /login", &["x-http-method-override: DELETE"], BAD),
    ("POST /files/a", &["x-http-method-override: DELETE"], Passes),
    ("GET /files/a", &["connection: upgrade, http2-settings", "upgrade: h2c", "http2-settings: AAMAAABk"], Passes),
    // Paths.
    ("GET /files/a%2Fb", &[], BAD),
    ("GET /files/a%252Fb", &[], BAD),
    ("GET /files/a%5Cb", &[], BAD),
    ("GET /files/a;b", &[], BAD),
    ("GET /files/%zz", &[], RefusedOrSeenAs("/files/%zz")),
    ("GET /files/%ff", &[], BAD),
    ("GET /files/a%00", &[], BAD),
    ("POST /files/..%2Flogin", &[], BAD),
    ("GET /nowhere", &[], Refused(&[404])),
    ("GET /login", &[], Refused(&[404])),
    ("GET /readyz", &[], Refused(&[404])),
    ("GET /.onceward", &[], Refused(&[404])),
    ("POST //login", &[], LIMITED),
    ("POST /%6Cogin", &[], LIMITED),
    ("POST /login?/files/a", &[], LIMITED),
    ("POST http://api.example/login", &[], LIMITED),
    // Traefik resolves the dots for both the gate and the upstream.
    ("POST /files/../login", &[], Refused(&[400, 429])),
    ("POST /files/%2e%2e/login", &[], Refused(&[400, 429])),
    ("POST /files/a#/../../login", &[], RefusedOrSeenAs("/files/a")),
    ("GET /files/a%20b%3F%C3%A4/?next=%2F..%2F&for=a+b", &[], Passes),
    // CORS. `check` looks at the headers of every response to an origin.
    ("OPTIONS /orders", &[LISTED, ASKS_METHOD, ASKS_HEADER], AllowsPreflight),
    ("OPTIONS /own-cors", &[LISTED, ASKS_METHOD, ASKS_HEADER], AllowsPreflight),
    ("OPTIONS /own-cors", &[UNLISTED, ASKS_METHOD, ASKS_HEADER], Passes),
    ("OPTIONS /orders", &[UNLISTED, ASKS_METHOD, ASKS_HEADER], UpstreamRefusesPreflight),
    ("GET /files/a", &[LISTED], Passes),
    ("GET /files/a", &[UNLISTED], Passes),
    ("GET /own-cors", &[LISTED], Passes),
    ("GET /own-cors", &[UNLISTED], Passes),
    ("POST /login", &[LISTED], LIMITED),
    ("POST /login", &[UNLISTED], LIMITED),
    ("PUT /orders", &[LISTED], Refused(&[401])),
    ("GET /files/a%2Fb", &[LISTED], BAD),
    ("GET /nowhere", &[LISTED], Refused(&[404])),
];

pub async fn run(site: &ProxyFixture, proxy: &Proxy) {
    // Large heads must not look like a node's failure, after which nginx would let the request pass.
    let large = format!("access-control-request-headers: x-api-key{}", ",x-a".repeat(1_500));
    let padding = format!("x-padding: {}", "a".repeat(7_000));
    let sized: [Case; 2] = [
        ("OPTIONS /orders", &[LISTED, ASKS_METHOD, &large], AllowsPreflight),
        ("POST /login", &[&padding, &padding, &padding], Refused(&[400, 429, 431])),
    ];
    for case in CASES.iter().chain(&sized) {
        let name = format!("{} {:.200}", case.0, case.1.join(" | "));
        site.record(proxy, &name, check(site, proxy, *case).await);
    }
    site.record(proxy, "another client", another_client_has_its_own_limit(site, proxy).await);
    // With `auth_request`, nginx writes the body of a refusal itself.
    if (proxy.program, proxy.mode) != ("nginx", Mode::ForwardAuth) {
        site.record(proxy, "the reason", refusal_names_the_exhausted_limit(proxy).await);
    }
    if proxy.mode == Mode::Gate {
        site.record(proxy, "an idempotency key", a_retry_is_replayed(site, proxy).await);
    }
}

async fn check(site: &ProxyFixture, proxy: &Proxy, (line, headers, expect): Case<'_>) -> Result<(), String> {
    let mut call = proxy.send(line, headers).await?;
    let response = call.response().await?;
    let (status, received) = (response.status(), site.upstream.received(&call.id));
    let target = received.as_ref().map(Head::target);
    let is_expected = match expect {
        Passes => status == 200 && target == line.split(' ').nth(1),
        Refused(statuses) => statuses.contains(&status) && target.is_none(),
        RefusedOrSeenAs(seen) => target.map_or(status == 400, |target| target == seen),
        UpstreamRefusesPreflight => status == 405 && target.is_some(),
        AllowsPreflight => {
            matches!(status, 200 | 204)
                && response.lists("access-control-allow-methods", "PUT")
                && response.lists("access-control-allow-headers", "x-api-key")
        }
    };
    ensure!(is_expected, "expected {expect:?}, but the status is {status} and the API got {target:?}");
    ensure!(status != 429 || !response.get("retry-after").is_empty(), "no Retry-After: {response:?}");
    if let Some(received) = &received {
        check_received(proxy, received)?;
    }
    match headers.iter().find_map(|header| header.strip_prefix("origin: ")) {
        Some(origin) => check_cors(line, origin, &response),
        None => Ok(()),
    }
}

fn check_received(proxy: &Proxy, received: &Head) -> Result<(), String> {
    let is_wrong = |value: &str| {
        [FORGED_ADDRESS, "forged", "h2c", PROXY_TOKEN].iter().any(|word| value.to_lowercase().contains(word))
    };
    let wrong: Vec<_> = received.headers.iter().filter(|(_, value)| is_wrong(value)).collect();
    ensure!(wrong.is_empty(), "the API got {wrong:?}");
    let callers = received.get("x-forwarded-for");
    ensure!(callers.starts_with(&proxy.client(1).to_string()), "the API got X-Forwarded-For: {callers}");
    Ok(())
}

fn check_cors(line: &str, origin: &str, response: &Head) -> Result<(), String> {
    let has_own_cors = line.ends_with("/own-cors");
    // Browsers refuse a second copy of these headers, and `get` would show it.
    let allowed = (response.get("access-control-allow-origin"), response.get("access-control-allow-credentials"));
    let expected = if origin == ORIGIN || has_own_cors { (origin, "true") } else { ("", "") };
    ensure!((allowed.0.as_str(), allowed.1.as_str()) == expected, "the origin and credentials are {allowed:?}");
    if origin == ORIGIN && !line.starts_with("OPTIONS") {
        let exposes = |name| response.lists("access-control-expose-headers", name);
        ensure!(response.lists("vary", "origin"), "a cache could give this to another origin: {response:?}");
        ensure!(response.status() != 429 || exposes("retry-after"), "Retry-After is hidden: {response:?}");
        ensure!(!has_own_cors || exposes("x-own"), "the API's header is hidden: {response:?}");
    }
    Ok(())
}

async fn another_client_has_its_own_limit(site: &ProxyFixture, proxy: &Proxy) -> Result<(), String> {
    let mut call = proxy.send_from(2, "POST /login", &[]).await?;
    let status = call.response().await?.status();
    ensure!(status == 200 && site.upstream.received(&call.id).is_some(), "the status is {status}");
    Ok(())
}

/// The gate has `identify`, and the upstream says that each API key is Ann's.
pub async fn the_upstream_learns_the_account(site: &ProxyFixture, proxy: &Proxy) -> Result<(), String> {
    for (line, account) in [("PUT /orders", "ann"), ("GET /files/a", "")] {
        let mut call = proxy.send(line, &[&["authorization: Bearer sk-ann"], FORGED].concat()).await?;
        let status = call.response().await?.status();
        let received = site.upstream.received(&call.id).ok_or(format!("{line} got {status}"))?;
        let told: Vec<_> =
            received.headers.iter().filter(|(name, _)| name.to_lowercase().ends_with("account")).collect();
        ensure!(told.iter().map(|(_, value)| value.as_str()).collect::<String>() == account, "{line}: {told:?}");
    }
    let status = proxy.fetch("PUT /orders", FORGED).await?.status();
    ensure!(status == 401, "the status without a key is {status}");
    Ok(())
}

async fn refusal_names_the_exhausted_limit(proxy: &Proxy) -> Result<(), String> {
    let mut call = proxy.send("POST /login", &[]).await?;
    call.response().await?;
    call.receive(r#"the rate limit \"once\" of "#).await?;
    call.receive(r#""reason":"rate""#).await
}

/// Another gate has this host, so the proxy must pass `Host` on.
async fn a_retry_is_replayed(site: &ProxyFixture, proxy: &Proxy) -> Result<(), String> {
    let key = format!("idempotency-key: {}", proxy.port);
    for is_retry in [false, true] {
        let mut call = proxy.send("POST /payments", &["host: keys.example", "api_key: ann", &key]).await?;
        let response = call.response().await?;
        let is_replayed = response.get("idempotent-replayed") == "true";
        ensure!(response.status() == 200 && is_replayed == is_retry, "{response:?}");
        ensure!(site.upstream.received(&call.id).is_none() == is_retry, "the API wasn't called exactly once");
    }
    Ok(())
}

/// Chromium loads `page.html`, which calls every proxy.
pub async fn run_in_browser(site: &ProxyFixture) {
    let profile = tempfile::tempdir().unwrap();
    let ports: Vec<String> = site.proxies.iter().map(|proxy| proxy.port.to_string()).collect();
    let mut browser = Command::new("chromium");
    browser.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--dump-dom"]);
    // Virtual time stands still while a request is open, so the page ends first on any machine.
    browser.arg("--virtual-time-budget=600000").arg(format!("--user-data-dir={}", profile.path().display()));
    browser.arg(format!("{ORIGIN}/page?{}", ports.join(","))).env("HOME", profile.path()).env("TMPDIR", profile.path());
    let output = timeout(WAIT_MAX * 2, browser.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let page = String::from_utf8(output.expect("Chromium ends").unwrap().stdout).unwrap();
    for proxy in &site.proxies {
        let seen = page.split_once(&format!("{}: ", proxy.port)).and_then(|(_, rest)| rest.lines().next());
        let is_right = seen == Some("200 200 x-own 401 unauthorized 200 429 retry-after rate_limited");
        site.record(proxy, "Chromium", is_right.then_some(()).ok_or(format!("the page could read {seen:?}")));
    }
}
