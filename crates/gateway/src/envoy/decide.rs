//! Decides an Envoy rate limit call: finds the limit of each descriptor, checks them all concurrently, and combines the
//! results.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use onceward_core::limits::{CheckItem, CheckMode, GiveBackCommand, ItemResult, Policy};
use onceward_gates::envoy::rules::{EnvoyLimit, EnvoyRate, TimeUnit, bucket_key};
use onceward_http::{
    auth::Caller,
    bounds::{RETRY_AFTER_S_MAX, UNAVAILABLE_RETRY_AFTER_MS},
    problem::Problem,
};
use onceward_services::Services;
use onceward_shard::CheckRequest;
use tokio::time::{Instant, timeout_at};

use super::{
    domains::EnvoyDomains,
    proto::{
        Descriptor, RateLimitRequest, RateLimitResponse, rate_limit_response as answer,
        rate_limit_response::Code as Verdict,
    },
};
use crate::bounds::REFUND_DEADLINE;

/// The most descriptors in one call. Each is a separate check, and they must all fit into a shard's queue.
const DESCRIPTORS_MAX: usize = 1_024;
/// How many times to try to take all remaining tokens of a bucket, while other calls are also taking from it.
const TAKE_REMAINING_TRIES: usize = 4;

pub(super) struct EnvoyRateLimiter {
    pub services: Services,
    pub domains: Arc<EnvoyDomains>,
    pub calendar_months: bool,
}

/// The result of an Envoy rate limit call, for metrics.
#[derive(Clone, Copy)]
pub(super) enum EnvoyOutcome {
    Ok,
    OverLimit,
    TooLarge,
    Overloaded,
}

/// The kind of limit that applies to a descriptor.
enum DescriptorLimit {
    /// No rule matches the descriptor.
    Unmatched,
    Unlimited,
    Limited(DescriptorCheck),
}

struct DescriptorCheck {
    rate: EnvoyRate,
    name: String,
    is_shadow: bool,
    is_quota: bool,
    key: String,
    hits: u64,
    is_refund: bool,
}

/// The decision for one descriptor.
struct DescriptorDecision {
    status: answer::Status,
    /// Whether the descriptor is over a limit that is enforced.
    refuses: bool,
    is_quota: bool,
    is_overloaded: bool,
    /// How long until the hits would be admitted, or `None` for never.
    retry_after_us: Option<u64>,
}

/// The error when hits can't be counted, because the node or the bucket's shard is overloaded.
struct Overloaded;

/// Returns the over-limit response for a call that is too large to be counted.
pub(super) fn too_large_response() -> (RateLimitResponse, EnvoyOutcome) {
    (RateLimitResponse { overall_code: Verdict::OverLimit.into(), ..Default::default() }, EnvoyOutcome::TooLarge)
}

impl EnvoyRateLimiter {
    /// Decides a call and builds its response. If `is_overloaded`, every limit denies without being counted.
    pub(super) async fn decide_request(
        &self,
        caller: &Caller,
        request: &RateLimitRequest,
        deadline: Instant,
        is_overloaded: bool,
    ) -> Result<(RateLimitResponse, EnvoyOutcome), Problem> {
        if request.descriptors.len() > DESCRIPTORS_MAX {
            return Ok(too_large_response());
        }
        let asked = self.match_descriptors(caller, request)?;
        let decided =
            join_all(asked.into_iter().map(|asked| self.decide_descriptor(asked, deadline, is_overloaded))).await;
        let quotas = || decided.iter().filter(|decided| decided.is_quota);
        let refusing = || decided.iter().filter(|decided| decided.refuses);
        let is_over = refusing().any(|decided| !decided.is_quota)
            || quotas().next().is_some() && quotas().all(|decided| decided.refuses);
        let mut headers = Vec::new();
        let mut outcome = EnvoyOutcome::Ok;
        if is_over {
            let waits = refusing().map(|decided| decided.retry_after_us);
            let wait_us = waits.reduce(|one, other| Some(one?.max(other?))).flatten();
            headers.extend(wait_us.map(|wait_us| answer::Header {
                key: "retry-after".to_owned(),
                value: ceil_seconds(wait_us).clamp(1, RETRY_AFTER_S_MAX).to_string(),
            }));
            let is_overloaded = refusing().all(|decided| decided.is_overloaded);
            outcome = if is_overloaded { EnvoyOutcome::Overloaded } else { EnvoyOutcome::OverLimit };
        }
        let response = RateLimitResponse {
            overall_code: if is_over { Verdict::OverLimit } else { Verdict::Ok }.into(),
            statuses: decided.into_iter().map(|decided| decided.status).collect(),
            response_headers_to_add: headers,
        };
        Ok((response, outcome))
    }

