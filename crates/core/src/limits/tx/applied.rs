//! What an entry has changed of the limits. The leader's memory follows it.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    format::Format,
    limits::{
        counter::{bucket::Bucket, succession::Succession},
        policy::chain::PolicyChain,
    },
    time::ShardTime,
};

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

impl AppliedLimits {
    pub(crate) fn note_bucket(&mut self, row: &Bytes, bucket: &Bucket) {
        self.buckets.push((row.clone(), bucket.clone()));
    }

    pub(crate) fn note_switch(&mut self, row: &Bytes) {
        self.switched.push(row.clone());
    }

    pub(crate) fn note_change(&mut self, policy: &str, chain: Option<Arc<PolicyChain>>) {
        self.changes.push((policy.to_owned(), chain));
    }

    pub(crate) fn note_shard(&mut self, succession: Arc<Succession>, now: ShardTime, format: Format) {
        self.shard = Some((succession, now, format));
    }
}
