//! What batches of checks and of idempotency keys share: a bound on their requests, and a response in lines of JSON.

pub(crate) mod lines;
pub(crate) mod permits;
