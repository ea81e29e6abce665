//! What shards of older formats do differently. `apply` must repeat it exactly until the upgrade is finished.

pub(super) mod format2;
pub(super) mod format4;
pub mod format5;
pub(super) mod format6;
