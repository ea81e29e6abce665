//! This node's own copy of the newest layout that it has seen. It is stored outside the system shard, because that
//! replica may lag after a crash.

use onceward_core::{
    cluster::{Manifest, NodeId, ShardId},
    codec,
    layout::Layout,
    query::{self, Query},
    rows::RowsError,
    system::NodeRecord,
};
use onceward_storage::{Family, StorageError, Store, WriteSet, keys};

use crate::routing::router::Router;

/// Returns the newest layout that this node has seen.
pub(crate) fn load(store: &dyn Store, manifest: &Manifest) -> Result<Layout, StorageError> {
    let Some(row) = store.get(Family::RaftMeta, &keys::layout())? else { return Ok(Layout::initial(manifest)) };
    codec::decode(&row).map_err(corrupt_layout_error)
}

/// Stores the layout and waits until it is on disk.
pub(crate) fn save(store: &dyn Store, layout: &Layout) -> Result<(), StorageError> {
    let mut set = WriteSet::new();
    set.put(Family::RaftMeta, keys::layout(), codec::encode(layout));
    store.write(&set)?;
    store.sync()
}

/// Returns the newest layout that this node has, and the registry of nodes. Both are read from the local replica of the
/// system shard at the same log index.
pub(crate) fn newest(router: &Router) -> Result<(Layout, Vec<NodeRecord>), RowsError> {
    let system = router.local_replica(ShardId::SYSTEM).expect("every member has the system shard");
    let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &Query::Layout))?;
    let (stored, records): (Option<Box<Layout>>, Vec<NodeRecord>) = answer.try_into().unwrap_or_default();
    let followed = router.context.layout();
    let newer = stored.as_deref().filter(|stored| stored.revision > followed.revision);
    Ok((newer.unwrap_or(&followed).with_latest_generations(&records), records))
}

/// Returns the message with which members reject a drained node. That node recognizes it by its text.
pub(crate) fn drained_message(node: NodeId) -> String {
    format!("node {node} was drained: stop it, and delete its data directory")
}

pub(crate) fn corrupt_layout_error(error: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt { place: "the layout".to_owned(), detail: error.to_string() }
}