    /// Finds the limit of each descriptor.
    fn match_descriptors(&self, caller: &Caller, request: &RateLimitRequest) -> Result<Vec<DescriptorLimit>, Problem> {
        // No client of Envoy can cause this: Envoy's configuration must name a domain, and it never calls without a
        // descriptor.
        if request.domain.is_empty() || request.descriptors.is_empty() {
            return Err(Problem::invalid("a request must have a domain and at least one descriptor"));
        }
        let gates = self.services.node.local_gates();
        let gates = gates.ok_or_else(|| Problem::unavailable("this node doesn't know the limits yet"))?;
        let Some(domain) = self.domains.get_config(&request.domain, &gates) else {
            self.domains.report_unknown(&request.domain, &self.services.frontend.metrics);
            return Ok(request.descriptors.iter().map(|_| DescriptorLimit::Unmatched).collect());
        };
        let mut found = Vec::with_capacity(request.descriptors.len());
        for descriptor in &request.descriptors {
            let entries: Vec<(&[u8], &[u8])> =
                descriptor.entries.iter().map(|entry| (&entry.key[..], &entry.value[..])).collect();
            found.push(match limit_override(descriptor) {
                Some(limit) => Some((limit, bucket_key(&domain.name, &entries))),
                None => domain.find_match(&entries).map(|(limit, key)| (limit.clone(), key)),
            });
        }
        let replaced: BTreeSet<String> = found.iter().flatten().flat_map(|(limit, _)| limit.replaces.clone()).collect();
        let asked = found.into_iter().zip(&request.descriptors).map(|(found, descriptor)| {
            let Some((limit, key)) = found.filter(|(limit, _)| !replaced.contains(&limit.name)) else {
                return Ok(DescriptorLimit::Unmatched);
            };
            let Some(rate) = limit.rate else { return Ok(DescriptorLimit::Unlimited) };
            caller.check_limit_key(&key)?;
            let hits = hits(request, descriptor);
            let EnvoyLimit { name, is_shadow, is_quota, .. } = limit;
            Ok(DescriptorLimit::Limited(DescriptorCheck {
                rate,
                name,
                is_shadow,
                is_quota,
                key,
                hits,
                is_refund: descriptor.is_negative_hits,
            }))
        });
        asked.collect()
    }

    async fn decide_descriptor(
        &self,
        asked: DescriptorLimit,
        deadline: Instant,
        is_overloaded: bool,
    ) -> DescriptorDecision {
        let counted = match asked {
            DescriptorLimit::Limited(counted) => counted,
            DescriptorLimit::Unmatched | DescriptorLimit::Unlimited => {
                let left = if matches!(asked, DescriptorLimit::Unlimited) { u32::MAX } else { 0 };
                let status = answer::Status { code: Verdict::Ok.into(), limit_remaining: left, ..Default::default() };
                return DescriptorDecision {
                    status,
                    refuses: false,
                    is_quota: false,
                    is_overloaded: false,
                    retry_after_us: Some(0),
                };
            }
        };
        let DescriptorCheck { rate, is_shadow, is_quota, .. } = counted;
        let result = match rate.requests {
            // A limit of zero denies everything, and needs no bucket.
            0 => Ok(None),
            _ if is_overloaded => Err(Overloaded),
            _ => self.charge_hits(&counted, deadline).await.map(Some),
        };
        let (allowed, remaining, wait_us) = match &result {
            Ok(Some(result)) if result.allowed => (true, result.remaining, Some(result.reset_after_us)),
            Ok(Some(result)) => (false, result.remaining, result.retry_after_us),
            Ok(None) => (false, 0, None),
            Err(Overloaded) => (false, 0, Some(UNAVAILABLE_RETRY_AFTER_MS * 1_000)),
        };
        let status = answer::Status {
            code: if allowed || is_shadow { Verdict::Ok } else { Verdict::OverLimit }.into(),
            current_limit: Some(answer::CurrentLimit {
                requests_per_unit: rate.requests,
                unit: rate.unit as i32,
                name: counted.name,
            }),
            limit_remaining: remaining.try_into().unwrap_or(u32::MAX),
            // Round up to whole seconds. Envoy drops the nanoseconds, so a client would otherwise retry too early.
            duration_until_reset: wait_us.map(|us| answer::Duration { seconds: ceil_seconds(us) as i64, nanos: 0 }),
        };
        let retry_after_us = if allowed { Some(0) } else { wait_us };
        DescriptorDecision {
            status,
            refuses: !allowed && !is_shadow,
            is_quota,
            is_overloaded: result.is_err(),
            retry_after_us,
        }
    }

