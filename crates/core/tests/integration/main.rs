//! The tests of this crate from outside, in one program: several would each compile its generic code once more.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod ahead;
mod audit;
mod backups;
mod commands;
#[path = "../succession/dice.rs"]
mod dice;
mod gates;
mod golden;
mod hostile;
mod idempotency;
mod idempotency_model;
mod kit;
mod layout;
mod leader;
mod model;
mod peer_lessons;
mod placement;
mod plans;
mod plans_model;
mod policies;
mod policy_changes;
mod restore;
mod system;
mod webhooks;
mod webhooks_model;
