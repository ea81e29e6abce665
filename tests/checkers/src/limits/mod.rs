//! G1: limits never over-admit.
//!
//! For every bucket and every interval, the certainly admitted cost is at most what the policies that may have been in
//! force allow, plus what refunds, resets and changes of the policy may have given back. Small buckets whose level can
//! be known exactly must also be linearizable. Shadow checks are not judged, and answers marked `degraded` are judged
//! by the share of their node.
//!
//! Limits must not deny without cause either. A bucket must admit a check while the total taken from it stays within
//! its smallest capacity, less what leader crashes may cost it. The exception is [`bans`].

mod bans;
mod false_denials;
mod level;
mod local;
mod over_admission;
mod policy_timeline;
mod request_ids;

use std::collections::{BTreeMap, HashMap};

use crate::{
    history::{ClientCall, History, Item, Mode, Operation, Reply},
    linearizability::Linearizability,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub use local::SHARES_USED_UP;
use over_admission::{Admission, TopUp};
use policy_timeline::{Policies, Policy};
use request_ids::RequestIdCalls;

pub struct RateLimitChecker;

/// A policy and a key.
type BucketName<'a> = (&'a str, &'a str);

/// What a history says about a bucket.
#[derive(Default)]
struct Bucket<'a> {
    admissions: Vec<Admission>,
    top_ups: Vec<TopUp>,
    /// The checks and refunds that carried a request_id, by that id.
    by_request_id: HashMap<&'a str, RequestIdCalls>,
    /// All calls on the bucket except those in `bans`.
    operations: Vec<&'a Operation>,
    /// The API calls that may have banned the key.
    bans: Vec<&'a Operation>,
    /// The multi-bucket checks that included this bucket, each as its start time and its cost here.
    multi_bucket_checks: Vec<(u64, u64)>,
}

impl Checker for RateLimitChecker {
    fn promise(&self) -> &'static str {
        "G1"
    }

    fn check(&self, history: &History) -> Verdict {
        let policies = Policies::new(&history.operations);
        let mut verdict = Verdict::new(self.promise());
        let (mut admitted, mut buckets, mut levels, mut undecided, mut unknown) = (0, 0, 0, 0, 0);
        let mut banned = 0;
        for ((policy_name, key), bucket) in gather(history) {
            let name = format!("{policy_name}/{key}");
            let Some(policy) = policies.of(policy_name, key).filter(|policy| policy.has_one_algorithm()) else {
                unknown += 1;
                continue;
            };
            if let Some(denied) = false_denials::find_false_denial(policy, &bucket) {
                verdict.violated(format!("bucket {name}: {denied}"));
            }
            banned += bans::judge((policy_name, key), policy, &bucket, &mut verdict);
            let exact = level::judge(policy, &bucket);
            let (admissions, top_ups) = bucket.admissions_and_top_ups(policy);
            admitted += admissions.len();
            buckets += 1;
            if let Some(excess) = over_admission::excess(policy, admissions, top_ups) {
                verdict.violated(format!("bucket {name}: {excess}"));
            }
            match exact {
                None => {}
                Some((Linearizability::Linearizable, _)) => levels += 1,
                Some((Linearizability::Undecided, _)) => undecided += 1,
                Some((Linearizability::Violated(_), at)) => verdict.violated(format!(
                    "bucket {name}: not linearizable, because no order of calls explains the answer at {} to {:?}",
                    seconds(at.returned_us),
                    at.outcome
                )),
            }
        }
        verdict.judged("buckets", buckets);
        verdict.judged("admitted checks", admitted);
        verdict.judged("buckets whose level is known exactly", levels);
        verdict.judged("checks of banned keys", banned);
        local::judge(history, &policies, &mut verdict);
        verdict.measured("buckets whose exact level was not decided", undecided.to_string());
        verdict.measured("buckets of policies that the history does not define", unknown.to_string());
        verdict.truncated()
    }
}

