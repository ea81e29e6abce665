//! Applications, and what they share: the catalogue of event types, and the tokens of the portal.

pub(super) mod app;
pub(super) mod event_type;
pub(super) mod portal;
