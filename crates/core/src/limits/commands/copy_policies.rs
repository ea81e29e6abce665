//! Copies the policies that changed on the system shard to a data shard.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::codec::keys::{self, Kind};
use crate::limits::counter::{Bucket, DEFAULT_KEY, KeyWithPolicy, PlanState, ShardDate};
use crate::limits::policy::{Policy, PolicyChain, PolicySpec, ZoneOffsets};
use crate::limits::tx::{LimitsTx, LoadedRow, synced_revision};
use crate::rows::{RowsError, Table, read};

/// A command with all policy changes whose revisions are in (`from`, `to`]. It is applied only if the shard's revision
/// is at least `from` and below `to`, so a stale sender changes nothing, and no revision is skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPolicies {
    pub from: u64,
    pub to: u64,
    /// The changes, in ascending order of revision.
    pub changes: Vec<PolicyChange>,
}

/// The new state of a policy, or its deletion if `policy` is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub name: String,
    pub revision: u64,
    pub policy: Option<Policy>,
    /// The creating revisions of the deleted policies of this name that can still be restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restorable: Vec<u64>,
}

impl CopyPolicies {
    /// Applies the changes if possible, and returns the revision that the shard is synced to afterwards.
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<u64, RowsError> {
        let synced = synced_revision(tx.rows)?;
        // Policies must not change while a previous leader may still answer by the old ones. The sender retries.
        if self.from > synced || self.to <= synced || tx.leader_history.previous_leader_may_answer(tx.now) {
            return Ok(synced);
        }
        for change in self.changes.iter().filter(|change| change.revision > synced) {
            apply_policy_change(tx, &change.name, change.policy.as_ref(), &change.restorable)?;
        }
        tx.put(keys::SYNCED_REVISION.clone(), &self.to);
        Ok(self.to)
    }
}

/// Replaces the policies of a restored shard with those that the system shard has at `revision`. An incremental copy is
/// impossible, because the system shard drops tombstones and may no longer know the missed changes.
pub(crate) fn replace_all_policies(
    tx: &mut LimitsTx<'_>,
    revision: u64,
    policies: &[Policy],
    restorable: &BTreeMap<String, Vec<u64>>,
) -> Result<(), RowsError> {
    let mut wanted = BTreeMap::new();
    for (row, _) in tx.rows.scan(Table::State, &Kind::PolicyChain.prefix(), None, usize::MAX)? {
        wanted.insert(String::from_utf8_lossy(&row[1..]).into_owned(), None);
    }
    for (row, _) in tx.rows.scan(Table::State, &Kind::DeletedChain.prefix(), None, usize::MAX)? {
        wanted.extend(keys::parse_generation_policy(&row).map(|name| (name.to_owned(), None)));
    }
    wanted.extend(policies.iter().map(|policy| (policy.name.to_string(), Some(policy))));
    for (name, policy) in wanted {
        if policy.is_none() || tx.policy_chain(&name)?.map(|chain| chain.revision()) != policy.map(|it| it.revision) {
            apply_policy_change(tx, &name, policy, restorable.get(&name).map_or(&[], Vec::as_slice))?;
        }
    }
    tx.put(keys::SYNCED_REVISION.clone(), &revision);
    Ok(())
}

fn apply_policy_change(
    tx: &mut LimitsTx<'_>,
    name: &str,
    policy: Option<&Policy>,
    restorable: &[u64],
) -> Result<(), RowsError> {
    let restored = tx.reconcile_generations(name, policy.map(|policy| policy.created_revision), restorable)?;
    match policy {
        None => tx.delete_chain(name),
        Some(policy) => put_policy(tx, policy, restored, !restorable.is_empty())?,
    }
    Ok(())
}

/// Stores a new, edited or restored policy. With `has_separate_rows`, a new policy gets its own quota rows, and leaves
/// those of deleted policies of its name alone.
fn put_policy(
    tx: &mut LimitsTx<'_>,
    policy: &Policy,
    restored: Option<Arc<PolicyChain>>,
    has_separate_rows: bool,
) -> Result<(), RowsError> {
    let (name, is_restored) = (policy.name.as_str(), restored.is_some());
    let earlier = restored.or(tx.policy_chain(name)?.filter(|chain| chain.created_revision == policy.created_revision));
    let mut chain = earlier
        .as_deref()
        .cloned()
        .unwrap_or_else(|| PolicyChain::new(policy, tx.now).with_separate_rows(has_separate_rows));
    if tx.leader_history.was_ever_open() {
        if let Some(earlier) = earlier.as_ref().filter(|_| !is_restored) {
            preserve_debits(tx, earlier, policy)?;
        }
        chain.record_change_for_debits(tx.now);
    }
    tx.record_losses_before_edit(policy, earlier.as_deref())?;
    // A new policy has lost no periods, so discard the estimate of earlier losses.
    if policy.spec.kind.calendar().or(chain.spec().kind.calendar()).is_some() {
        tx.update_losses((name, &chain), |losses| {
            losses.unknown_until = losses.unknown_until.filter(|_| earlier.is_some())
        })?;
    }
    if earlier.is_some() {
        if !tx.view().format()?.has_undated_edits() {
            chain.record_edit(policy.revision, local_times_s(tx, [chain.spec(), &policy.spec])?);
        }
        // A restored policy needs a review too, because its deletion may have cut one short.
        if changes_kept_periods(chain.spec(), &policy.spec)
            || is_restored && policy.spec.keep_periods() > 0
            || [chain.spec(), &policy.spec].into_iter().any(pays_debts_while_idle)
                && !tx.view().lacks_stored_overage_caps()?
        {
            tx.start_quota_refresh_scan(name, &chain)?;
        }
        if policy.spec.keep_periods() < chain.spec().keep_periods()
            && tx.view().format()?.supports(crate::format::Capability::PacedClosing)
        {
            tx.start_trimming()?;
        }
        chain.push(policy, tx.now);
    }
    tx.put_chain(name, chain);
    Ok(())
}

