//! Checks the decisions that a node makes locally while a shard is unavailable (`on_unavailable: local`).
//!
//! Each process has one bucket for each policy and key, with the node's share of the limit. It admits no more than that
//! share, however often the shard becomes unavailable. A denial must report a short retry delay. No check that fits is
//! denied, except that a key that its shard has found empty gets only what refills after that.

use std::collections::BTreeMap;

use super::{
    BucketName,
    over_admission::{self, Admission},
    policy_timeline::{Policies, Policy},
};
use crate::{
    bounds::{DEGRADED_WAIT_MS_MAX, STEP_US, SUB_WINDOWS, min_clock_time_us},
    history::{Algorithm, ClientCall, History, ItemResult, Members, Mode, Operation, PolicyLimit, Reply, Start},
    time::seconds,
    verdict::Verdict,
};

/// The label under which the verdict of G1 counts local buckets that admitted some checks and denied others.
pub const SHARES_USED_UP: &str = "local shares that were used up";

/// One check's use of one local bucket.
struct BucketUse<'a> {
    operation: &'a Operation,
    cost: u64,
    /// The result, if it is degraded.
    degraded: Option<&'a ItemResult>,
    /// The node has certainly admitted the cost by itself.
    is_admission: bool,
    /// The cost may have been taken from the local bucket.
    may_take: bool,
    /// The shard may have refused it with nothing left, which empties the local bucket.
    may_empty: bool,
}

/// A period in which a node ran one process, and the number of cluster members did not change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Epoch {
    started_us: u64,
    members_since_us: u64,
    members: u16,
}

