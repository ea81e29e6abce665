//! The streamed response of JSON lines, which batches of checks and batches of idempotency keys share.

pub(crate) mod lines;

use crate::bounds::BATCH_REQUESTS_MAX;

const _: () = assert!(BATCH_REQUESTS_MAX == 1_000, "the schemas and messages of both routes name this number");
