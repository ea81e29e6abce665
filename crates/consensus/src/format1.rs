//! Converts a shard's log from storage format 1, and makes its replicas identical afterwards.
//!
//! The replicas stopped at different indexes, so they converted different rows and replay different entries under the
//! current rules. Their states are equivalent, but their bytes may differ. The leader therefore sends each member a
//! snapshot. openraft installs a snapshot only if it is beyond what the member knows to be committed, so until then the
//! leader sends that member no commit index. The member still stores entries, and counts toward the majority. Each new
//! leader does this again, until one has reached all members and has recorded that in the rows.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use onceward_core::{
    cluster::{MemberId, ShardId},
    replay::conversion::convert_entry,
};
use onceward_storage::{Family, Store, WriteSet, keys};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};
use parking_lot::{Mutex, MutexGuard};

use crate::{
    applied::AppliedPosition,
    error::ConsensusError,
    log::value::{decode_entry, encode_entry, encode_purged, read_positions},
    network::Network,
    state::{Raft, ReplicaState},
    types::{Payload, member_id},
};

const BATCH_ENTRIES: usize = 1_024;
const BATCH_BYTES: usize = 4 << 20;

/// Returns the writes that purge a log up to the `applied` position of its shard's rows, and convert the entries after
/// that. Converted entries stay as they are.
pub fn convert_log(store: &dyn Store, shard: ShardId, applied: Option<&[u8]>) -> Result<WriteSet, ConsensusError> {
    let corrupt = |error: &dyn std::fmt::Display| ConsensusError::Corrupt {
        what: format!("the log of shard {shard}"),
        detail: error.to_string(),
    };
    let applied = applied.map(|applied| AppliedPosition::decode(&applied.to_vec().into())).transpose();
    let applied = applied.map_err(|error| corrupt(&error))?.and_then(|applied| applied.log_id);
    let at = read_positions(store, shard)?;
    let (mut set, mut next) = (WriteSet::new(), at.first);
    if let Some(applied) = applied.filter(|applied| Some(*applied) > at.purged) {
        // After a snapshot was installed, the rows may be beyond the end of the log.
        let last = store.get(Family::RaftLog, &keys::log_entry(shard, applied.index))?;
        let last = last.map(decode_entry).transpose().map_err(|error| corrupt(&error))?;
        let gone = keys::log_through(shard, applied.index);
        set.delete_range(Family::RaftLog, gone.from, gone.to);
        let bytes_through = last.map_or(at.last_bytes, |last| last.bytes_through);
        set.put(Family::RaftMeta, keys::purged(shard), encode_purged(&applied, bytes_through));
        next = applied.index + 1;
    }
    loop {
        let rest = keys::log_from(shard, next);
        let found = store.scan(Family::RaftLog, &rest.from, &rest.to, BATCH_ENTRIES, BATCH_BYTES)?;
        if found.is_empty() {
            return Ok(set);
        }
        for (key, value) in found {
            let index = keys::log_index(&key).ok_or_else(|| corrupt(&"a key is no index"))?;
            let stored = decode_entry(value).map_err(|error| corrupt(&error))?;
            let bytes_through = stored.bytes_through;
            let mut entry = stored.into_entry(index).map_err(|error| corrupt(&error))?;
            if let Payload::Normal(batch) = &mut entry.payload {
                batch.encoded = convert_entry(&batch.encoded).map_err(|error| corrupt(&error))?;
                set.put(Family::RaftLog, key, encode_entry(&entry, bytes_through));
            }
            next = index + 1;
        }
    }
}

/// Sends the leader's state to the other members after a conversion from format 1, and records which of them have
/// received it in which term.
pub(crate) struct PostMigrationSync {
    state: Arc<ReplicaState>,
    synced: Mutex<BTreeSet<(u64, MemberId)>>,
}

impl PostMigrationSync {
    pub(crate) fn new(state: Arc<ReplicaState>) -> PostMigrationSync {
        PostMigrationSync { state, synced: Mutex::default() }
    }

    fn synced(&self) -> MutexGuard<'_, BTreeSet<(u64, MemberId)>> {
        self.synced.lock()
    }

    /// Returns whether the leader of `term` has yet to send its state to a member.
    pub(crate) fn needs_snapshot(&self, term: u64, member: MemberId) -> bool {
        self.state.is_converted() && !self.synced().contains(&(term, member))
    }

    /// Sends the state to the members that lack it, and returns whether all have it now. The caller must have applied
    /// an entry of `term`, because only then is its state beyond every commit index that earlier leaders sent to the
    /// members.
    pub(crate) async fn send_missing_snapshots(&self, raft: &Raft, network: &Network, term: u64) -> bool {
        let metrics = raft.metrics().borrow_watched().clone();
        let Some(progress) = metrics.replication.filter(|_| metrics.state == ServerState::Leader) else { return false };
        if metrics.current_term != term {
            return false;
        }
        let others = progress.iter().filter(|(id, _)| **id != metrics.id && self.needs_snapshot(term, member_id(**id)));
        let sent = others.map(|(&id, matched)| async move {
            // A member that lags may be getting a snapshot from openraft, and it accepts only one at a time.
            if matched.is_none_or(|matched| matched.leader_id.term != term) {
                return false;
            }
            let is_installed = network.push_snapshot(id, metrics.vote, Arc::clone(&self.state)).await;
            if is_installed {
                self.synced().insert((term, member_id(id)));
            }
            is_installed
        });
        join_all(sent).await.into_iter().all(|is_installed| is_installed)
    }
}
