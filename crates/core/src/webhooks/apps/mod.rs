//! Webhook applications, and what they share: the catalogue of event types, and the access tokens of the customer
//! portal.

pub(super) mod app;
pub(super) mod event_type;
pub(super) mod portal;
