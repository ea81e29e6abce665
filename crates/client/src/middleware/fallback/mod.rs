//! Enforces limits in this process while no node responds.
//!
//! An inline rate states its own numbers. For a stored policy, earlier results have stated them: the last one for the
//! same key, or else the last one that counted a key without an override. Each bucket is counted in a fixed window that
//! begins with its first request in the outage. So `5/15min` passes 5 of 50 passwords in each process.

mod memory;

use std::{
    sync::{LazyLock, Mutex},
    time::{Duration, Instant},
};

use axum::http::{HeaderMap, header::RETRY_AFTER};

use self::memory::{Count, KeyMemory};
use super::policies::parse_rate;
use crate::{
    Decision, Limit, LimitResult,
    known_policies::{KnownPolicies, OnOutage, Rate},
    limits::is_inline_rate,
    lock,
};

/// The keys of all clusters.
static MEMORY: LazyLock<Mutex<KeyMemory<KeyRule>>> = LazyLock::new(Mutex::default);

/// What applies to one key under one policy.
#[derive(Clone, Copy)]
enum KeyRule {
    Exempt,
    /// The key is blocked, or has no plan.
    Blocked,
    Counted(Rate),
    /// The key is banned for `length`, and counted afterwards.
    Banned {
        since: Instant,
        length: Duration,
        rate: Rate,
    },
}

/// The tokens that a request has taken from the counts. Dropping it lets them stand.
#[derive(Default)]
pub(super) struct TakenTokens(Vec<Taken>);

struct Taken {
    bucket: u64,
    /// The start of the window that they were taken from.
    began: Instant,
    cost: u64,
}

