//! Deliveries: which are due, in what order they go, and what the outcome of an attempt changes.

pub(super) mod counts;
pub(super) mod dispatch;
pub(super) mod ordering;
pub(super) mod outcome;
pub(super) mod polling;
pub(super) mod resend;
pub(super) mod wake;
