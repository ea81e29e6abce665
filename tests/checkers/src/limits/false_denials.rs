//! Checks that were denied without a reason.
//!
//! However a policy changes, a bucket holds at least its smallest capacity so far, minus everything that was ever taken
//! from it. So this check needs no clock. If a policy is answered from memory, the bucket may also lack the tokens that
//! recent leader crashes have cost. A ban through the API is a valid reason for a denial.

use super::{Bucket, policy_timeline::Policy};
use crate::{
    history::{ClientCall, Mode, Operation, Reply},
    time::seconds,
};

/// Describes the first check that was denied although the bucket must have had enough tokens.
pub(super) fn find_false_denial(policy: &Policy, bucket: &Bucket<'_>) -> Option<String> {
    let lacking = policy.max_lost_tokens()?;
    // A check of several buckets may hold tokens of each for a while, whatever its answer. G11 judges that they come
    // back.
    let alone = bucket.operations.iter().filter(|operation| !is_multi_bucket(operation));
    let mut taken: Vec<(u64, u64)> =
        alone.filter_map(|operation| may_take(operation)).chain(bucket.multi_bucket_checks.clone()).collect();
    taken.sort_unstable();
    let mut sum = 0;
    for (_, cost) in &mut taken {
        sum += *cost;
        *cost = sum;
    }
    let banned_us = bucket.bans.iter().map(|ban| ban.invoked_us).min().unwrap_or(u64::MAX);
    bucket.operations.iter().filter(|operation| operation.returned_us < banned_us).find_map(|operation| {
        let cost = denied(operation).filter(|_| !is_multi_bucket(operation))?;
        let before = taken.partition_point(|(invoked_us, _)| *invoked_us <= operation.returned_us);
        let taken = before.checked_sub(1).map_or(0, |last| taken[last].1);
        let capacity = policy.capacity_min(operation.returned_us).saturating_sub(lacking);
        (taken + cost <= capacity).then(|| {
            let at = seconds(operation.returned_us);
            format!("{cost} denied at {at}, although at most {taken} of at least {capacity} were taken until then")
        })
    })
}

fn is_multi_bucket(operation: &Operation) -> bool {
    matches!(&operation.call, ClientCall::Check { items, .. } if items.len() > 1)
}

/// For a check that may have taken something: when it was made, and how much it may have taken.
fn may_take(operation: &Operation) -> Option<(u64, u64)> {
    match &operation.call {
        ClientCall::Check { items, mode: Mode::Enforce | Mode::Shadow, .. } if denied(operation).is_none() => {
            Some((operation.invoked_us, items.iter().map(|item| item.cost).sum()))
        }
        _ => None,
    }
}

/// The cost of a check that was denied by the shard of this bucket.
fn denied(operation: &Operation) -> Option<u64> {
    let (ClientCall::Check { items, .. }, Some(Reply::Checked { allowed: false, results })) =
        (&operation.call, operation.reply())
    else {
        return None;
    };
    results.iter().all(|result| !result.degraded).then(|| items.iter().map(|item| item.cost).sum())
}