    /// Returns the name of the implicit policy for `rate`.
    fn policy_name(&self, rate: EnvoyRate) -> String {
        match self.calendar_months && rate.unit == TimeUnit::Month {
            true => Policy::implicit_name_for_monthly_quota(rate.rate().amount),
            false => rate.policy_name(),
        }
    }

    async fn charge_hits(&self, counted: &DescriptorCheck, deadline: Instant) -> Result<ItemResult, Overloaded> {
        let (policy, limit, hits) = (self.policy_name(counted.rate), counted.rate.rate().amount, counted.hits);
        let check = async |mode, cost| {
            let items = [CheckItem::new(policy.clone(), counted.key.clone(), cost)];
            let request = CheckRequest { mode, items: &items, request_id: None, deadline };
            // The policy always exists, the cost fits it, and without a quorum the node decides locally. So the only
            // possible errors are a full queue, or a calendar month on a shard that doesn't know the date.
            let mut answer = self.services.node.check(request).await.map_err(|_| Overloaded)?;
            self.services.record_check(
                if counted.is_shadow && mode == CheckMode::Enforce { CheckMode::Shadow } else { mode },
                &items,
                &answer,
            );
            Ok(answer.decision.results.swap_remove(0))
        };
        if counted.is_refund && hits > 0 {
            let command = GiveBackCommand { policy: policy.clone(), key: counted.key.clone(), cost: hits };
            let given = self.services.node.give_back_tokens(command, Instant::now() + REFUND_DEADLINE);
            timeout_at(deadline, given).await.ok().and_then(Result::ok).ok_or(Overloaded)?;
        }
        if counted.is_refund || hits == 0 {
            // A caller that reports its hits after the request first checks with zero hits whether any tokens are left.
            return check(CheckMode::Peek, 1).await;
        }
        let first = check(CheckMode::Enforce, hits.min(limit)).await?;
        if hits == 1 || (first.allowed && hits <= limit) {
            return Ok(first);
        }
        // These hits may report usage that has already happened. So take all remaining tokens, so that the next request
        // is denied.
        let mut last = first;
        for _ in 0..TAKE_REMAINING_TRIES {
            if last.allowed || last.remaining == 0 {
                break;
            }
            last = check(CheckMode::Enforce, last.remaining).await?;
        }
        let wait_us = last.retry_after_us.max(Some(last.reset_after_us));
        Ok(ItemResult { allowed: false, retry_after_us: wait_us, ..last })
    }
}

/// Returns the limit override that a descriptor carries, which applies only in a known domain. Envoy takes it from the
/// request's metadata, so an invalid unit is not an error, and the configured limit applies instead.
fn limit_override(descriptor: &Descriptor) -> Option<EnvoyLimit> {
    let given = descriptor.limit.as_ref()?;
    let rate = Some(EnvoyRate { requests: given.requests_per_unit, unit: TimeUnit::from_proto(given.unit)? });
    Some(EnvoyLimit { rate, name: String::new(), replaces: Vec::new(), is_shadow: false, is_quota: false })
}

/// Returns a descriptor's cost: its own `hits_addend`, or else the request's, or else 1.
fn hits(request: &RateLimitRequest, descriptor: &Descriptor) -> u64 {
    descriptor.hits_addend.as_ref().map_or_else(|| u64::from(request.hits_addend.max(1)), |hits| hits.value)
}

fn ceil_seconds(us: u64) -> u64 {
    us.div_ceil(1_000_000)
}
