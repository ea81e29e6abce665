//! The read-only queries of the webhooks API, including its paginated lists.

pub(super) mod query;
pub(super) mod read;
pub(super) mod seek;
