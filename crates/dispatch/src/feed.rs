//! The interface through which a dispatcher uses its shard. The real shard implements it, and so do tests, with rows in
//! memory.

use std::collections::HashSet;

use futures::{future::BoxFuture, stream::BoxStream};
use onceward_core::{
    cluster::ShardId,
    rows::{ReadRows, RowsError},
    time::ShardTime,
    webhooks::{EndpointKey, RecordOutcomes},
};
use tokio::time::Instant;

/// A dispatcher's access to this node's replica of a data shard.
pub trait ShardFeed: Send + Sync + 'static {
    fn shard(&self) -> ShardId;

    /// Returns a stream of the Raft term in which this node leads, or `None` while it doesn't. It yields the current
    /// value first, and then every change.
    fn leader_terms(&self) -> BoxStream<'static, Option<u64>>;

    /// Waits until this replica has applied every write that was acknowledged before the call. Returns false if this
    /// node can't confirm that.
    fn catch_up(&self) -> BoxFuture<'_, bool>;

    /// Returns whether this node is the leader and holds a valid leader lease.
    fn is_leader(&self) -> bool;

    /// Returns the time of the shard clock, or `None` if that clock isn't running on this node.
    fn now(&self) -> Option<ShardTime>;

    /// Waits for the endpoints that have changed or gained due deliveries since the last call. Only one task may call
    /// this.
    fn changed_endpoints(&self) -> BoxFuture<'_, ChangedEndpoints>;

    /// Calls `read` with the applied rows. Reads are frequent and short.
    fn read(&self, read: &mut dyn FnMut(&dyn ReadRows) -> Result<(), RowsError>) -> Result<(), RowsError>;

    /// Writes a batch of delivery outcomes to the log. Writing the same batch again is safe.
    fn record_outcomes(&self, report: RecordOutcomes, deadline: Instant) -> BoxFuture<'_, RecordResult>;
}

/// The endpoints that have changed or gained due deliveries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangedEndpoints {
    Endpoints(HashSet<EndpointKey>),
    /// Any endpoint may have changed.
    All,
}

/// The result of writing a batch of delivery outcomes to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordResult {
    Applied,
    /// The batch was not applied, and never will be.
    NotApplied,
    Unknown,
}

/// Runs `read` on the shard's applied rows, and returns its result.
pub(crate) fn read<T>(
    feed: &dyn ShardFeed,
    read: impl FnOnce(&dyn ReadRows) -> Result<T, RowsError>,
) -> Result<T, RowsError> {
    let (mut read, mut found) = (Some(read), None);
    feed.read(&mut |rows| {
        found = read.take().map(|read| read(rows)).transpose()?;
        Ok(())
    })?;
    Ok(found.expect("a feed that reads without an error has called what it was given"))
}
