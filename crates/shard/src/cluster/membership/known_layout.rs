//! The newest layout that this node has seen. It is stored beside the replicas, because those may lag after a crash.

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
    let Some(row) = store.get(Family::RaftMeta, &keys::layout())? else { return Ok(Layout::founded(manifest)) };
    codec::decode(&row).map_err(corrupt)
}

/// Stores the layout and waits until it is on disk.
pub(crate) fn save(store: &dyn Store, layout: &Layout) -> Result<(), StorageError> {
    let mut set = WriteSet::new();
    set.put(Family::RaftMeta, keys::layout(), codec::encode(layout));
    store.write(&set)?;
    store.sync()
}

/// Returns the newest layout that this node has, and the registry. The replica of the system shard gives both at one
/// index.
pub(crate) fn newest(router: &Router) -> Result<(Layout, Vec<NodeRecord>), RowsError> {
    let system = router.local(ShardId::SYSTEM).expect("every member has the system shard");
    let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &Query::Layout))?;
    let (stored, records): (Option<Box<Layout>>, Vec<NodeRecord>) = answer.try_into().unwrap_or_default();
    let followed = router.context.layout();
    let newer = stored.as_deref().filter(|stored| stored.revision > followed.revision);
    Ok((newer.unwrap_or(&followed).with_registry(&records), records))
}

/// Members refuse the directory of a drained node with these words.
pub(crate) fn was_drained(node: NodeId) -> String {
    format!("node {node} was drained: stop it, and delete its data directory")
}

pub(crate) fn corrupt(error: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt { place: "the layout".to_owned(), detail: error.to_string() }
}
