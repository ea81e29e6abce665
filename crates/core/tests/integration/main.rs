//! This crate's integration tests. They are one binary, because each further binary would compile the crate's generic
//! code again.
//!
//! `scripts/mutants` compiles this binary for each mutant, so its first round includes only the example-based tests of
//! rate limits.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod ahead;
#[cfg(not(mutants))]
mod audit;
#[cfg(not(mutants))]
mod backups;
#[cfg(not(mutants))]
mod codec;
mod commands;
#[cfg(not(mutants))]
mod compact_records;
#[cfg(not(mutants))]
#[path = "../succession/dice.rs"]
mod dice;
#[cfg(not(mutants))]
mod expiry;
#[cfg(not(mutants))]
mod gates;
#[cfg(not(mutants))]
mod golden;
#[cfg(not(mutants))]
mod holes;
#[cfg(not(mutants))]
mod hostile;
#[cfg(not(mutants))]
mod idempotency;
#[cfg(not(mutants))]
mod idempotency_model;
#[cfg(not(mutants))]
mod layout;
mod leader;
#[cfg(not(mutants))]
mod model;
#[cfg(not(mutants))]
mod peer_lessons;
mod placement;
mod plans;
#[cfg(not(mutants))]
mod plans_model;
mod policies;
mod policy_changes;
#[cfg(not(mutants))]
mod restore;
#[cfg(not(mutants))]
mod system;
#[cfg(not(mutants))]
mod webhooks;
#[cfg(not(mutants))]
mod webhooks_model;

use onceward_core_kit as kit;
