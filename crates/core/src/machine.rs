//! The replicated state machine of a shard. It applies the commands of committed log entries to the shard's rows.
//!
//! All replicas must end up with the same rows, although each applies the log at a different moment (state machine
//! replication). So the result depends only on the rows and the entry. Nothing here reads a clock or draws a random
//! number: the leader writes its time into each entry as the *stamp*, and commands bring their own random ids.
//!
//! The stamp becomes the *shard clock*, which never goes back. If the clock is at 10.0 s and an entry is stamped 9.8 s,
//! its commands run at 10.0 s.
//!
//! [`ShardStateMachine`] passes each command to the module of its feature. Besides caches of decoded rows, it keeps
//! only lists of what has changed, which its caller collects after each entry.

use bytes::Bytes;

use crate::{
    cluster::ShardId,
    codec::{
        self,
        keys::{self, Kind},
    },
    command::{Command, EntryBatch, Reply},
    expire::{ExpiryAction, ROWS_MAX, expire},
    faults::{self, Fault},
    format::{Capability, Format},
    idempotency::{DueRecords, RecordTx},
    limits::{AppliedLimitChanges, LimitsState, LimitsTx},
    placement::ShardIdAndCount,
    rows::{ReadRows, Rows, RowsError, Table, read_clock},
    time::ShardTime,
    webhooks::{EndpointCache, WebhookTx},
};

/// The state machine of one shard. It caches decoded rows, so it must be replaced when a snapshot replaces the rows.
#[derive(Debug)]
pub struct ShardStateMachine {
    shard: ShardId,
    /// The shard clock: the latest stamp of any applied entry. `None` until it has been read from the rows.
    clock: Option<ShardTime>,
    limits: LimitsState,
    endpoint_cache: EndpointCache,
    /// The keys of changed rows that some task may be waiting for. [`ShardStateMachine::take_changed_keys`] collects
    /// them.
    changed_keys: Vec<Bytes>,
    /// It is empty between entries.
    due_records: DueRecords,
}

impl ShardStateMachine {
    pub fn new(shard: ShardId) -> ShardStateMachine {
        ShardStateMachine {
            shard,
            clock: None,
            limits: LimitsState::default(),
            endpoint_cache: EndpointCache::default(),
            changed_keys: Vec::new(),
            due_records: DueRecords::default(),
        }
    }

    /// Tells the machine how many data shards there are, so that it can refuse rate-limit buckets that hash to another
    /// shard.
    pub fn with_data_shards(mut self, data_shards: u16) -> ShardStateMachine {
        self.limits.shard_and_count = ShardIdAndCount { shard: self.shard, data_shards };
        self
    }

    /// Applies the commands of one log entry in order, all at the entry's time. Returns one reply for each command.
    pub fn apply(&mut self, rows: &mut dyn Rows, batch: &EntryBatch) -> Result<Vec<Reply>, RowsError> {
        self.apply_with_expiry_hook(rows, batch, &mut || ())
    }

    /// Works like [`ShardStateMachine::apply`], and calls `around_expire` before and after each `Expire` command. The
    /// caller uses that to measure the time spent on expiry, because the state machine may not read a clock itself.
    pub fn apply_with_expiry_hook(
        &mut self,
        rows: &mut dyn Rows,
        batch: &EntryBatch,
        around_expire: &mut dyn FnMut(),
    ) -> Result<Vec<Reply>, RowsError> {
        let before = match self.clock {
            Some(clock) => clock,
            None => read_clock(rows)?,
        };
        let now = before.max(batch.stamp);
        if now > before {
            rows.put(Table::State, keys::CLOCK.clone(), codec::encode(&now));
        }
        self.clock = Some(now);
        if faults::active(Fault::RowBeforeRise) {
            Format::NEWEST.store(rows);
        }
        if self.shard.is_system() {
            return batch
                .commands
                .iter()
                .map(|command| self.apply_command(rows, now, command, around_expire))
                .collect();
        }
        self.limits.begin_entry(rows, batch.term, now)?;
        let replies = batch.commands.iter().map(|command| self.apply_command(rows, now, command, around_expire));
        let replies = replies.collect::<Result<_, _>>()?;
        self.due_records.write(rows)?;
        self.limits.end_entry(now);
        Ok(replies)
    }

