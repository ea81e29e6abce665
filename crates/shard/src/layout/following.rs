//! A node follows the layout on its replica of the system shard: it dials the members, and opens and closes its replicas.
//!
//! After a crash, that replica may show an older layout for a while. So the node stores the newest one by itself before it acts on
//! it, and never opens a replica again that it has deleted.

use std::sync::Arc;

use onceward_core::{
    cluster::{Manifest, NodeId, ShardId},
    codec,
    layout::Layout,
    query::{self, Query},
    rows::RowsError,
    system::NodeRecord,
};
use onceward_storage::{Family, StorageError, Store, WriteSet, keys};
use tokio::time::timeout;
use tracing::warn;

use crate::{
    background::blocking,
    config::StartError,
    layout::IDLE_INTERVAL,
    membership::{lifecycle::Shared, serving::Serving},
    routing::router::Router,
};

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

/// Dials the nodes of a layout, and no longer those that only the one before had. An address in the settings comes first.
pub(crate) fn dial(node: &Shared, before: Option<&Layout>, layout: &Layout) {
    let members = layout.nodes.iter().map(|(id, member)| (id, &member.entry.peer_address));
    for (id, address) in members.chain(&layout.awaited) {
        let configured = node.config.peers.get(id);
        node.links().set_peer(*id, configured.map_or(address, |peer| &peer.peer_address).clone());
    }
    let known = before.iter().flat_map(|before| before.nodes.keys().chain(before.awaited.keys()));
    for id in known.chain(node.config.peers.keys()) {
        if !layout.nodes.contains_key(id) && !layout.awaited.contains_key(id) {
            node.links().forget_peer(*id);
        }
    }
}

/// Follows the layout until the node stops or is drained.
pub(crate) async fn run(node: Arc<Shared>, serving: Arc<Serving>) {
    match follow(&node, &serving).await {
        Ok(()) => {
            warn!("{}", was_drained(node.config.node));
            node.leave().await;
        }
        Err(error) => (node.config.on_fatal)(format!("following the layout: {error}")),
    }
}

/// Returns the newest layout that this node has, and the registry. The replica of the system shard gives both at one index.
pub(crate) fn newest(router: &Router) -> Result<(Layout, Vec<NodeRecord>), RowsError> {
    let system = router.local(ShardId::SYSTEM).expect("every member has the system shard");
    let answer = system.group.read(|rows| query::answer(ShardId::SYSTEM, rows, &Query::Layout))?;
    let (stored, records): (Option<Box<Layout>>, Vec<NodeRecord>) = answer.try_into().unwrap_or_default();
    let followed = router.surroundings.layout();
    let newer = stored.as_deref().filter(|stored| stored.revision > followed.revision);
    Ok((newer.unwrap_or(&followed).with_registry(&records), records))
}

/// Members refuse the directory of a drained node with these words.
pub(crate) fn was_drained(node: NodeId) -> String {
    format!("node {node} was drained: stop it, and delete its data directory")
}

async fn follow(node: &Shared, serving: &Serving) -> Result<(), StartError> {
    let Serving { router, replicas, .. } = serving;
    let (surroundings, me) = (&router.surroundings, node.config.node);
    let mut applied = router.local(ShardId::SYSTEM).expect("every member has the system shard").group.applied_index();
    loop {
        let (before, layout) = (surroundings.layout(), Arc::new(newest(router).map_err(corrupt)?.0));
        if layout.revision > before.revision {
            let (store, layout) = (node.config.store.clone(), layout.clone());
            blocking(move || save(store.as_ref(), &layout)).await?;
        }
        if layout != before {
            if layout.is_stored() {
                dial(node, Some(&before), &layout);
            }
            surroundings.layout.send_replace(layout.clone());
            replicas.follow(&layout).await?;
        }
        // A node that was down gets no layout without itself. It learns of that when it is refused.
        let says_so = |other| node.links().last_refusal(other).is_some_and(|why| why.contains(&was_drained(me)));
        if !layout.nodes.contains_key(&me) || surroundings.others().into_iter().any(says_so) {
            return Ok(());
        }
        if let Ok(Err(_)) = timeout(IDLE_INTERVAL, applied.changed()).await {
            // The group has stopped, and so does the node.
            std::future::pending::<()>().await;
        }
    }
}

fn corrupt(error: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt { place: "the layout".to_owned(), detail: error.to_string() }
}
