//! Tests of the client's address behind proxies, with the cases that all clients share.

use std::{env, net::SocketAddr, process::Command};

use axum::{
    body::{Body, to_bytes},
    extract::{ConnectInfo, Request},
    http::request::Parts,
};
use onceward_client::{Onceward, middleware::RateLimit};
use serde_json::Value;
use tower::ServiceExt;

use crate::{
    WAIT_MAX, app, client,
    mock::{DEAD_URL, MockMode, MockNode},
};

/// Builds a request from a peer, or from none as on a Unix socket.
fn request<'a>(peer: Option<&str>, headers: impl IntoIterator<Item = (&'a str, &'a str)>) -> Parts {
    let request = headers.into_iter().fold(Request::get("/"), |request, (name, value)| request.header(name, value));
    let (mut head, ()) = request.body(()).unwrap().into_parts();
    if let Some(peer) = peer {
        head.extensions.insert(ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 1)));
    }
    head
}

#[tokio::test]
async fn layer_counts_by_the_clients_address_or_refuses_if_that_is_unknown() {
    let cases = std::fs::read_to_string("../../tests/clients/js/addresses.json").unwrap();
    let node = MockNode::start(MockMode::Healthy);
    for case in serde_json::from_str::<Vec<Value>>(&cases).unwrap() {
        let onceward = match &case["proxies"] {
            // axum has no setting that believes every sender.
            Value::Null if case["trustsAll"] == true => continue,
            Value::Null => client(&[&node.url]),
            proxies => client(&[&node.url]).with_proxies(proxies.to_string().replace(['[', ']', '"'], "")).unwrap(),
        };
        let headers = case["headers"].as_object().unwrap().iter();
        let head = request(case["address"].as_str(), headers.map(|(name, it)| (name.as_str(), it.as_str().unwrap())));
        let limit = RateLimit::new(&onceward, "api").timeout(WAIT_MAX);
        let login = limit.clone().key(move |head| Some(format!("ann {}", onceward.client_address(head)?)));
        for (layer, prefix) in [(limit, ""), (login, "ann ")] {
            let response = app(layer).oneshot(Request::from_parts(head.clone(), Body::empty())).await.unwrap();
            if let Some(key) = case["key"].as_str() {
                assert_eq!(response.status(), 200, "{case}");
                assert_eq!(node.calls().pop().unwrap().keys, [format!("{prefix}{key}")], "{case}");
            } else {
                assert_eq!(response.status(), 503, "{case}");
                let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
                assert!(String::from_utf8_lossy(&body).contains("ONCEWARD_PROXIES"), "{case}");
            }
        }
    }
}

#[test]
fn request_without_a_peer_needs_proxies_and_all_lines_of_its_header_count() {
    let lines = ["198.51.100.66, 203.0.113.9", "10.0.0.2"];
    let head = request(None, lines.map(|line| ("x-forwarded-for", line)));
    let known = Some("203.0.113.9");
    for (proxies, key) in [("2", known), ("10.0.0.0/8", known), ("::ffff:10.0.0.2", known), ("1", None), ("0", None)] {
        let onceward = client(&[DEAD_URL]).with_proxies(proxies).unwrap();
        assert_eq!(onceward.client_address(&head).as_deref(), key, "{proxies}");
    }
    assert_eq!(client(&[DEAD_URL]).client_address(&request(None, [])), None);
}

#[test]
fn invalid_proxies_are_an_error_that_says_what_is_allowed() {
    let ranges = ["0.0.0.0/0", "::/0", "::ffff:0.0.0.0/96", "10.0.0.0/33", "10.0.0.1:80", "10.0.0.1,", "1, 10.0.0.1"];
    for proxies in ["", "true", "*", "-1", "17", "1.5", "nginx"].into_iter().chain(ranges) {
        let error = client(&[DEAD_URL]).with_proxies(proxies).expect_err(proxies);
        assert!(error.to_string().contains("from 0 to 16"), "{error}");
    }
}

#[test]
fn variable_sets_the_proxies_unless_the_option_does() {
    const NAME: &str = "proxies::variable_sets_the_proxies_unless_the_option_does";
    if env::var_os("ONCEWARD_PROXIES").is_some() {
        let head = request(Some("10.0.0.1"), [("x-forwarded-for", "203.0.113.9")]);
        let keys = |it: Onceward| [it.client_address(&head), it.with_proxies(0).unwrap().client_address(&head)];
        return println!("{:?}", Onceward::new([DEAD_URL]).map(keys));
    }
    for (variable, expected) in
        [("1", r#"[Some("203.0.113.9"), Some("10.0.0.1")]"#), ("", "[None, "), ("*", "ONCEWARD_PROXIES must be")]
    {
        let mut alone = Command::new(env::current_exe().unwrap());
        alone.args(["--exact", NAME, "--no-capture"]).env("ONCEWARD_PROXIES", variable);
        let said = String::from_utf8(alone.output().unwrap().stdout).unwrap();
        assert!(said.contains(expected), "{said}");
    }
}
