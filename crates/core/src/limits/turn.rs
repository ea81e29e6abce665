//! Turn: one command's access to the rows of the limits, at the clock of its entry. Typed rows in, typed rows out; the
//! rule that a row which expires is filed once in the expiry table is kept here.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Allowance, AppliedLimits, Bucket, CheckItem, HoldId, ItemResult, LeaderBuckets, Policy, Succession,
    bounds::{
        ADMITTED_ID_US, BUCKET_RECHECK_US, FROZEN_BUCKET_RECHECK_US, FULL_BUCKET_SLACK_US, POLICY_NAME_BYTES_MAX,
    },
    chain::PolicyChain,
    counter::Subject,
    decide::{Draft, Stop, decide},
    hold::HoldRow,
};
use crate::{
    codec::{self, keys},
    faults::{self, Fault},
    format::Format,
    placement::Seat,
    rows::{ReadRows, Rows, RowsError, Table, read},
    time::ShardTime,
    webhooks::ThresholdReached,
};

/// Decoded policies by name: a copy of the [`keys::Kind::PolicyChain`] rows that were needed so far.
#[derive(Debug, Default)]
pub(crate) struct Chains(BTreeMap<String, Arc<PolicyChain>>);

/// What a shard's machine keeps of the limits. All of it comes from the rows, or from the entry that is being applied.
#[derive(Debug, Default)]
pub(crate) struct LimitsState {
    pub(crate) seat: Seat,
    chains: Chains,
    /// `None` until the first entry has read it.
    succession: Option<Arc<Succession>>,
    /// The leader's holds in memory, by the row of their bucket. They count for one entry.
    pub(super) held: BTreeMap<Bytes, u64>,
    pub(super) applied: AppliedLimits,
    /// The thresholds that the present command has reached. The machine publishes them.
    pub(crate) reached: Vec<ThresholdReached>,
}

/// The rows of the limits at one instant, to be read.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) rows: &'a dyn ReadRows,
    pub(super) now: ShardTime,
    pub(super) seat: Seat,
    pub(super) succession: &'a Succession,
    pub(super) held: &'a BTreeMap<Bytes, u64>,
    /// What the leader has admitted from memory is missing in the rows.
    pub(super) memory: Option<&'a LeaderBuckets>,
}

pub(crate) struct Turn<'a> {
    pub(super) rows: &'a mut dyn Rows,
    pub(super) now: ShardTime,
    pub(super) succession: Arc<Succession>,
    pub(super) state: &'a mut LimitsState,
}

/// A request_id admitted on a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AdmittedId {
    pub(super) created_revision: u64,
    pub(super) epoch: u64,
    pub(super) admitted_at: ShardTime,
    pub(super) cost: u64,
    pub(super) result: ItemResult,
    pub(super) refund: Option<Refunded>,
}

/// What a refund answered, so that it is answered alike when repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Refunded {
    pub(super) cost: u64,
    pub(super) credited: u64,
    pub(super) limit: u64,
    pub(super) remaining: u64,
}

impl AdmittedId {
    /// Whether anything is still known of it; an expired row may not be removed yet.
    pub(super) fn is_remembered(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        self.created_revision == chain.created_revision && now.since_us(self.admitted_at) < ADMITTED_ID_US
    }

    /// Whether a check with this id is answered as before. Any refund ends that, even of a part: otherwise the id would
    /// pass again for what was given back.
    pub(super) fn is_admitted(&self, chain: &PolicyChain, now: ShardTime) -> bool {
        let is_refunded = self.refund.is_some() && !faults::active(Fault::PassRefunded);
        self.is_remembered(chain, now) && !is_refunded
    }

    pub(super) fn due(&self) -> ShardTime {
        self.admitted_at.plus_us(ADMITTED_ID_US)
    }
}

/// A row as it was found: its key, and whether it is there, which is to say filed in the expiry table.
#[derive(Debug, Clone)]
pub(super) struct Found<T> {
    pub(super) row: Bytes,
    pub(super) exists: bool,
    pub(super) value: T,
}

impl<T> Found<T> {
    pub(super) fn map<U>(self, change: impl FnOnce(T) -> U) -> Found<U> {
        Found { row: self.row, exists: self.exists, value: change(self.value) }
    }
}

impl Chains {
    pub(super) fn get(&mut self, rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        if let Some(chain) = self.0.get(policy) {
            return Ok(Some(Arc::clone(chain)));
        }
        let chain = read_chain(rows, policy)?;
        // Callers choose the names of rates, so there is no end of them.
        if let Some(chain) = chain.as_ref().filter(|_| Policy::rate_in_name(policy).is_none()) {
            self.0.insert(policy.to_owned(), Arc::clone(chain));
        }
        Ok(chain)
    }
}

