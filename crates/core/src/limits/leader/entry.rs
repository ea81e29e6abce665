//! Keeps the leader's cache of buckets consistent with the log.
//!
//! Before a log entry is proposed, the leader puts its cached levels first in it, so that the entry's commands see what
//! was admitted from memory. After the entry is applied, the leader reads the results back into the cache. Only one
//! entry is *in flight* (proposed, but not applied) at a time.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{AppliedRowsReader, LeaderBuckets, cached_bucket::CachedBucket};
use crate::codec::{self, keys};
use crate::faults::{self, Fault};
use crate::limits::bounds::FLUSH_BATCH_MAX;
use crate::limits::commands::{
    AnswerAheadCommand, CachedFillLevel, CheckCommand, CopyPolicies, DecideCommand, HoldCommand, LeaseAction,
    PolicyChange,
};
use crate::limits::items::{CheckItem, CheckMode};
use crate::limits::policy::{EffectiveRule, PlanChoice, PolicyChain, PolicySpec};
use crate::limits::tx::{AppliedLimitChanges, Hold};
use crate::{command::Command, time::ShardTime};

/// When a policy change is postponed until its buckets' levels are logged and their holds have ended, the policy's
/// checks avoid the cache for this long. The change's sender must retry within that time, or it may be postponed again.
const DRAIN_US: u64 = 2_000_000;
/// How long the cache waits before it asks for another log entry, after Raft has refused one.
const BACKOFF_US: u64 = 20_000;
/// Stands for "until the proposed log entry is applied or refused", as the end of a policy's pause.
const IN_FLIGHT: ShardTime = ShardTime(u64::MAX);

impl LeaderBuckets {
    /// Returns when the cache needs a log entry even if no command arrives: to write levels, or to open or close the
    /// shard for answers from memory.
    pub fn next_entry_deadline(&self) -> Option<ShardTime> {
        let closes_at =
            (self.is_closing && self.leader_history.is_open() && self.holds.is_empty()).then_some(ShardTime::ZERO);
        [self.earliest_open_time(), closes_at, self.flush_at]
            .into_iter()
            .flatten()
            .min()
            .map(|at| at.max(self.backoff_until))
    }

    /// Returns the earliest time at which the leader may log `Open`, which lets it admit checks from memory. Returns
    /// `None` if the shard is open already, is being handed over, or has applied no entry for buckets in this term, as
    /// the system shard never does.
    fn earliest_open_time(&self) -> Option<ShardTime> {
        let wants = self.is_caught_up() && !self.is_closing && !self.leader_history.is_open();
        wants.then(|| self.leader_history.earliest_open_time())
    }

    /// Queues a bucket's level for the next log entry. This asks for an entry only if the queue is full.
    pub(super) fn queue_flush(&mut self, index: usize) {
        let (row, cached) = self.buckets.get_index_mut(index).expect("the caller has found it");
        if !std::mem::replace(&mut cached.is_queued, true) {
            self.flush_queue.push(row.clone());
        }
        if self.flush_queue.len() >= FLUSH_BATCH_MAX {
            self.request_entry_by(self.now);
        }
    }

    /// Queues a bucket's level for the log, and asks for an entry no later than `by`.
    pub(super) fn flush_by(&mut self, index: usize, by: ShardTime) {
        self.queue_flush(index);
        self.request_entry_by(by);
    }

    fn request_entry_by(&mut self, by: ShardTime) {
        self.flush_at = Some(self.flush_at.map_or(by, |flush_at| flush_at.min(by)));
    }

    /// Prepares a log entry just before it is proposed, and returns the time to stamp it with. No other entry may be in
    /// flight.
    ///
    /// It marks the buckets that `commands` may change, puts the cached levels before those commands, and adds `Open`
    /// or `Close` if admitting from memory should start or stop. It replaces policy changes that have to wait with
    /// empty commands. Until an entry of `term` has been applied, it leaves `commands` as they are.
    pub fn prepare_entry(
        &mut self,
        commands: &mut Vec<Command>,
        term: u64,
        now: ShardTime,
        rows: &dyn AppliedRowsReader,
    ) -> ShardTime {
        self.enter_term(term);
        if term != self.term || !self.is_caught_up() {
            return now;
        }
        self.advance_clock(now);
        for command in &*commands {
            self.mark_in_flight(command, rows);
        }
        let changes = self.flush_for_policy_changes(commands);
        let closes = self.is_closing && self.leader_history.is_open();
        if closes && !faults::active(Fault::CloseUndrained) {
            self.queue_unlogged_buckets(|_, _| true);
        }
        let fills = self.levels_to_flush();
        self.keep_or_defer_policy_changes(&changes, commands);
        let is_drained = self.holds.is_empty() && self.flush_queue.is_empty();
        if closes && (is_drained || faults::active(Fault::CloseUndrained)) {
            self.will_be_open = Some(false);
            commands.push(Command::AnswerAhead(AnswerAheadCommand::Close));
        } else if self.earliest_open_time().is_some_and(|at| at <= self.now) {
            self.will_be_open = Some(true);
            commands.push(Command::AnswerAhead(AnswerAheadCommand::Open));
        }
        if !fills.is_empty() {
            let position = if faults::active(Fault::LogSpendsLast) { commands.len() } else { 0 };
            commands.insert(position, Command::AnswerAhead(AnswerAheadCommand::SetFills(fills)));
        }
        self.now
    }

