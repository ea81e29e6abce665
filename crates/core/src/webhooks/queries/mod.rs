//! The queries behind the lists and pages of webhooks.

pub(super) mod query;
pub(super) mod read;
pub(super) mod seek;
