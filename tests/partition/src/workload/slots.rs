//! Calls compete for a few slots. Some checks combine a slot with a rate, a quota and a reservation.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{meters, spawn};
use crate::load::{KeyRotation, Load};

/// The number of clients, which is greater than the number of slots.
const CLIENTS: u32 = 16;
const CALLS_PER_TURN: f64 = 2.0;
const CHECKS: &[&[&str]] = &[&["slots"], &["slots"], &["slots-lenient"], &["slots", "tier", "monthly", "budget"]];

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    meters::create(load, "slots", CHECKS).await;
    let keys = Arc::new(KeyRotation::new("worker", 2, 50));
    spawn(load, "slots", CLIENTS, rate / CALLS_PER_TURN, clients, |client| meters::lease(client, CHECKS, keys.clone()));
}
