//! Tests that every accepted webhook message arrives at least once, signed and in sequence, whichever nodes die and
//! whatever other receivers do.

mod accounts;
mod bad_input;
mod batches;
mod completions;
mod confidential;
mod credentials;
mod deliveries;
mod groups;
mod messages;
mod neighbours;
mod options;
mod ordering;
mod outages;
mod pace;
mod portal;
mod recovery;
mod resends;
mod sdk;
mod searches;
mod second_signature;
mod unknown_fields;
mod warnings;

use std::time::Duration;

use onceward_tests::cluster::{Builder, Cluster};

use crate::until;

/// The timeout for something that is quick on an idle machine.
const SOON: Duration = Duration::from_secs(20);

/// A cluster that may deliver to receivers on loopback.
fn cluster() -> Builder {
    let loopback = toml::Value::Array(vec!["127.0.0.0/8".into()]);
    Cluster::builder().set("webhooks.allow_private", loopback)
}

/// Returns a retry schedule with these waits between the attempts of a delivery.
fn schedule(waits_ms: &[i64]) -> toml::Value {
    toml::Value::Array(waits_ms.iter().map(|wait_ms| (*wait_ms).into()).collect())
}
