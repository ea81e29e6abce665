//! Reads and writes the Raft data of stopped replicas, in order to build a new cluster from existing rows.

use std::{collections::BTreeSet, sync::Arc};

use onceward_core::{
    cluster::{MemberId, ShardId},
    machine::ShardStateMachine,
};
use onceward_storage::{Family, ShardState, Store, WriteSet, keys};

use crate::{
    applied::AppliedPosition,
    clock::StoredClockPair,
    error::ConsensusError,
    log::value::{decode_entry, encode_committed, encode_purged, encode_vote, read_positions},
    types::{Entry, LogId, Members, Payload, StoredMembers, Vote, log_id, member_id, term_and_index},
};

/// Replayed rows are flushed when they take this many bytes.
const FLUSH_BYTES: usize = 2 << 20;

/// The end of a stopped replica's log, including the entries that it has not applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaLogEnd {
    /// The term and the index of the last entry. Raft elects the replica with the greatest pair.
    pub last: (u64, u64),
    /// The voters as of the last entry. There are two sets during a membership change.
    pub voters: Vec<BTreeSet<MemberId>>,
    /// The approximate wall-clock time at which the replica last received entries.
    pub wall_ms: Option<u64>,
}

/// Returns the end of this replica's log, or `None` if the replica is empty. If `is_damaged`, the log ends before the
/// first entry that can't be read.
pub fn log_end(state: &ShardState, is_damaged: bool) -> Result<Option<ReplicaLogEnd>, ConsensusError> {
    let (store, shard) = (state.rows().store(), state.shard());
    let applied = visit_unapplied_entries(store, shard, is_damaged, read_applied_position(state)?, |_, _| Ok(()))?;
    let wall_ms = StoredClockPair::read(store.as_ref(), shard)?.map(|stored| stored.pair.wall_ms);
    let sets = applied.members.membership().get_joint_config();
    let voters = sets.iter().map(|set| set.iter().copied().map(member_id).collect()).collect();
    Ok(applied.log_id.map(|last| ReplicaLogEnd { last: term_and_index(&last), voters, wall_ms }))
}

/// Applies the unapplied entries of the log in `from` to `state`, which is a copy of that store's rows. That includes
/// entries that are not known to be committed, because a lost leader may have acknowledged them.
pub fn replay_unapplied_entries(
    from: &Arc<dyn Store>,
    state: &mut ShardState,
    data_shards: u16,
    is_damaged: bool,
) -> Result<(), ConsensusError> {
    let shard = state.shard();
    let mut machine = ShardStateMachine::new(shard).with_data_shards(data_shards);
    visit_unapplied_entries(from, shard, is_damaged, read_applied_position(state)?, |entry, applied| {
        if let Payload::Normal(batch) = &entry.payload {
            machine.apply(state, &batch.decode().map_err(corruption_error(shard))?).map_err(corruption_error(shard))?;
            // Discard the change notifications, which have no listener here and would pile up.
            drop((machine.take_changed_keys(), machine.take_limit_changes()));
        }
        state.set_applied(applied.encode());
        if state.rows().dirty_bytes() >= FLUSH_BYTES {
            state.flush()?;
        }
        Ok(())
    })?;
    Ok(state.flush()?)
}

/// Bootstraps a new Raft group from these rows, with `me` as its only voter. The store must have no log of the shard.
///
/// The term numbers continue from the old group, because rows refer to them. The log is marked as purged, so every
/// member that is added gets a snapshot.
pub fn bootstrap_single_voter(state: &mut ShardState, me: MemberId) -> Result<(), ConsensusError> {
    let (shard, id) = (state.shard(), me.to_u64());
    let (term, index) = read_applied_position(state)?.log_id.as_ref().map_or((0, 0), term_and_index);
    let (term, first) = (term + 1, log_id(term + 1, index + 1));
    let members = Members::new_with_defaults(vec![BTreeSet::from([id])], []);
    state.set_applied(AppliedPosition::new(Some(first), StoredMembers::new(Some(first), members)).encode());
    state.flush()?;
    let mut set = WriteSet::new();
    set.put(Family::RaftMeta, keys::vote(shard), encode_vote(&Vote::new_committed(term, id)));
    set.put(Family::RaftMeta, keys::committed(shard), encode_committed(&first));
    set.put(Family::RaftMeta, keys::purged(shard), encode_purged(&first, 0));
    Ok(state.rows().store().write(&set)?)
}

/// Calls `visit` for each entry after the `applied` position, together with the position that applying it leads to.
/// Returns the last position.
fn visit_unapplied_entries(
    store: &Arc<dyn Store>,
    shard: ShardId,
    is_damaged: bool,
    mut applied: AppliedPosition,
    mut visit: impl FnMut(&Entry, &AppliedPosition) -> Result<(), ConsensusError>,
) -> Result<AppliedPosition, ConsensusError> {
    let next = |applied: Option<LogId>| applied.map_or(0, |id| id.index + 1);
    let read = |index| -> Result<Entry, ConsensusError> {
        let value = store.get(Family::RaftLog, &keys::log_entry(shard, index))?;
        let value = value.ok_or_else(|| corruption_error(shard)(format!("entry {index} is missing")))?;
        decode_entry(value).and_then(|stored| stored.into_entry(index)).map_err(corruption_error(shard))
    };
    // After a snapshot was installed, the rows may be beyond the end of the log.
    let last = if is_damaged { None } else { read_positions(store.as_ref(), shard)?.last };
    while is_damaged || applied.log_id < last {
        let entry = match read(next(applied.log_id)) {
            Ok(entry) if Some(entry.log_id) > applied.log_id => entry,
            Err(error) if !is_damaged => return Err(error),
            _ => break,
        };
        applied.log_id = Some(entry.log_id);
        if let Payload::Membership(members) = &entry.payload {
            applied.set_members(entry.log_id, members.clone());
        }
        visit(&entry, &applied)?;
    }
    Ok(applied)
}

fn read_applied_position(state: &ShardState) -> Result<AppliedPosition, ConsensusError> {
    let applied = state.applied().map(|applied| AppliedPosition::decode(&applied.to_vec().into()));
    Ok(applied.transpose().map_err(corruption_error(state.shard()))?.unwrap_or_default())
}

fn corruption_error<E: ToString>(shard: ShardId) -> impl Fn(E) -> ConsensusError {
    move |error| ConsensusError::Corrupt { what: format!("the replica of shard {shard}"), detail: error.to_string() }
}
