//! Deliveries to real receivers on this machine.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod dispatching;
mod inboxes;
mod isolation;
mod kit;
#[path = "../../../../tests/src/loopback.rs"]
mod loopback;
mod pace;
#[path = "../../../../tests/src/prerequisites.rs"]
mod prerequisites;
mod sending;
mod transport;