    /// Marks the buckets that a command in the next log entry may change.
    fn mark_in_flight(&mut self, command: &Command, rows: &dyn AppliedRowsReader) {
        match command {
            Command::Check(check) => {
                for item in &check.items {
                    // A bucket can't be loaded into the cache while a proposed entry may change it. A busy key may be
                    // in every entry, so load it now, between two entries.
                    if check.request_id.is_none() {
                        self.find_or_load(item, CheckMode::Enforce, rows);
                    }
                    self.mark_item_in_flight(item, item.cost);
                }
            }
            Command::Hold(HoldCommand { items, .. })
            | Command::Decide(DecideCommand { check: CheckCommand { items, .. }, .. }) => {
                items.iter().for_each(|item| self.mark_item_in_flight(item, item.cost));
            }
            Command::EndHold(end) => {
                let hold = cached_row::<Hold>(&keys::hold(end.id), rows);
                hold.iter()
                    .flat_map(|hold| &hold.items)
                    .for_each(|item| self.mark_bucket_in_flight(&item.policy, &item.key, 0));
            }
            Command::RecordRefusal(refusal) => refusal.items.iter().for_each(|item| self.mark_item_in_flight(item, 0)),
            Command::Lease(lease) => {
                for item in &lease.items {
                    let cost = if let LeaseAction::Settle { cost: Some(cost) } = item.action { cost } else { 0 };
                    self.mark_bucket_in_flight(&item.policy, &item.key, cost);
                }
            }
            Command::Assign(assign) => {
                assign
                    .changes
                    .iter()
                    .for_each(|change| self.mark_row_in_flight(&assign.policy, &change.key, 0, |_| true));
            }
            Command::Refund(refund) => self.mark_bucket_in_flight(&refund.policy, &refund.key, 0),
            Command::GiveBack(give_back) => self.mark_bucket_in_flight(&give_back.policy, &give_back.key, 0),
            Command::Ban(ban) => self.mark_bucket_in_flight(&ban.policy, &ban.key, 0),
            Command::Reset(reset) => self.mark_bucket_in_flight(&reset.policy, &reset.key, 0),
            _ => {}
        }
    }

    pub(super) fn mark_bucket_in_flight(&mut self, policy: &str, key: &str, cost: u64) {
        self.mark_row_in_flight(policy, key, cost, |_| false);
    }

    pub(super) fn mark_item_in_flight(&mut self, item: &CheckItem, cost: u64) {
        self.mark_row_in_flight(&item.policy, &item.key, cost, |cached| !cached.has_plan(&item.options.plan));
    }

    /// Records that the next log entry may change this bucket and take `cost` from it. `switches` tells whether the
    /// entry may also move the key to another plan.
    fn mark_row_in_flight(&mut self, policy: &str, key: &str, cost: u64, switches: impl FnOnce(&CachedBucket) -> bool) {
        let row = keys::bucket(policy, key);
        if let Some(cached) = self.buckets.get_mut(&row) {
            cached.refresh(&self.leader_history, self.renewed, self.now);
            cached.is_in_flight = true;
            cached.is_switching |= switches(cached);
            cached.undecided = cached.undecided.saturating_add(cost);
            if cached.bucket.held > 0 && cached.undecided > cached.bucket.remaining(&cached.effective_limit) {
                cached.pause_holds();
            }
        }
        self.in_flight.insert(row);
    }

