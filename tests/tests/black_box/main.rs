//! Black-box tests of Onceward's guarantees, with real processes. Each test starts its own cluster.

#![allow(clippy::unwrap_used)]

#[macro_use]
mod scripts;

mod ahead;
mod attempts;
mod audit;
mod backups;
mod bad_input;
mod bans;
mod batches;
mod benchmarks;
mod certificates;
mod chart;
mod checkouts;
mod clients;
mod clocks;
mod command_line;
mod configuration;
mod console;
mod damage;
mod delays;
mod descriptors;
mod dev;
mod disks;
mod disturbances;
mod docs;
mod edits;
mod elections;
mod encrypted_links;
mod envoy;
mod erasure;
mod event_types;
mod expiry;
mod failure_modes;
mod gate_clients;
mod gates;
mod growing;
mod healing;
mod held_keys;
mod hostile_bodies;
mod http_edge;
mod idempotency;
mod interfaces;
mod key_batches;
mod languages;
mod limits;
mod lists;
mod membership;
mod multi_checks;
mod neighbours;
mod old_copies;
mod openapi;
mod outages;
mod pages;
mod payments;
mod plans;
mod policies;
mod proxies;
mod rates;
mod raw_completions;
mod receiving;
mod released;
mod restores;
mod rights;
mod shadows;
mod short_commands;
mod snapshots;
mod space;
mod stalls;
mod status;
mod support;
mod svix;
mod traces;
mod upgrades;
mod webhooks;

use std::time::{Duration, Instant};

use onceward_tests::{client::Item, cluster::Cluster, node::Node};
use serde_json::{Value, json};

/// Returns a policy that does not refill while a test runs, that refuses if its shard is unavailable, and that loses no
/// tokens when a leader dies.
fn fixed(burst: u64) -> Value {
    json!({ "rate": "1/h", "burst": burst, "on_unavailable": "deny", "timeout_ms": 2000, "escrow": "off" })
}

/// Returns a policy whose buckets never run out. Its checks are answered from memory, and hardly any is logged.
fn plenty() -> Value {
    json!({ "rate": "1000000/s", "burst": 1_000_000_000, "on_unavailable": "deny", "timeout_ms": 2000 })
}

fn item<'a>(policy: &'a str, key: &'a str, cost: u64) -> Item<'a> {
    Item { policy, key, cost }
}

/// Waits until a condition holds.
async fn until(what: &str, at_most: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + at_most;
    while !holds().await {
        assert!(Instant::now() < deadline, "not within {at_most:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The timeout for something that takes a few seconds on an idle machine.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs a command of the program against a node, and returns its exit status with all that it printed.
fn command(cluster: &Cluster, node: u16, arguments: &[&str]) -> (i32, String) {
    let output = Node::run(&[arguments, &["--url", &cluster.api(node).url]].concat());
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}
