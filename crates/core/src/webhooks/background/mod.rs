//! Work that is too long for one entry, and so runs in batches: jobs, and the removal of deleted rows.

pub(super) mod clearing;
pub(super) mod job;
pub(super) mod last_answer;
pub(super) mod pieces;
