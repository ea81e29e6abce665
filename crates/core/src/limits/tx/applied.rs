//! What an entry has changed of the limits. The leader's memory follows it.

use std::sync::Arc;

use bytes::Bytes;

use crate::limits::counter::{Bucket, Succession};
use crate::limits::policy::PolicyChain;
use crate::{format::Format, time::ShardTime};

/// What an entry changed of the limits.
#[derive(Debug, Default)]
pub struct AppliedLimits {
    /// The rows of the buckets whose plans or assignments have changed.
    pub(crate) switched: Vec<Bytes>,
    /// The buckets that commands wrote, in order.
    pub(crate) buckets: Vec<(Bytes, Bucket)>,
    /// The policies that changed, in order. `None`: it was deleted.
    pub(crate) changes: Vec<(String, Option<Arc<PolicyChain>>)>,
    /// The shard after the entry. `None` on the system shard.
    pub(crate) shard: Option<(Arc<Succession>, ShardTime, Format)>,
    /// Tokens that were taken from rows for what a former leader may have admitted.
    pub taken_for_former: u64,
}