fn gather(history: &History) -> BTreeMap<BucketName<'_>, Bucket<'_>> {
    let mut buckets: BTreeMap<BucketName<'_>, Bucket<'_>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        match &operation.call {
            ClientCall::Check { items, mode, request_id } => {
                for (place, item) in items.iter().enumerate() {
                    let bucket = buckets.entry((&item.policy, &item.key)).or_default();
                    bucket.operations.push(operation);
                    let same = |other: &&Item| (&other.policy, &other.key) == (&item.policy, &item.key);
                    if items.iter().position(|other| same(&other)) != Some(place) {
                        continue;
                    }
                    // Costs on the same bucket add up.
                    let cost = items.iter().filter(same).map(|item| item.cost).sum();
                    match mode {
                        Mode::Enforce => bucket.check(operation, place, cost, request_id.as_deref()),
                        // This check may have taken the tokens that a later check with the same id repeats.
                        Mode::Shadow => bucket.may_be_admitted(operation, cost, request_id.as_deref()),
                        Mode::Peek => {}
                    }
                }
            }
            ClientCall::Refund { policy, key, cost, request_id } => {
                let bucket = buckets.entry((policy, key)).or_default();
                bucket.operations.push(operation);
                bucket.refund(operation, *cost, request_id);
            }
            ClientCall::Reset { policy, key } => {
                let bucket = buckets.entry((policy, key)).or_default();
                bucket.operations.push(operation);
                if !matches!(operation.reply(), Some(Reply::NotFound)) {
                    let until_us = operation.effective_until_us();
                    bucket.top_ups.push(TopUp { from_us: operation.invoked_us, until_us, amount: u64::MAX });
                }
            }
            ClientCall::Ban { policy, key, .. } => buckets.entry((policy, key)).or_default().bans.push(operation),
            _ => {}
        }
    }
    for operation in &history.operations {
        let ClientCall::Check { items, .. } = &operation.call else { continue };
        for item in items.iter().filter(|_| items.len() > 1) {
            if let Some(bucket) = buckets.get_mut(&(item.policy.as_str(), item.key.as_str())) {
                bucket.multi_bucket_checks.push((operation.invoked_us, item.cost));
            }
        }
    }
    buckets
}

impl<'a> Bucket<'a> {
    fn check(&mut self, operation: &'a Operation, place: usize, cost: u64, request_id: Option<&'a str>) {
        let admitted = match operation.reply() {
            Some(Reply::Checked { allowed, results }) => match results.get(place) {
                Some(result) if result.degraded => None,
                result => Some(*allowed && result.is_some_and(|result| result.allowed)),
            },
            Some(_) => Some(false),
            None => None,
        };
        let admission = Admission { from_us: operation.invoked_us, until_us: operation.returned_us, cost };
        match (request_id, admitted) {
            (None, Some(true)) => self.admissions.push(admission),
            (Some(id), Some(true)) => {
                self.by_request_id.entry(id).or_default().record_check(
                    operation.invoked_us,
                    Some(operation.returned_us),
                    cost,
                );
            }
            (_, Some(false)) => {}
            (id, None) => self.may_be_admitted(operation, cost, id),
        }
    }

    /// Records a check that may have been admitted, because later checks with its request_id may be retries of it.
    fn may_be_admitted(&mut self, operation: &Operation, cost: u64, request_id: Option<&'a str>) {
        if let Some(id) = request_id {
            self.by_request_id.entry(id).or_default().record_check(operation.invoked_us, None, cost);
        }
    }

    fn refund(&mut self, operation: &Operation, cost: u64, request_id: &'a str) {
        if matches!(operation.reply(), None | Some(Reply::Refunded)) {
            let refunded_us = operation.reply().map(|_| operation.returned_us);
            self.by_request_id.entry(request_id).or_default().record_refund(operation.invoked_us, refunded_us, cost);
        }
    }

    fn admissions_and_top_ups(self, policy: &Policy) -> (Vec<Admission>, Vec<TopUp>) {
        let mut admissions = self.admissions;
        let mut top_ups = self.top_ups;
        for gift in &mut top_ups {
            gift.amount = gift.amount.min(policy.reset_max(gift.from_us, gift.until_us));
        }
        for mut by_request_id in self.by_request_id.into_values() {
            admissions.extend(by_request_id.admissions());
            top_ups.extend(by_request_id.top_ups());
        }
        top_ups.extend(policy.top_ups());
        (admissions, top_ups)
    }
}
