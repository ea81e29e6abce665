//! An acknowledged ban holds: no check that begins after its 200, or after a 429 that names it, is admitted.
//!
//! A ban can't have begun before the first call on its bucket. So it lasts at least from that call for the shortest ban
//! duration that the bucket has, unless a reset may have lifted it.

use super::{Bucket, BucketName, policy_timeline::Policy};
use crate::{
    bounds::min_real_time_us,
    history::{ClientCall, Operation, Reply},
    time::seconds,
    verdict::Verdict,
};

/// Returns how many checks began while the bucket was certainly banned.
pub(super) fn judge(name: BucketName<'_>, policy: &Policy, bucket: &Bucket<'_>, verdict: &mut Verdict) -> usize {
    let Some((from_us, until_us)) = certainly_banned(name, policy, bucket) else { return 0 };
    let is_within = |began_us: u64, ended_us: u64| from_us < began_us && ended_us < until_us;
    if let Some(admitted) = bucket.admissions.iter().find(|it| is_within(it.from_us, it.until_us)) {
        let ((policy, key), banned, admitted) = (name, seconds(from_us), seconds(admitted.until_us));
        verdict.violated(format!("bucket {policy}/{key}: banned by {banned}, but admitted at {admitted}"));
    }
    bucket.operations.iter().filter(|it| it.reply().is_some() && is_within(it.invoked_us, it.returned_us)).count()
}

fn certainly_banned(name: BucketName<'_>, policy: &Policy, bucket: &Bucket<'_>) -> Option<(u64, u64)> {
    let all = || bucket.operations.iter().chain(&bucket.bans);
    let from_us = all().filter(|it| reports_ban(name, it)).map(|it| it.returned_us).min()?;
    let by_people =
        all().filter_map(|it| if let ClientCall::Ban { ban_ms, .. } = it.call { Some(ban_ms) } else { None });
    let shortest_ms = by_people.chain(policy.constant_limit()?.ban_ms).min()?;
    let ends_us = all().map(|it| it.invoked_us).min()? + min_real_time_us(shortest_ms * 1_000);
    let resets = all().filter(|it| matches!(it.call, ClientCall::Reset { .. }));
    Some((from_us, resets.map(|it| it.invoked_us).fold(ends_us, u64::min)))
}

fn reports_ban(name: BucketName<'_>, operation: &Operation) -> bool {
    match (&operation.call, operation.reply()) {
        (ClientCall::Check { items, .. }, Some(Reply::Checked { results, .. })) => {
            items.iter().zip(results).any(|(item, result)| result.banned && (&*item.policy, &*item.key) == name)
        }
        (_, reply) => reply == Some(&Reply::Banned),
    }
}
