//! Rewrites the rows of an old cluster so that they are safe for a new one. The shards may have been saved at different
//! moments. So the system shard is rewritten first, and each data shard then takes its configuration from there, as a
//! [`SystemConfig`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::RestoreRecord;
use crate::{
    audit,
    cluster::Manifest,
    codec::{
        self,
        keys::{self, Kind},
    },
    faults::{self, Fault},
    format::RaiseFormat,
    idempotency::RecordTx,
    layout::Layout,
    limits::{self, LimitsState, LimitsTx, Policy},
    placement::ShardIdAndCount,
    replay::PastCapability,
    rows::{ReadRows, Rows, RowsError, Table, read, read_clock},
    system::{self, SystemCommand},
    time::ShardTime,
    webhooks::{self, CopyOperationalEndpoints, EndpointCache, WebhookTx},
};

/// The kinds of rows that are rewritten one by one.
const KINDS_TO_REWRITE: [Kind; 4] = [Kind::Record, Kind::Endpoint, Kind::PortalToken, Kind::Request];
/// The number of rows that one batch reads. Endpoints and stored replies may have a few kilobytes each.
const BATCH_ROWS: usize = 1_024;

/// The highest revisions of the policies and operational endpoints that any data shard has copied from the system
/// shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HighestSyncedRevisions {
    policies: u64,
    operational: u64,
}

impl HighestSyncedRevisions {
    /// Raises the revisions to at least those of this data shard.
    pub fn raise_to_shard(&mut self, rows: &dyn ReadRows) -> Result<(), RowsError> {
        self.policies = self.policies.max(limits::synced_revision(rows)?);
        self.operational = self.operational.max(webhooks::operational_revision(rows)?);
        Ok(())
    }
}

/// The configuration that data shards copy from the system shard: the policies and the operational endpoints.
#[derive(Debug)]
pub struct SystemConfig {
    revision: u64,
    policies: Vec<Policy>,
    restorable: BTreeMap<String, Vec<u64>>,
    operational: CopyOperationalEndpoints,
}

/// Replaces the system shard's data about the old cluster's nodes and backups. The shard's revisions continue above
/// those that the data shards had `copied`.
pub fn rewrite_system_shard(
    rows: &mut dyn Rows,
    manifest: &Manifest,
    layout: &Layout,
    copied: HighestSyncedRevisions,
    restored: &RestoreRecord,
) -> Result<SystemConfig, RowsError> {
    RaiseFormat { to: PastCapability::Backups.format() }.apply(rows)?;
    for kind in [Kind::Manifest, Kind::Node, Kind::Layout, Kind::Backups] {
        for (key, _) in rows.scan(Table::State, &kind.prefix(), None, usize::MAX)? {
            rows.delete(Table::State, key);
        }
    }
    let now = read_clock(rows)?;
    SystemCommand::RecordManifest { manifest: manifest.clone() }.apply(rows, now)?;
    SystemCommand::PutLayout(Box::new(layout.clone())).apply(rows, now)?;

    restored.store(rows);
    audit::record_restore(rows, manifest.nodes[0].id, restored)?;
    let (revision, policies) = system::policies_for_restore(rows, copied.policies)?;
    if copied.operational > webhooks::operational_revision(rows)? {
        rows.put(
            Table::State,
            keys::OPERATIONAL_REVISION.clone(),
            codec::encode(&copied.operational.saturating_add(1)),
        );
    }
    Ok(SystemConfig {
        revision,
        policies,
        restorable: system::all_restorable_revisions(rows)?,
        operational: webhooks::all_operational(rows)?,
    })
}

/// The rewrite of one data shard. It runs in batches, so that the caller can flush the rows in between.
#[derive(Debug)]
pub struct DataShardRewriter {
    shard_and_count: ShardIdAndCount,
    now: ShardTime,
    restored: RestoreRecord,
    /// The cursor: the current index in [`KINDS_TO_REWRITE`], and the last row of that kind that has been rewritten.
    kind: usize,
    after: Option<Bytes>,
}

impl DataShardRewriter {
    /// Starts the rewrite: upgrades the shard's format, raises its fencing token counter, and stores the system shard's
    /// configuration.
    pub fn begin(
        rows: &mut dyn Rows,
        shard_and_count: ShardIdAndCount,
        restored: &RestoreRecord,
        config: &SystemConfig,
    ) -> Result<DataShardRewriter, RowsError> {
        let now = read_clock(rows)?;
        RaiseFormat { to: PastCapability::Backups.format() }.apply(rows)?;
        if !faults::active(Fault::TokensFromBackup) {
            let newest = read::<u64>(rows, &keys::TOKENS)?.unwrap_or_default();
            rows.put(
                Table::State,
                keys::TOKENS.clone(),
                codec::encode(&newest.max(restored.token_and_sequence_floor())),
            );
        }
        let mut state = LimitsState::default();
        state.shard_and_count = shard_and_count;
        // Term 0 doesn't count as a change of leader. So the first real leader charges a debit if the shard was open
        // for answers from memory.
        state.begin_entry(rows, 0, now)?;
        limits::replace_all_policies(
            &mut LimitsTx::new(rows, &mut state, now),
            config.revision,
            &config.policies,
            &config.restorable,
        )?;
        let (mut touched, mut endpoint_cache) = (Vec::new(), EndpointCache::default());
        config.operational.apply(&mut WebhookTx::new(
            rows,
            now,
            shard_and_count.shard,
            &mut touched,
            &mut endpoint_cache,
        ))?;
        Ok(DataShardRewriter {
            shard_and_count,
            now,
            restored: RestoreRecord { indeterminate: 0, ..restored.clone() },
            kind: 0,
            after: None,
        })
    }

    /// Rewrites the next batch of rows. After the last batch, it stores and returns the shard's [`RestoreRecord`].
    pub fn next_batch(&mut self, rows: &mut dyn Rows) -> Result<Option<RestoreRecord>, RowsError> {
        let Some(&kind) = KINDS_TO_REWRITE.get(self.kind) else {
            self.restored.store(rows);
            return Ok(Some(self.restored.clone()));
        };
        let found = rows.scan(Table::State, &kind.prefix(), self.after.as_deref(), BATCH_ROWS)?;
        let (floor, mut changed_keys, mut endpoint_cache) =
            (self.restored.token_and_sequence_floor(), Vec::new(), EndpointCache::default());
        for (key, value) in &found {
            if kind == Kind::Record {
                let is_indeterminate =
                    RecordTx::offline(rows, self.now, |tx| tx.mark_indeterminate_after_restore(key, value, floor))?;
                self.restored.indeterminate += u64::from(is_indeterminate);
            } else {
                WebhookTx::new(rows, self.now, self.shard_and_count.shard, &mut changed_keys, &mut endpoint_cache)
                    .rewrite_row_for_restore(key, value, floor)?;
            }
        }
        self.after = found.last().map(|(key, _)| key.clone());
        self.kind += usize::from(found.is_empty());
        Ok(None)
    }
}