    /// Returns the policy changes among `commands`, and queues the cached levels of the buckets that they affect. Those
    /// levels must reach the log under the old limits.
    fn flush_for_policy_changes(&mut self, commands: &[Command]) -> Vec<PolicyChange> {
        // While a previous leader may still be answering by the old policies, the state machine applies no policy
        // change. So there is nothing to prepare.
        let copies = commands.iter().filter(|_| !self.leader_history.previous_leader_may_answer(self.now));
        let changes: Vec<PolicyChange> = copies
            .flat_map(|command| if let Command::CopyPolicies(copy) = command { &copy.changes[..] } else { &[] })
            .cloned()
            .collect();
        if !changes.is_empty() && !faults::active(Fault::ChangeUndrained) {
            self.queue_unlogged_buckets(|row, cached| changes_effective_limit(&changes, row, cached));
        }
        changes
    }

    /// Keeps the policy changes in the log entry if that entry carries all unlogged tokens of the affected buckets, and
    /// none of them has holds in memory. Otherwise it replaces the changes with empty commands, whose replies make the
    /// senders retry. Either way, checks of those policies stop using the cache for now.
    fn keep_or_defer_policy_changes(&mut self, changes: &[PolicyChange], commands: &mut [Command]) {
        if changes.is_empty() {
            return;
        }
        let is_in_the_way = |(row, cached): (&Bytes, &CachedBucket)| {
            (cached.unsent_tokens() > 0 || cached.bucket.held > 0) && changes_effective_limit(changes, row, cached)
        };
        let waits = self.buckets.iter().any(is_in_the_way) && !faults::active(Fault::ChangeUndrained);
        let until = if waits { self.now.plus_us(DRAIN_US) } else { IN_FLIGHT };
        self.changing.extend(changes.iter().map(|change| (change.name.clone(), until)));
        for command in commands.iter_mut().filter(|command| waits && matches!(command, Command::CopyPolicies(_))) {
            *command = Command::CopyPolicies(CopyPolicies { from: 0, to: 0, changes: Vec::new() });
        }
    }

    /// Queues the levels of all selected buckets that have unlogged tokens, for an immediate log entry.
    fn queue_unlogged_buckets(&mut self, is_selected: impl Fn(&[u8], &CachedBucket) -> bool) {
        for index in 0..self.buckets.len() {
            let (row, cached) = self.buckets.get_index_mut(index).expect("the index is below the length");
            if cached.unlogged > 0 && is_selected(row, cached) {
                cached.refresh(&self.leader_history, self.renewed, self.now);
                if cached.unlogged > 0 {
                    self.flush_by(index, self.now);
                }
            }
        }
    }

    /// Returns the cached levels to put into the next log entry: those of the buckets that its commands may change, and
    /// a bounded number from the flush queue.
    fn levels_to_flush(&mut self) -> Vec<CachedFillLevel> {
        for row in self.flush_queue.drain(..self.flush_queue.len().min(FLUSH_BATCH_MAX)) {
            if let Some(cached) = self.buckets.get_mut(&row) {
                cached.refresh(&self.leader_history, self.renewed, self.now);
                (cached.is_queued, cached.is_in_flight) = (false, true);
                self.in_flight.insert(row);
            }
        }
        self.flush_at = (!self.flush_queue.is_empty()).then_some(self.now);
        let fill = |row: &Bytes| {
            // A level is normally logged only if the bucket has unlogged or held tokens. It is also logged if the key's
            // plan may change in this entry, or isn't the assigned one. The key may have no row yet, and without one
            // the state machine wouldn't know its plan, and couldn't notice a change.
            let cached = self.buckets.get_mut(row);
            let cached = cached.filter(|cached| {
                !cached.is_fully_logged() || cached.is_switching || !cached.has_plan(&PlanChoice::Assigned)
            })?;
            let (policy, key) = keys::parse_bucket(row).expect("only rows of buckets come in");
            cached.sent = cached.unlogged;
            let held = if faults::active(Fault::LogIgnoresHolds) { 0 } else { cached.bucket.held };
            let (fill, plan) = (cached.bucket.fill.clone(), cached.bucket.accounting.plan.clone());
            Some(CachedFillLevel { policy: policy.to_owned(), key: key.to_owned(), fill, held, plan })
        };
        self.in_flight.iter().filter_map(fill).collect()
    }

    /// Handles a proposed entry that Raft has definitely refused. The levels that it carried are queued for the next
    /// one.
    pub fn on_entry_refused(&mut self, term: u64) {
        if term == self.term {
            self.backoff_until = self.now.plus_us(BACKOFF_US);
            self.finish_in_flight(faults::active(Fault::ForgetRefusedSpends));
        }
    }

