//! Background tasks that are too long for one log entry, and so run in batches: redelivery jobs, and the bulk deletion
//! of an application's or endpoint's rows.

pub(super) mod bulk_delete;
pub(super) mod job;
pub(super) mod last_response;
pub(super) mod scheduler;
