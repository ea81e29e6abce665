//! Calls reserve estimates from a quota, a bucket or a window, and settle at up to twice as much.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{meters, spawn};
use crate::load::{KeyRotation, Load};

/// A client waits for its call, so it takes many to have several leases at once.
const CLIENTS: u32 = 16;
const CALLS_PER_TURN: f64 = 2.0;
const CHECKS: &[&[&str]] =
    &[&["budget"], &["budget"], &["budget-bucket"], &["budget-window"], &["budget", "budget-bucket", "monthly"]];

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "reservations", CHECKS).await;
    let keys = Arc::new(KeyRotation::new("team", 3, 35));
    let lease = |client| meters::lease(client, CHECKS, keys.clone());
    spawn(load, "reservations", CLIENTS, rate / CALLS_PER_TURN, clients, lease);
}
