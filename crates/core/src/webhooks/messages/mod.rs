//! Publishing: a message is stored once, with a delivery for each endpoint that matches it.

pub(super) mod batch;
pub(super) mod endpoint_cache;
pub(super) mod gate_event;
pub(super) mod message;
pub(super) mod payload;