/// Returns whether an edit starts keeping closed periods, or changes when the kept periods end.
fn changes_kept_periods(before: &PolicySpec, after: &PolicySpec) -> bool {
    let kept = |spec: &PolicySpec| {
        let calendar = spec.kind.calendar().filter(|_| spec.keep_periods() > 0)?;
        Some((calendar.unit, calendar.time_zone.clone()))
    };
    kept(after).is_some() && kept(after) != kept(before)
}

/// Returns whether the policy's overage may pay off a debt in periods in which the key's row is never read.
fn pays_debts_while_idle(spec: &PolicySpec) -> bool {
    spec.keep_periods() == 0 && spec.billing().is_some_and(|billing| billing.has_overage())
}

/// Preserves the debits for crashed leaders across a policy change. Buckets without a row count as full at their
/// policy's last change, so those that have not refilled a debit get a row first: the default buckets of the policy and
/// its plans, and the buckets of keys that have or get an override.
fn preserve_debits(tx: &mut LimitsTx<'_>, chain: &Arc<PolicyChain>, next: &Policy) -> Result<(), RowsError> {
    let (policy, spec) = (next.name.as_str(), chain.spec());
    let with_policy = |key| KeyWithPolicy { chain: Arc::clone(chain), policy, key };
    for key in spec.overrides.keys().chain(next.spec.overrides.keys()).collect::<BTreeSet<_>>() {
        if tx.state.shard_and_count.owns_bucket(chain.placement(), policy, key) {
            preserve_key_debit(tx, &with_policy(key.as_str()), &next.spec)?;
        }
    }
    // The policy's own default bucket comes last, because those of new plans start as copies of it.
    for plan in next.spec.plans_and_default() {
        let (key_with_policy, known) = (with_policy(DEFAULT_KEY), spec.known_plan(plan));
        let (mut value, counted) =
            (tx.view().bucket_without_row(&key_with_policy, known)?, key_with_policy.counter_rule(known));
        if !value.is_full(counted) {
            value.accounting.plan = plan.map(str::to_owned);
            let (row, due) = (keys::default_bucket(policy, plan), tx.next_bucket_expiry_check(&value, counted));
            tx.put_expiring(LoadedRow { exists: tx.has_row(&row)?, row, value }, due);
        }
    }
    Ok(())
}

/// Stores the bucket of one key that has not refilled a debit. The checks of a key without a row may have named any
/// plan, so it gets the plan that leaves it the fewest tokens.
fn preserve_key_debit(
    tx: &mut LimitsTx<'_>,
    key_with_policy: &KeyWithPolicy<'_>,
    next: &PolicySpec,
) -> Result<(), RowsError> {
    let (view, spec) = (tx.view(), key_with_policy.spec());
    let mut plans = vec![spec.known_plan(view.assignment(key_with_policy)?.plan.as_deref())];
    if !view.format()?.has_inexact_debits() && spec.kind.is_rate() {
        plans.extend(spec.plans.keys().map(|plan| Some(plan.as_str())));
    }
    let mut owing = Vec::new();
    for &plan in &plans {
        let bucket = view.bucket_without_row(key_with_policy, plan)?;
        if !bucket.is_full(key_with_policy.counter_rule(plan)) {
            let effective_limit =
                next.counter_rule(key_with_policy.key, plan).effective_limit().unwrap_or(next.default_limit());
            owing.push((
                bucket.remaining_under_limit(&effective_limit),
                Reverse(bucket.deficit(&key_with_policy.effective_limit(plan))),
                plan,
            ));
        }
    }
    let Some((_, _, plan)) = owing.into_iter().min() else { return Ok(()) };
    let stored: Option<Bucket> = read(view.rows, &keys::bucket(key_with_policy.policy, key_with_policy.key))?;
    let is_used = |bucket: Bucket| {
        bucket.created_revision == key_with_policy.chain.created_revision
            && bucket.accounting.plan_state != PlanState::Unknown
    };
    let mut found = view.bucket_with_plan(key_with_policy, plan)?;
    if plans.len() > 1 && !stored.is_some_and(is_used) {
        found.value.accounting.plan_state = PlanState::Unknown;
    }
    tx.put_bucket(key_with_policy, found);
    Ok(())
}

/// Returns the local times of the shard's date and of its last set-back, and the UTC offset, in the first time zone of
/// these quotas that the shard knows. The sender of an edit has set the date beforehand.
fn local_times_s(tx: &LimitsTx<'_>, specs: [&PolicySpec; 2]) -> Result<Option<([i64; 2], i32)>, RowsError> {
    let Some(date) = ShardDate::load(tx.rows)? else { return Ok(None) };
    let dates_ms = [date.now_ms(tx.now), date.set_back.unwrap_or_default().to_ms];
    for calendar in specs.into_iter().filter_map(|spec| spec.kind.calendar()) {
        if let Some(zone) = read::<ZoneOffsets>(tx.rows, &keys::time_zone(&calendar.time_zone))? {
            let times_s = dates_ms.map(|ms| zone.monotonic_local_s(ms));
            return Ok(Some((times_s, (times_s[0] - (dates_ms[0] / 1_000) as i64) as i32)));
        }
    }
    Ok(None)
}
