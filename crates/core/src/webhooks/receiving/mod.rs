//! Inboxes, which store the webhooks that gates receive until the upstream has accepted them.

pub(super) mod inbox;
pub(super) mod inbox_subscriber;
pub(super) mod receive;
pub(super) mod received_request;
