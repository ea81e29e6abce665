//! The integration tests of this crate. They are one binary, because separate ones would each compile the generic code
//! again.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod api;
mod bad_input;
mod cli;
mod connections;
mod envoy;
mod gates;
mod idempotency;
mod reference;
mod settings;
mod support;
mod webhooks;
