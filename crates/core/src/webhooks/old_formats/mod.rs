//! The webhook behaviour that is specific to older storage formats. `apply` must reproduce it exactly until the shard's
//! format is upgraded.

pub(super) mod format2;
pub(super) mod format4;
pub mod format5;
pub(super) mod format6;
pub mod format8;
