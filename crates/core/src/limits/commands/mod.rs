//! The commands on limits, with a file for each.

pub(super) mod ahead;
mod assess;
pub(super) mod assign;
pub(super) mod check;
pub(super) mod copy_policies;
pub(super) mod credit;
pub(super) mod decide;
pub(super) mod format2;
pub(super) mod format3;
pub(super) mod hold;
pub(super) mod lease;
pub(super) mod peek;
pub(super) mod refund;
pub(super) mod reset;
pub(super) mod set_date;
