//! Tests that invalid options are reported when a client or a layer is built.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use onceward_client::{
    Onceward,
    middleware::{Idempotency, RateLimit},
    testing::FakeCluster,
};
use onceward_core::limits::{PolicyName, Rate, bounds::BURST_MAX};

use crate::{app, client, mock::DEAD_URL};

/// Runs `set_up`, and returns its panic message if it panics.
pub fn panic_message<T>(set_up: impl FnOnce() -> T) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(set_up)).err()?;
    panic.downcast_ref::<String>().cloned().or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
}

#[test]
fn layer_accepts_the_same_rates_and_policy_names_as_a_node() {
    let onceward = client(&[DEAD_URL]);
    let amounts =
        ["1", " 010 ", "0", "1.5", ".5", "5.", "1.500", "0.500", "1000.500", "1.2.3", "-1", "10r", "9 Requests"];
    let large =
        ["1000000000", "1000000001", "1000000000001", "0.00000000000000000001", "99999999999999999999", "1k", ""];
    let windows =
        ["s", " Minute\n", "mintue", "m", "M", "5 M", "ms", "15min", "0s", "1.5h", "365d", "366 days", "week"];
    let long = ["month", "year", "2 years", "4294967295ms", "4294967296ms", "\u{a0}hr", "/s", "1", ""];
    let mut texts = ["api", "a.b_c-1", "-a", "Api", "", "a:b", "=1/s", "10persecond"].map(str::to_owned).to_vec();
    texts.extend(["a".repeat(63), "a".repeat(64)]);
    for amount in amounts.iter().chain(&large) {
        let rates = |window| [format!("{amount}/{window}"), format!("{amount} PER {window}")];
        texts.extend(windows.iter().chain(&long).flat_map(rates));
    }
    for text in texts {
        let is_rate = text.parse::<Rate>().is_ok_and(|rate| rate.amount <= BURST_MAX);
        let is_valid = PolicyName::parse(&text).is_ok() || is_rate;
        assert_eq!(panic_message(|| app(RateLimit::new(&onceward, &text))).is_none(), is_valid, "{text:?}");
    }
}

#[test]
fn invalid_option_panics_with_a_message_that_says_what_is_allowed() {
    let onceward = client(&[DEAD_URL]);
    let (limit, keys) = (|text| RateLimit::new(&onceward, text), || Idempotency::new(&onceward, |_| None));
    for (message, allowed) in [
        (panic_message(|| limit("100/mintue")), "100/min"),
        (panic_message(|| limit("1/s").and("My Policy")), "100/min"),
        (panic_message(|| limit("1,500/hour")), "100/min"),
        (panic_message(|| limit("1/s;")), "100/min"),
        (panic_message(|| limit("1/s").slots("Slots")), "a-z"),
        (panic_message(|| limit("1/s").reserve("1/fortnight", |_| 1)), "100/min"),
        (panic_message(|| limit("1/s").timeout(Duration::ZERO)), "1 ms"),
        (panic_message(|| keys().frees([42])), "list of statuses"),
        (panic_message(|| keys().lease(Duration::from_secs(3_601))), "100 ms to 1 hour"),
        (panic_message(|| keys().ttl(Duration::from_millis(999))), "1 s to 365 days"),
    ] {
        assert!(message.as_ref().is_some_and(|message| message.contains(allowed)), "{allowed}: {message:?}");
    }
}

#[tokio::test]
async fn node_url_defaults_to_http_and_an_invalid_url_is_an_error() {
    let cluster = FakeCluster::start().await.unwrap();
    for node in [cluster.url.replace("http://", ""), cluster.url.replace("http://127.0.0.1", "localhost") + "/"] {
        assert!(client(&[&node]).check("api", "ann").await.unwrap().allowed, "{node}");
    }
    for node in ["", "4001", ":4001", "ftp://a", "http:/a", "a:b", "http://", "a:1,b:2", "a:1 b:2", "http://a?x", "a#x"]
    {
        let error = Onceward::new([node]).err().unwrap_or_else(|| panic!("{node:?} is accepted"));
        assert!(error.to_string().contains("http://localhost:4001"), "{error}");
    }
}