pub(super) fn read_chain(rows: &dyn ReadRows, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
    if policy.len() > POLICY_NAME_BYTES_MAX {
        return Ok(None);
    }
    let chain = match Policy::of_rate(policy) {
        Some(policy) => Some(PolicyChain::new(&policy, ShardTime::ZERO)),
        None => read(rows, &keys::policy_chain(policy))?,
    };
    Ok(chain.map(Arc::new))
}

/// Returns the default bucket of a policy or a plan as it was stored, if it has one.
pub(super) fn read_default(
    rows: &dyn ReadRows,
    chain: &PolicyChain,
    policy: &str,
    plan: Option<&str>,
) -> Result<Option<Bucket>, RowsError> {
    if !chain.may_have_default() {
        return Ok(None);
    }
    let stored: Option<Bucket> = read(rows, &keys::default_bucket(policy, plan))?;
    Ok(stored.filter(|bucket| bucket.created_revision == chain.created_revision))
}

impl LimitsState {
    /// An entry of `term` is about to be applied.
    pub(crate) fn begin_entry(&mut self, rows: &mut dyn Rows, term: u64, now: ShardTime) -> Result<(), RowsError> {
        self.held.clear();
        if self.succession.is_none() {
            self.succession = Some(Arc::new(read_succession(rows)?));
        }
        let mut turn = Turn::new(rows, self, now);
        if term > turn.succession.term {
            turn.change_succession(|succession| succession.pass_to(term, now));
        }
        Ok(())
    }

    /// The entry was applied.
    pub(crate) fn end_entry(&mut self, now: ShardTime, format: Format) {
        self.applied.note_shard(self.succession.clone().unwrap_or_default(), now, format);
    }

    pub(crate) fn take_applied(&mut self) -> AppliedLimits {
        std::mem::take(&mut self.applied)
    }
}

pub(crate) fn read_succession(rows: &(impl ReadRows + ?Sized)) -> Result<Succession, RowsError> {
    Ok(read(rows, &keys::SUCCESSION)?.unwrap_or_default())
}

impl View<'_> {
    /// The bucket as it stands now. Without a row it has the assigned plan.
    pub(super) fn bucket(&self, of: Subject<'_>) -> Result<Found<Bucket>, RowsError> {
        self.bucket_under(of, of.chain.newest().spec.more.known(self.assignment(of)?.plan.as_deref()))
    }

    pub(super) fn bucket_without_row(&self, of: Subject<'_>, plan: Option<&str>) -> Result<Bucket, RowsError> {
        let default = read_default(self.rows, of.chain, of.policy, plan)?;
        Ok(Bucket::without_row(of.chain, of.key, plan, default, self.succession, self.now))
    }

    /// The bucket as it stands now. Without a row it has this plan.
    pub(super) fn bucket_under(&self, of: Subject<'_>, plan: Option<&str>) -> Result<Found<Bucket>, RowsError> {
        let Subject { chain, policy, key } = of;
        let row = keys::bucket(policy, key);
        let stored: Option<Bucket> = match self.memory.and_then(|memory| memory.bucket(&row)) {
            None => read(self.rows, &row)?,
            led => led,
        };
        let exists = stored.is_some();
        let mut value = match stored.filter(|bucket| bucket.created_revision == chain.created_revision) {
            Some(mut bucket) => {
                bucket.catch_up(chain, key, self.succession, self.now);
                bucket
            }
            None => self.bucket_without_row(of, plan)?,
        };
        value.held = self.held.get(&row).copied().unwrap_or(0);
        Ok(Found { row, exists, value })
    }

    pub(super) fn admitted_id(
        &self,
        policy: &str,
        key: &str,
        id: &str,
    ) -> Result<Found<Option<AdmittedId>>, RowsError> {
        self.found(keys::admitted_id(policy, key, id))
    }

    pub(super) fn hold(&self, id: HoldId) -> Result<Found<Option<HoldRow>>, RowsError> {
        self.found(keys::hold(id))
    }

    fn found<T: DeserializeOwned>(&self, row: Bytes) -> Result<Found<Option<T>>, RowsError> {
        let value: Option<T> = read(self.rows, &row)?;
        Ok(Found { row, exists: value.is_some(), value })
    }
}

