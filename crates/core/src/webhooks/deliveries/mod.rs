//! Deliveries, each of one message to one endpoint: which are due, in what order they are sent, and how the outcome of
//! an attempt changes them.

pub(super) mod counts;
pub(super) mod dispatch;
pub(super) mod ordering;
pub(super) mod outcome;
pub(super) mod polling;
pub(super) mod resend;
pub(super) mod wake;
