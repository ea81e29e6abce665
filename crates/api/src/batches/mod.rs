//! What batches of checks and of idempotency keys share: a bound on their requests, and a response in lines of JSON.

pub(crate) mod lines;
pub(crate) mod permits;

use crate::bounds::BATCH_REQUESTS_MAX;

const _: () = assert!(BATCH_REQUESTS_MAX == 1_000, "the schemas and messages of both routes name this number");