impl<'a> Turn<'a> {
    pub(crate) fn new(rows: &'a mut dyn Rows, state: &'a mut LimitsState, now: ShardTime) -> Turn<'a> {
        Turn { rows, now, succession: state.succession.clone().unwrap_or_default(), state }
    }

    pub(super) fn change_succession(&mut self, change: impl FnOnce(&mut Succession)) {
        change(Arc::make_mut(&mut self.succession));
        self.rows.put(Table::State, keys::SUCCESSION.clone(), codec::encode(&*self.succession));
        self.state.succession = Some(Arc::clone(&self.succession));
    }

    /// Finds out what every item comes to, and changes nothing.
    pub(super) fn decide<'i>(&mut self, items: &'i [CheckItem], request_id: Option<&str>) -> Result<Draft<'i>, Stop> {
        let Turn { rows, now, succession, state: LimitsState { seat, chains, held, .. } } = self;
        decide(
            View { rows: &**rows, now: *now, seat: *seat, succession, held, memory: None },
            chains,
            items,
            request_id,
        )
    }

    pub(super) fn chain(&mut self, policy: &str) -> Result<Option<Arc<PolicyChain>>, RowsError> {
        self.state.chains.get(&*self.rows, policy)
    }

    /// Returns whether the bucket belongs on this shard.
    pub(super) fn has(&self, chain: &PolicyChain, policy: &str, key: &str) -> bool {
        self.state.seat.has(chain.placement(), policy, key)
    }

    pub(super) fn put_chain(&mut self, policy: &str, chain: PolicyChain) {
        self.rows.put(Table::State, keys::policy_chain(policy), codec::encode(&chain));
        let chain = Arc::new(chain);
        self.state.applied.note_change(policy, Some(Arc::clone(&chain)));
        self.state.chains.0.insert(policy.to_owned(), chain);
    }

    pub(super) fn delete_chain(&mut self, policy: &str) -> Result<(), RowsError> {
        if let Some(chain) = self.chain(policy)? {
            self.begin_clearing(policy, &chain)?;
        }
        self.rows.delete(Table::State, keys::policy_chain(policy));
        self.state.applied.note_change(policy, None);
        self.state.chains.0.remove(policy);
        Ok(())
    }

    /// Notes that a bucket has changed its plan, and has taken what was held of it. The leader reads it anew.
    pub(super) fn note_switch(&mut self, row: &Bytes) {
        self.state.held.remove(row);
        self.state.applied.note_switch(row);
    }

    /// Writes the bucket of a key.
    pub(super) fn put_bucket(&mut self, mut found: Found<Bucket>, chain: &PolicyChain, key: &str) {
        let allowance = chain.newest().counted(key, found.value.plan());
        self.prepare(&mut found.value, chain, allowance);
        self.state.applied.note_bucket(&found.row, &found.value);
        let due = if found.exists { self.now } else { self.bucket_due(&found.value, allowance) };
        self.put_expiring(found, due);
    }

    /// A bucket is about to be written.
    pub(super) fn prepare(&mut self, bucket: &mut Bucket, chain: &PolicyChain, allowance: Allowance) {
        if let Allowance::Limit(terms) = allowance {
            bucket.set_row_advance(&terms, chain.newest().spec.escrow, &self.succession);
        }
        let taken = &mut self.state.applied.taken_for_former;
        *taken = taken.saturating_add(bucket.taken_for_former);
    }

    /// When a bucket's row is to be looked at for removal.
    pub(super) fn bucket_due(&self, bucket: &Bucket, allowance: Allowance) -> ShardTime {
        match allowance {
            Allowance::Limit(terms) => {
                let full_after_us = bucket.full_after_us(&terms).saturating_add(FULL_BUCKET_SLACK_US);
                self.now.plus_us(full_after_us.min(BUCKET_RECHECK_US))
            }
            _ if bucket.is_full(allowance) => self.now.plus_us(FULL_BUCKET_SLACK_US),
            _ => self.now.plus_us(FROZEN_BUCKET_RECHECK_US),
        }
    }

    pub(super) fn admitted_id(
        &self,
        policy: &str,
        key: &str,
        id: &str,
    ) -> Result<Found<Option<AdmittedId>>, RowsError> {
        self.view().admitted_id(policy, key, id)
    }

    /// Remembers a request_id as admitted now.
    pub(super) fn remember(
        &mut self,
        found: Found<Option<AdmittedId>>,
        chain: &PolicyChain,
        epoch: u64,
        cost: u64,
        result: ItemResult,
    ) {
        let value = AdmittedId {
            created_revision: chain.created_revision,
            epoch,
            admitted_at: self.now,
            cost,
            result,
            refund: None,
        };
        let due = value.due();
        self.put_expiring(Found { row: found.row, exists: found.exists, value }, due);
    }

    pub(super) fn hold(&self, id: HoldId) -> Result<Found<Option<HoldRow>>, RowsError> {
        self.view().hold(id)
    }

    pub(super) fn view(&self) -> View<'_> {
        let LimitsState { seat, held, .. } = &*self.state;
        View { rows: &*self.rows, now: self.now, seat: *seat, succession: &self.succession, held, memory: None }
    }

    /// Writes a row; one that is new is filed as due at `due`. A row written again stays filed where it is: when that
    /// comes up, `Expire` looks at the row and files it anew.
    pub(super) fn put_expiring<T: Serialize>(&mut self, found: Found<T>, due: ShardTime) {
        if !found.exists {
            self.rows.put(Table::Expiry, keys::due(due, &found.row), Bytes::new());
        }
        self.rows.put(Table::State, found.row, codec::encode(&found.value));
    }
}