/// Remembers what the results of a check say about their keys.
pub(crate) fn remember_keys(known: KnownPolicies, limits: &[Limit<'_>], decision: &Decision) {
    for (limit, result) in limits.iter().zip(&decision.results) {
        if is_inline_rate(limit.policy) || result.degraded.is_some() || result.shadow {
            continue;
        }
        let (bucket, now) = (bucket_id(known, limit), Instant::now());
        let is_untouched = result.allowed && result.remaining == result.limit;
        let mut memory = lock(&MEMORY);
        let rule = match (result.reason.as_deref(), Rate::of_result(limit, result, &decision.headers)) {
            (Some("no_plan"), _) => KeyRule::Blocked,
            (Some("banned"), Some(rate)) => {
                KeyRule::Banned { since: now, length: result.retry_after.unwrap_or_default(), rate }
            }
            _ if is_untouched && decision.allowed && limit.cost != Some(0) => KeyRule::Exempt,
            // A check that is denied or costs nothing takes from no key, so it can't show that an exemption has ended.
            _ if is_untouched && matches!(memory.rule(bucket), Some(KeyRule::Exempt)) => continue,
            (_, Some(rate)) => KeyRule::Counted(rate),
            (_, None) => {
                memory.forget_rule(bucket);
                continue;
            }
        };
        memory.set_rule(bucket, rule, now);
    }
}

/// Takes a request's tokens from all of its limits, or from none. The error is the decision that refuses it.
pub(super) fn take(known: KnownPolicies, limits: &[Limit<'_>], now: Instant) -> Result<TakenTokens, Box<Decision>> {
    let buckets: Vec<_> = limits.iter().map(|limit| bucket_id(known, limit)).collect();
    let (mut memory, mut results, mut counts) = (lock(&MEMORY), Vec::new(), Vec::new());
    for (limit, &bucket) in limits.iter().zip(&buckets) {
        // Two limits may name the same bucket.
        let same = limits.iter().zip(&buckets).filter(|(_, other)| **other == bucket);
        let cost = same.fold(0, |sum, (limit, _)| limit.cost.unwrap_or(1).saturating_add(sum));
        results.push(match rule_of(known, limit, memory.rule(bucket)) {
            None | Some(KeyRule::Exempt) => LimitResult::local(0, 0),
            Some(KeyRule::Blocked) => LimitResult::local(0, 0).denied("no_plan", None),
            Some(KeyRule::Banned { since, length, rate }) if now - since < length => {
                LimitResult::local(rate.tokens, 0).denied("banned", Some(length - (now - since)))
            }
            Some(KeyRule::Counted(rate) | KeyRule::Banned { rate, .. }) => {
                let count = memory.count(bucket, now).unwrap_or(Count { began: now, window: rate.window, used: 0 });
                counts.push((bucket, count, cost));
                check_count(count, rate, cost, now)
            }
        });
    }
    if results.iter().any(|result| !result.allowed) {
        return Err(Box::new(refusal(results)));
    }
    counts.sort_unstable_by_key(|(bucket, ..)| *bucket);
    counts.dedup_by_key(|(bucket, ..)| *bucket);
    let taken = counts.into_iter().map(|(bucket, count, cost)| {
        memory.set_count(bucket, Count { used: count.used + cost, ..count }, now);
        Taken { bucket, began: count.began, cost }
    });
    Ok(TakenTokens(taken.collect()))
}

/// Returns whether this process has numbers for a limit, so that [`take`] counts at least some of its keys.
pub(super) fn has_numbers(known: KnownPolicies, limit: &Limit<'_>) -> bool {
    rule_of(known, limit, None).is_some()
}

/// Clears the count of a key, unless its policy is a quota.
pub(super) fn reset(known: KnownPolicies, limit: &Limit<'_>) {
    if known.is_rate(limit.policy) {
        lock(&MEMORY).forget_count(bucket_id(known, limit));
    }
}

impl TakenTokens {
    /// Gives the tokens back to the windows that haven't ended.
    pub(super) fn give_back(self, now: Instant) {
        for Taken { bucket, began, cost } in self.0 {
            let mut memory = lock(&MEMORY);
            if let Some(count) = memory.count(bucket, now).filter(|count| count.began == began) {
                memory.set_count(bucket, Count { used: count.used.saturating_sub(cost), ..count }, now);
            }
        }
    }
}

/// Identifies a bucket as the nodes do, to which `60/min` and `60 per 60 seconds` are the same rate.
fn bucket_id(known: KnownPolicies, limit: &Limit<'_>) -> u64 {
    known.id((inline_rate(limit).ok_or(limit.policy), limit.key))
}

fn inline_rate(limit: &Limit<'_>) -> Option<Rate> {
    let (tokens, window_ms) = is_inline_rate(limit.policy).then(|| parse_rate(limit.policy))??;
    Some(Rate { tokens: tokens.try_into().ok()?, window: Duration::from_millis(window_ms.try_into().ok()?) })
}

/// Returns the rule for a limit whose key has the `remembered` one, or `None` if it passes unchecked.
fn rule_of(known: KnownPolicies, limit: &Limit<'_>, remembered: Option<KeyRule>) -> Option<KeyRule> {
    match inline_rate(limit) {
        Some(rate) => Some(KeyRule::Counted(rate)),
        None if known.on_outage(limit.policy) != Some(OnOutage::Count) => None,
        None => remembered.or_else(|| known.last_rate(limit).map(KeyRule::Counted)),
    }
}

fn check_count(count: Count, rate: Rate, cost: u64, now: Instant) -> LimitResult {
    let (remaining, reset_after) = (rate.tokens.saturating_sub(count.used), count.time_left(now));
    let result = LimitResult { reset_after, ..LimitResult::local(rate.tokens, remaining) };
    if cost <= remaining { result } else { result.denied("rate", (cost <= rate.tokens).then_some(reset_after)) }
}

fn refusal(results: Vec<LimitResult>) -> Decision {
    let mut decision = Decision::new(results, HeaderMap::new()).expect("a refusal has a result");
    decision.headers.insert("ratelimit-limit", decision.limit.into());
    decision.headers.insert("ratelimit-remaining", decision.remaining.into());
    if let Some(wait) = decision.retry_after {
        decision.headers.insert(RETRY_AFTER, (wait.as_millis().div_ceil(1_000) as u64).into());
    }
    decision
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_begins_with_the_first_request_and_takes_back_only_its_own_tokens() {
        let (known, start) = (KnownPolicies::of_cluster(vec!["windows"]), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let take = |seconds| take(known, &[Limit::new("2/min", "ann")], at(seconds));
        let wait = |seconds| take(seconds).err().map(|refusal| refusal.retry_after.unwrap().as_secs());
        let slow = take(10).unwrap();
        assert_eq!([wait(50), wait(55), wait(69), wait(70), wait(71)], [None, Some(15), Some(1), None, None]);
        slow.give_back(at(72));
        assert_eq!(wait(73), Some(57));
    }
}