pub(super) fn judge(history: &History, policies: &Policies<'_>, verdict: &mut Verdict) {
    let (mut admitted, mut used_up, mut fitting, mut waits) = (0, 0, 0, 0);
    for ((node, (policy, key)), uses) in gather(history) {
        let mut violated = |what: String| verdict.violated(format!("share of node {node} in {policy}/{key}: {what}"));
        let refusals = || uses.iter().filter(|it| it.is_refusal());
        waits += refusals().count();
        refusals().find_map(BucketUse::long_wait).into_iter().for_each(&mut violated);
        let Some((least, greatest)) = policies.of(policy, key).and_then(Policy::local_limit_range) else { continue };
        for (epoch, answered) in by_epoch(history, &uses) {
            let admissions: Vec<Admission> = answered.iter().filter_map(|it| it.admission()).collect();
            admitted += admissions.len();
            used_up += usize::from(!admissions.is_empty() && answered.iter().any(|it| it.is_refusal()));
            let bound = Policy::constant(share(greatest, epoch.members));
            over_admission::excess(&bound, admissions, Vec::new())
                .into_iter()
                .for_each(|excess| violated(excess.to_string()));
            let share = share(least, epoch.members);
            let fits: Vec<(&BucketUse<'_>, u64)> =
                answered.into_iter().filter_map(|it| Some((it, it.fits_beside(&uses, &share, epoch)?))).collect();
            fitting += fits.len();
            if let Some((refusal, missing)) = fits.into_iter().find(|(it, _)| it.is_refusal()) {
                let (cost, at, burst) = (refusal.cost, seconds(refusal.operation.returned_us), share.burst);
                violated(format!("{cost} refused at {at}, although at most {missing} of {burst} were missing"));
            }
        }
    }
    verdict.judged("local admissions", admitted);
    verdict.judged(SHARES_USED_UP, used_up);
    verdict.judged("checks that fit into a local share", fitting);
    verdict.judged("waits of degraded refusals", waits);
}

/// Returns the uses that may have reached a local bucket, by node and bucket.
fn gather(history: &History) -> BTreeMap<(u16, BucketName<'_>), Vec<BucketUse<'_>>> {
    let mut buckets: BTreeMap<_, Vec<BucketUse<'_>>> = BTreeMap::new();
    for operation in &history.operations {
        let ClientCall::Check { items, mode, .. } = &operation.call else { continue };
        let (allowed, results) = match operation.reply() {
            Some(Reply::Checked { allowed, results }) => (*allowed, results.as_slice()),
            _ => (false, [].as_slice()),
        };
        let is_unknown = operation.may_have_applied() && operation.reply().is_none();
        // A check on several shards takes from one after the other, and a later one may still refuse it.
        let spans_keys = items.iter().any(|item| item.key != items[0].key);
        let mut costs: BTreeMap<BucketName<'_>, (usize, u64)> = BTreeMap::new();
        for (index, item) in items.iter().enumerate() {
            costs.entry((&item.policy, &item.key)).or_insert((index, 0)).1 += item.cost;
        }
        for (name, (index, cost)) in costs {
            let degraded = results.get(index).filter(|result| result.degraded);
            let has_passed = allowed && degraded.is_some_and(|result| result.allowed);
            let is_admission = *mode == Mode::Enforce && has_passed;
            let may_take = *mode != Mode::Peek && (has_passed || spans_keys);
            let is_empty = |result: &ItemResult| !result.degraded && !result.allowed && result.remaining == 0;
            let may_empty = is_unknown || results.get(index).is_some_and(is_empty);
            if may_take || may_empty || degraded.is_some() {
                let one = BucketUse { operation, cost, degraded, is_admission, may_take, may_empty };
                buckets.entry((operation.node, name)).or_default().push(one);
            }
        }
    }
    buckets
}

/// Sorts the degraded answers by their epochs. It leaves out those that may belong to more than one.
fn by_epoch<'u, 'a>(history: &History, uses: &'u [BucketUse<'a>]) -> BTreeMap<Epoch, Vec<&'u BucketUse<'a>>> {
    let mut epochs: BTreeMap<Epoch, Vec<&BucketUse<'_>>> = BTreeMap::new();
    for one in uses.iter().filter(|it| it.degraded.is_some()) {
        let Operation { node, invoked_us, returned_us, .. } = *one.operation;
        if let [Start { at_us: started_us, .. }] = history.processes(node, invoked_us, returned_us)[..]
            && let [Members { at_us, count: Some(members) }] = history.memberships(invoked_us, returned_us)[..]
        {
            epochs.entry(Epoch { started_us, members_since_us: at_us, members }).or_default().push(one);
        }
    }
    epochs
}

/// Returns the part of a limit that one of this many members admits.
fn share(terms: &PolicyLimit, members: u16) -> PolicyLimit {
    let burst = (terms.burst / u64::from(members)).max(1);
    match terms.algorithm {
        Algorithm::TokenBucket => PolicyLimit::bucket(terms.amount, terms.window_us * u64::from(members), burst),
        Algorithm::SlidingWindow => PolicyLimit::window(burst, terms.window_us),
    }
}

/// Returns the most tokens that a share can be missing, given costs that were taken at least this long ago. The most
/// recent cost comes first.
fn missing_max(share: &PolicyLimit, costs_by_age_us: &[(u64, u64)]) -> u64 {
    let (mut taken, mut missing) = (0_u64, 0);
    for &(age_us, cost) in costs_by_age_us {
        taken += cost;
        let refilled = match share.algorithm {
            Algorithm::TokenBucket => share.amount.saturating_mul(age_us) / share.window_us,
            Algorithm::SlidingWindow if age_us <= share.window_us + share.window_us.div_ceil(SUB_WINDOWS) => 0,
            Algorithm::SlidingWindow => break,
        };
        missing = missing.max(taken.saturating_sub(refilled));
    }
    missing
}

impl BucketUse<'_> {
    fn is_refusal(&self) -> bool {
        self.degraded.is_some_and(|result| !result.allowed)
    }

    fn admission(&self) -> Option<Admission> {
        let (from_us, until_us) = (self.operation.invoked_us, self.operation.returned_us);
        self.is_admission.then_some(Admission { from_us, until_us, cost: self.cost })
    }

    /// Describes the violation if a denial has no retry delay, or one that is too long.
    fn long_wait(&self) -> Option<String> {
        let wait = match self.degraded?.retry_after_ms {
            Some(..=DEGRADED_WAIT_MS_MAX) => return None,
            Some(wait_ms) => format!("a wait of {wait_ms} ms"),
            None => "no wait".to_owned(),
        };
        Some(format!("the refusal at {} names {wait}", seconds(self.operation.returned_us)))
    }

    /// If the cost certainly fits into the share, returns the most tokens that the other checks may have left the share
    /// short of.
    fn fits_beside(&self, uses: &[BucketUse<'_>], share: &PolicyLimit, epoch: Epoch) -> Option<u64> {
        let mut costs_by_age_us = Vec::new();
        for other in uses.iter().filter(|other| (other.may_take || other.may_empty) && !std::ptr::eq(*other, self)) {
            let (from_us, until_us) = (other.operation.invoked_us, other.operation.effective_until_us());
            if from_us > self.operation.returned_us || until_us < epoch.started_us {
                continue;
            }
            // A bucket that is not full keeps its tokens when its share grows.
            if from_us < epoch.members_since_us {
                return None;
            }
            let age_us = self.operation.invoked_us.saturating_sub(until_us).saturating_sub(STEP_US);
            costs_by_age_us.push((min_clock_time_us(age_us), if other.may_empty { share.burst } else { other.cost }));
        }
        costs_by_age_us.sort_unstable();
        Some(missing_max(share, &costs_by_age_us)).filter(|missing| missing + self.cost <= share.burst)
    }
}