    fn apply_command(
        &mut self,
        rows: &mut dyn Rows,
        now: ShardTime,
        command: &Command,
        around_expire: &mut dyn FnMut(),
    ) -> Result<Reply, RowsError> {
        if !command.is_allowed_on_shard(self.shard) {
            return Ok(Reply::Misrouted);
        }
        let reply = match command {
            Command::Check(command) => Reply::Check(command.apply(&mut self.limits_tx(rows, now))?),
            Command::LegacyHold(command) => Reply::Hold(command.apply(&mut self.limits_tx(rows, now))?),
            Command::EndLegacyHold(command) => Reply::EndLegacyHold(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Hold(command) => Reply::Hold(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Decide(command) => Reply::Hold(command.apply(&mut self.limits_tx(rows, now))?),
            Command::EndHold(command) => Reply::EndHold(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Fence(command) => Reply::Fence(command.apply(&mut self.limits_tx(rows, now))?),
            Command::ForgetOutcome(command) => {
                command.apply(&mut self.limits_tx(rows, now)).map(|()| Reply::Recorded)?
            }
            Command::Refund(command) => Reply::Refund(command.apply(&mut self.limits_tx(rows, now))?),
            Command::GiveBack(command) => Reply::Refund(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Reset(command) => Reply::Reset(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Ban(command) => Reply::Ban(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Spend(command) => {
                command.apply(&mut self.limits_tx(rows, now))?;
                Reply::Spend
            }
            Command::AnswerAhead(command) => {
                command.apply(&mut self.limits_tx(rows, now))?;
                Reply::AnswerAhead
            }
            Command::CopyPolicies(command) => {
                Reply::CopyPolicies { synced_revision: command.apply(&mut self.limits_tx(rows, now))? }
            }
            Command::Expire { up_to, limit } => {
                around_expire();
                let removed = self.expire(rows, now, *up_to, *limit)?;
                around_expire();
                Reply::Expire { removed }
            }
            Command::RunBackgroundBatch => {
                self.webhook_tx(rows, now).run_due_batches()?;
                Reply::RunBackgroundBatch
            }
            Command::System(command) => Reply::System(command.apply(rows, now)?),
            Command::Begin(command) => Reply::Begin(command.apply(&mut self.record_tx(rows, now))?),
            Command::Complete(command) => {
                let mut tx = RecordTx::new(rows, now, &mut self.changed_keys, &mut self.due_records);
                Reply::Complete(command.apply(&mut tx, self.shard, &mut self.endpoint_cache)?)
            }
            Command::Abandon(command) => Reply::Abandon(command.apply(&mut self.record_tx(rows, now))?),
            Command::AbandonAttempt(command) => Reply::Abandon(command.apply(&mut self.record_tx(rows, now))?),
            Command::Extend(command) => Reply::Extend(command.apply(&mut self.record_tx(rows, now))?),
            Command::DeleteRecord(command) => Reply::DeleteRecord(command.apply(&mut self.record_tx(rows, now))?),
            Command::SettleRecord(command) => {
                let mut tx = RecordTx::new(rows, now, &mut self.changed_keys, &mut self.due_records);
                Reply::SettleRecord(command.apply(&mut tx, self.shard, &mut self.endpoint_cache)?)
            }
            Command::Webhook(command) => Reply::Webhook(Box::new(command.apply(&mut self.webhook_tx(rows, now))?)),
            Command::RecordOutcomes(command) => {
                Reply::RecordOutcomes { recorded: command.apply(&mut self.webhook_tx(rows, now))? }
            }
            Command::CopyOperationalEndpoints(command) => {
                Reply::CopyOperationalEndpoints { revision: command.apply(&mut self.webhook_tx(rows, now))? }
            }
            Command::ResumeAfterRestore(command) => {
                Reply::ResumeAfterRestore(command.apply(rows, &mut self.changed_keys)?.map(Box::new))
            }
            Command::RaiseFormat(command) => {
                let mut tx = self.limits_tx(rows, now);
                let (before, after) = (tx.view().format()?, tx.upgrade_format(command)?);
                // An earlier format has only hidden the periods beyond a lowered `keep_periods`.
                if !before.supports(Capability::PacedClosing) && after.supports(Capability::PacedClosing) {
                    tx.start_trimming()?;
                }
                Reply::RaiseFormat(after)
            }
            Command::Reencrypt(command) => Reply::Reencrypt(command.apply(&mut self.webhook_tx(rows, now))?),
            Command::Lease(command) => Reply::Lease(command.apply(&mut self.limits_tx(rows, now))?),
            Command::Assign(command) => Reply::Assign(command.apply(&mut self.limits_tx(rows, now))?),
            Command::AddCredits(command) => Reply::AddCredits(command.apply(&mut self.limits_tx(rows, now))?),
            Command::RevokeCredits(command) => Reply::AddCredits(command.apply(&mut self.limits_tx(rows, now))?),
            Command::SetDate(command) => command.apply(&mut self.limits_tx(rows, now)).map(|()| Reply::Recorded)?,
            Command::RecordRefusal(command) => {
                command.apply(&mut self.limits_tx(rows, now)).map(|()| Reply::Recorded)?
            }
        };
        for notice in std::mem::take(&mut self.limits.notices) {
            notice.publish(&mut self.webhook_tx(rows, now))?;
        }
        Ok(reply)
    }

    fn limits_tx<'a>(&'a mut self, rows: &'a mut dyn Rows, now: ShardTime) -> LimitsTx<'a> {
        LimitsTx::new(rows, &mut self.limits, now)
    }

    fn record_tx<'a>(&'a mut self, rows: &'a mut dyn Rows, now: ShardTime) -> RecordTx<'a> {
        RecordTx::new(rows, now, &mut self.changed_keys, &mut self.due_records)
    }

    fn webhook_tx<'a>(&'a mut self, rows: &'a mut dyn Rows, now: ShardTime) -> WebhookTx<'a> {
        WebhookTx::new(rows, now, self.shard, &mut self.changed_keys, &mut self.endpoint_cache)
    }

    fn expire(&mut self, rows: &mut dyn Rows, now: ShardTime, up_to: ShardTime, limit: u32) -> Result<u32, RowsError> {
        let ShardStateMachine { shard, limits, endpoint_cache, changed_keys, due_records, .. } = self;
        expire(rows, up_to.min(now), limit, |rows, row| match Kind::from_key(row) {
            Some(Kind::Record) => {
                RecordTx::new(rows, now, changed_keys, due_records).process_due_row(row)?;
                Ok((ExpiryAction::Leave, 0))
            }
            Some(
                Kind::Message
                | Kind::Request
                | Kind::BulkDeletion
                | Kind::Job
                | Kind::PortalToken
                | Kind::DeletedEndpoint,
            ) => {
                let mut tx = WebhookTx::new(rows, now, *shard, changed_keys, endpoint_cache);
                Ok((tx.process_due_row(row)?, tx.work_done()))
            }
            Some(Kind::DeletedPolicy) => Ok((crate::system::expire_deleted_policy(rows, row)?, 0)),
            Some(kind) if Kind::DELETED_WITH_POLICY.contains(&kind) => {
                Ok((ExpiryAction::Leave, LimitsTx::new(rows, limits, now).purge_batch(row)?))
            }
            _ => Ok((LimitsTx::new(rows, limits, now).process_due_row(row, limit.min(ROWS_MAX) as usize)?, 0)),
        })
    }

    /// Returns the keys of the rows that have changed since the last call, and that some task may be waiting for:
    ///
    /// - idempotency records whose attempt has ended;
    /// - webhook endpoints whose target or due deliveries have changed;
    /// - the row of a restore, when its held-back deliveries are released.
    pub fn take_changed_keys(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.changed_keys)
    }

    /// Returns what has changed in buckets and policies since the last call, so that the leader can update its cache.
    pub fn take_limit_changes(&mut self) -> AppliedLimitChanges {
        std::mem::take(&mut self.limits.applied)
    }

    /// Returns the shard clock: the latest stamp of any applied entry.
    pub fn clock(&self, rows: &dyn ReadRows) -> Result<ShardTime, RowsError> {
        self.clock.map_or_else(|| read_clock(rows), Ok)
    }

    /// Returns when the first entry of the expiry table is due. Its row is checked then, and stays if it is still
    /// needed.
    pub fn next_expiry_due(&self, rows: &dyn ReadRows) -> Result<Option<ShardTime>, RowsError> {
        next_expiry_due(rows)
    }
}

pub(crate) fn next_expiry_due(rows: &dyn ReadRows) -> Result<Option<ShardTime>, RowsError> {
    let first = rows.scan(Table::Expiry, &[], None, 1)?;
    Ok(first.first().and_then(|(key, _)| keys::parse_expiry_entry(key)).map(|(at, _)| at))
}
