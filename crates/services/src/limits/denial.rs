//! Builds the error response that explains why a check was denied. It names no key, because a gate's clients read it
//! too.

use onceward_core::limits::{CheckItem, DenialReason, ItemResult};
use onceward_duration::format_duration;
use onceward_http::problem::{Code, Problem};
use onceward_shard::CheckDecision;

use super::result::{PeriodBody, ceil_ms};

/// Returns the error for a denied check. The limit with the longest wait provides the reason.
pub fn denial_problem(items: &[CheckItem], answer: &CheckDecision, unavailable: bool) -> Problem {
    let denied = items.iter().zip(&answer.decision.results).filter_map(|(item, it)| Some((item, it, it.reason()?)));
    let longest = denied.rev().max_by_key(|(_, result, _)| result.retry_after_us.unwrap_or(u64::MAX));
    let Some((item, result, reason)) = longest.filter(|_| !unavailable) else {
        return Problem::unavailable("not applied: a policy denies while its shard is unavailable");
    };
    let retry_after_ms = result.retry_after_us.map(ceil_ms);
    let advice = retry_after_ms
        .map_or("asking again does not help".to_owned(), |ms| format!("ask again in {}", format_duration(ms)));
    let detail =
        format!("{}; {advice}", describe_cause(&item.policy, item.total_cost_on_counter(items), result, reason));
    let limit = Some(Box::new((item.policy.trim_start_matches('=').to_owned(), result.limit)));
    Problem { retry_after_ms, reason: Some(reason.as_str()), limit, ..Problem::new(Code::RateLimited, detail) }
}

fn describe_cause(policy: &str, cost: u64, result: &ItemResult, reason: DenialReason) -> String {
    let (limit, usage, name) = (result.limit, result.usage.as_deref(), policy.trim_start_matches('='));
    let is_prepaid = usage.and_then(|it| it.beyond).is_some_and(|it| it.allowance == Some(0) && it.overage_cap == 0);
    let debt = usage.filter(|it| !it.is_denied_by_reservations).map_or(0, |it| it.debt);
    let what = match reason {
        DenialReason::Quota if debt > 0 && result.remaining == 0 => {
            return format!("the quota {name:?} is used up, and the key owes another {debt} for earlier calls");
        }
        // A check result never has the reasons `UnknownPlan` and `Unreadable`.
        DenialReason::NoPlan | DenialReason::UnknownPlan | DenialReason::Unreadable => {
            return format!("the key has no plan under the policy {name:?}, or is blocked");
        }
        DenialReason::Banned => return format!("the key is banned under the rate limit {name:?}"),
        DenialReason::Slots if result.remaining == 0 => {
            return format!("all {limit} slots of the policy {name:?} are in use");
        }
        DenialReason::Slots => format!("the limit {name:?} of {limit} slots"),
        DenialReason::Quota if is_prepaid && !usage.is_some_and(|usage| usage.is_denied_by_reservations) => {
            return format!(
                "the key has {} credits left under the policy {name:?}, and the cost is {cost}",
                result.remaining
            );
        }
        DenialReason::Quota => format!("the quota {name:?} of {limit}"),
        DenialReason::Rate => {
            format!("the rate limit {name:?} of {limit} in {}", format_duration(ceil_ms(result.window_us)))
        }
    };
    let until = usage
        .and_then(|usage| PeriodBody::from_usage_kind(usage.metered))
        .map(|period| format!(" until {}", period.end));
    match (result.retry_after_us, result.remaining) {
        (None, _) => format!("a cost of {cost} never fits into {what}"),
        _ if usage.is_some_and(|usage| usage.is_denied_by_reservations) => {
            format!("calls that are still running have reserved the rest of {what}")
        }
        (_, 0) => format!("{what} is used up{}", until.unwrap_or_default()),
        (_, left) => format!("{what} has only {left} left{}", until.unwrap_or_default()),
    }
}
