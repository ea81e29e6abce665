//! The parts that batches of checks and batches of idempotency keys share: a limit on requests in flight, and a
//! streamed response of JSON lines.

pub(crate) mod lines;
pub(crate) mod permits;

use crate::bounds::BATCH_REQUESTS_MAX;

const _: () = assert!(BATCH_REQUESTS_MAX == 1_000, "the schemas and messages of both routes name this number");