    /// Updates the cache with the effects of an applied log entry. If this node leads in `term`, that is the entry it
    /// proposed last. Call this before replying to the entry's commands.
    pub fn on_entry_applied(&mut self, term: u64, applied: AppliedLimitChanges) {
        self.enter_term(term);
        let Some((leader_history, now)) = applied.shard.filter(|_| term == self.term) else { return };
        (self.leader_history, self.now) = (leader_history, self.now.max(now));
        self.finish_in_flight(true);
        for (name, chain) in applied.changes {
            self.apply_policy_change(&name, chain);
        }
        for row in applied.switched {
            if self.buckets.swap_remove(&row).is_some_and(|cached| cached.bucket.held > 0) {
                // The change of plan has charged the held tokens, so the holds must not charge them again.
                self.holds.values_mut().for_each(|hold| hold.costs.retain(|(held, _)| *held != row));
            }
        }
        for (row, mut bucket) in applied.buckets {
            let Some(cached) = self.buckets.get_mut(&row) else { continue };
            let (_, key) = keys::parse_bucket(&row).expect("only rows of buckets come in");
            // Start from the row that the entry wrote, and charge again what was admitted from memory since it was
            // proposed. Charging that now instead of then can only give a lower level, which is safe.
            bucket.catch_up(&cached.chain, key, &self.leader_history, cached.bucket.as_of);
            bucket.fill.materialize(&cached.effective_limit, bucket.as_of);
            bucket.charge(&cached.effective_limit, cached.unlogged);
            bucket.held = cached.bucket.held;
            cached.bucket = bucket;
        }
    }

    /// Clears the marks of the entry in flight, which was either applied (`is_logged`) or refused.
    fn finish_in_flight(&mut self, is_logged: bool) {
        self.will_be_open = None;
        self.changing.retain(|_, until| *until != IN_FLIGHT);
        while let Some(row) = self.in_flight.pop() {
            let Some((index, _, cached)) = self.buckets.get_full_mut(&row) else { continue };
            let sent = std::mem::take(&mut cached.sent);
            (cached.is_in_flight, cached.is_switching, cached.undecided) = (false, false, 0);
            if is_logged {
                cached.unlogged = cached.unlogged.saturating_sub(sent);
            }
            if cached.is_evicting && cached.is_fully_logged() {
                self.buckets.swap_remove_index(index);
            } else if sent > 0 && !is_logged {
                self.flush_by(index, self.now);
            }
        }
    }

    /// Evicts the cached buckets of a policy that has changed, so that they are loaded again. A bucket that has tokens
    /// admitted or held only in memory stays: the change was allowed only because it leaves that bucket's limit alone.
    fn apply_policy_change(&mut self, name: &str, chain: Option<Arc<PolicyChain>>) {
        self.policies.remove(name);
        self.buckets.retain(|row, cached| {
            let Some((_, key)) = keys::parse_bucket(row).filter(|(policy, _)| *policy == name) else { return true };
            let keeps = |chain: &&Arc<PolicyChain>| cached.is_valid_under(chain.created_revision, chain.spec(), key);
            let Some(chain) = chain.as_ref().filter(keeps).filter(|_| !cached.is_fully_logged()) else { return false };
            cached.chain = Arc::clone(chain);
            cached.bucket.catch_up(chain, key, &self.leader_history, cached.bucket.as_of);
            true
        });
    }
}

impl CachedBucket {
    /// Returns whether this cached bucket stays valid under the given version of its policy. That needs the same limit
    /// for `key` and the same `escrow`, and a policy that hasn't been deleted and created again.
    fn is_valid_under(&self, created_revision: u64, spec: &PolicySpec, key: &str) -> bool {
        created_revision == self.chain.created_revision
            && spec.escrow_in_effect() == self.chain.spec().escrow_in_effect()
            && spec.counter_rule(key, self.bucket.plan()) == EffectiveRule::Limit(self.effective_limit)
    }
}

fn changes_effective_limit(changes: &[PolicyChange], row: &[u8], cached: &CachedBucket) -> bool {
    let (name, key) = keys::parse_bucket(row).expect("only rows of buckets come in");
    let mut policies = changes.iter().filter(|change| change.name == name).map(|change| change.policy.as_ref());
    policies
        .any(|policy| !policy.is_some_and(|policy| cached.is_valid_under(policy.created_revision, &policy.spec, key)))
}

/// Returns a decoded row if it can be read without the disk.
///
/// It is used to find the buckets of a hold that ends. A cache miss is harmless there: ending a hold takes no tokens,
/// so the worst result is a cached level that is slightly too low.
pub(super) fn cached_row<T: DeserializeOwned>(row: &[u8], rows: &dyn AppliedRowsReader) -> Option<T> {
    codec::decode(&rows.get_cached(row)??).ok()
}
