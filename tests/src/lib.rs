//! The test kit: real `onceward` processes, an HTTP client that distinguishes "not sent" from "unknown", load that
//! counts what was admitted, links between nodes that can be made to fail, and queries of a running cluster's state.
//!
//! It knows the product only from outside, by config files, command line, HTTP and signals. From `core` it uses only
//! the placement of buckets and the newest format. The black-box tests in this crate and `onceward-bench` are built on
//! it. It panics on every error.

pub mod client;
pub mod cluster;
pub mod config;
pub mod damage;
pub mod envoy;
pub mod failover;
pub mod failpoints;
mod layout;
pub mod links;
pub mod load;
pub mod loopback;
pub mod neighbours;
pub mod node;
pub mod ports;
pub mod prerequisites;
pub mod process_stats;
pub mod rng;

pub mod providers;
pub mod receiver;
pub mod wall_clocks;
pub mod webhooks;

/// Returns whether `ONCEWARD_LONG` asks for the long form of the tests that have one.
pub fn is_long() -> bool {
    std::env::var_os("ONCEWARD_LONG").is_some_and(|value| value != "0")
}
