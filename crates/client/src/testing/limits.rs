//! The fake cluster's rate limits: the usage, reservations and bans of each key.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::{
    FakeResponse, array_or_empty,
    policies::{BucketId, FakePolicies, ResolvedBucket},
    problem_response, u64_or_zero,
};

/// The start and the end of every quota's only period.
const PERIOD: [&str; 2] = ["1970-01-01T00:00:00Z", "9999-01-01T00:00:00Z"];

#[derive(Default)]
pub(super) struct FakeLimits {
    used: HashMap<BucketId, u64>,
    /// The admitted checks of each bucket, by their request id and whether they have a lease.
    admitted: HashMap<BucketId, HashMap<(String, bool), AdmittedCheck>>,
    /// The length of each ban in milliseconds. No time passes in the fake, so a ban lasts until a reset.
    bans: HashMap<BucketId, u64>,
}

#[derive(Default)]
struct AdmittedCheck {
    result: Value,
    cost: u64,
    is_leased: bool,
    /// The settled cost, or the refunded amount. It is `None` until then.
    ended: Option<u64>,
}

impl FakeLimits {
    /// Handles a check (`settles` is `None`), a settlement (`true`) or an extension (`false`). Each shadow policy is
    /// evaluated separately, and its result is merged into the response for the other limits.
    pub(super) fn handle_limit_call(
        &mut self,
        policies: &FakePolicies,
        body: &Value,
        settles: Option<bool>,
    ) -> FakeResponse {
        let buckets: Vec<_> =
            array_or_empty(&body["checks"]).iter().map(|item| policies.resolve_bucket(item)).collect();
        let mut body = body.clone();
        if body["request_id"].is_null() && buckets.iter().any(|it| it.algorithm == "calendar") {
            body["request_id"] = body["retry_id"].take();
        }
        let mut ask = |shadow: Option<&BucketId>| {
            let items = array_or_empty(&body["checks"]).iter().zip(&buckets);
            let mut part = body.clone();
            part["checks"] =
                items.filter(|(_, it)| it.is_shadow.then_some(&it.name) == shadow).map(|it| it.0.clone()).collect();
            match settles {
                Some(settles) => self.extend_or_settle_lease(policies, &part, settles),
                None => self.check(policies, &part),
            }
        };
        let mut shadows = HashMap::new();
        for ResolvedBucket { name, .. } in buckets.iter().filter(|it| it.is_shadow) {
            shadows.entry(name).or_insert_with(|| ask(Some(name)).1["results"][0].clone());
        }
        let (status, mut answer) = ask(None);
        for (index, bucket) in buckets.iter().enumerate().filter(|(_, it)| it.is_shadow) {
            let Some(Value::Array(results)) = answer.get_mut("results") else { break };
            let reported = &shadows[&bucket.name];
            let mut result = if reported.is_null() { self.result(bucket, None, false) } else { reported.clone() };
            if let Some(fields) = result.as_object_mut() {
                fields.retain(|name, _| name != "reason" && name != "denied_by");
            }
            if let (Some(allowed), None) = (reported["allowed"].as_bool(), settles) {
                result["would_refuse"] = (!allowed).into();
            }
            (result["allowed"], result["retry_after_ms"], result["shadow"]) = (true.into(), 0.into(), true.into());
            results.insert(index, result);
        }
        if let (Some(Value::Array(results)), None) = (answer.get_mut("results"), settles) {
            for (result, bucket) in results.iter_mut().zip(&buckets).filter(|(_, it)| it.on_unavailable.is_some()) {
                result["on_unavailable"] = bucket.on_unavailable.into();
            }
        }
        (status, answer)
    }

    fn check(&mut self, policies: &FakePolicies, body: &Value) -> FakeResponse {
        let has_lease = !body["lease_ms"].is_null();
        let read = |it: &Value| {
            (policies.resolve_bucket(it), it["cost"].as_u64().unwrap_or(1), has_lease && it["reserve"] != false)
        };
        let items: Vec<_> = array_or_empty(&body["checks"]).iter().map(read).collect();
        let total = |bucket: &ResolvedBucket| {
            items.iter().filter(|it| it.0.name == bucket.name).fold(0, |sum, it| it.1.saturating_add(sum))
        };
        let mut results = HashMap::new();
        for (bucket, _, is_leased) in &items {
            match self.find_admitted_check(bucket, body, *is_leased) {
                Some(known) if known.cost != total(bucket) => return cost_mismatch_response(),
                Some(known) if *is_leased && known.ended.is_some() => return ended(),
                known => results.extend(known.map(|known| (&bucket.name, known.result.clone()))),
            }
        }
        let peek = |it: &ResolvedBucket| {
            results.get(&it.name).cloned().unwrap_or_else(|| self.result(it, Some(total(it)), has_lease))
        };
        let peeked = decision_response(items.iter().map(|item| peek(&item.0)));
        if body["mode"] == "peek" {
            return peeked;
        }
        if peeked.0 != 200 {
            let reported = items.iter().zip(array_or_empty(&peeked.1["results"]));
            return decision_response(
                reported.map(|((bucket, ..), result)| self.ban_if_due(bucket, total(bucket), result.clone())),
            );
        }
        decision_response(items.iter().map(|(bucket, _, is_leased)| {
            results.entry(&bucket.name).or_insert_with(|| self.admit(bucket, body, total(bucket), *is_leased)).clone()
        }))
    }

    /// Bans the key if its own spending caused this denial, and returns the updated result.
    fn ban_if_due(&mut self, bucket: &ResolvedBucket, cost: u64, mut result: Value) -> Value {
        let spent = self.used.get(&bucket.name).copied().unwrap_or(0);
        let is_used_up = u64_or_zero(&result["limit"]).checked_sub(cost).is_some_and(|spare| spare < spent);
        if is_used_up && result["reason"] == "rate" && bucket.ban_ms > 0 && !bucket.is_shadow {
            self.bans.insert(bucket.name.clone(), bucket.ban_ms);
            mark_banned(&mut result, bucket.ban_ms);
        }
        result
    }

    fn admit(&mut self, bucket: &ResolvedBucket, body: &Value, cost: u64, is_leased: bool) -> Value {
        self.charge(bucket, if is_leased { 0 } else { cost });
        if let Some(id) = body["request_id"].as_str() {
            let admitted = AdmittedCheck { cost, is_leased, ..AdmittedCheck::default() };
            self.admitted.entry(bucket.name.clone()).or_default().insert((id.to_owned(), is_leased), admitted);
        }
        let result = self.result(bucket, None, !body["lease_ms"].is_null());
        if let Some(known) = self.find_admitted_check(bucket, body, is_leased) {
            known.result = result.clone();
        }
        result
    }

    /// Creates or replaces a policy. The keys of a token bucket keep their remaining tokens. A write without
    /// `overrides` keeps the blocks of keys.
    pub(super) fn put_policy(&mut self, policies: &mut FakePolicies, policy: &str, spec: &Value) -> FakeResponse {
        let bucket = |policies: &FakePolicies, name: &BucketId| {
            policies.resolve_bucket(&json!({ "policy": policy, "key": name.1 }))
        };
        let used = self.used.iter_mut().filter(|(name, used)| name.0 == policy && **used > 0);
        let before: Vec<_> = used.map(|(name, used)| (bucket(policies, name), used)).collect();
        let mut spec = spec.clone();
        if let Some(old) = policies.specs.get(policy).and_then(|old| old["overrides"].as_object())
            && spec["overrides"].is_null()
        {
            for (key, block) in old.iter().filter(|(_, limit)| *limit == "deny") {
                spec["overrides"][key] = block.clone();
            }
        }
        let status = policies.specs.insert(policy.to_owned(), spec.clone()).map_or(201, |_| 200);
        for (old, used) in before {
            let new = bucket(policies, &old.name);
            if let (Some(old), Some(new), "token_bucket") = (old.limit, new.limit, new.algorithm.as_str()) {
                *used = used.saturating_add(new).saturating_sub(old);
            }
        }
        (status, spec)
    }

    fn extend_or_settle_lease(&mut self, policies: &FakePolicies, body: &Value, settles: bool) -> FakeResponse {
        let (mut refusal, mut results) = (None, Vec::new());
        for item in array_or_empty(&body["checks"]) {
            let bucket = policies.resolve_bucket(item);
            let Some(known) = self.find_admitted_check(&bucket, body, true) else {
                refusal = Some(problem_response(404, "not_found", "this request_id has no lease"));
                continue;
            };
            let cost = if bucket.algorithm == "concurrency" { 0 } else { item["cost"].as_u64().unwrap_or(known.cost) };
            match (known.ended, settles) {
                (Some(_), false) => refusal = Some(ended()),
                (Some(settled), true) if settled != cost => refusal = Some(cost_mismatch_response()),
                (None, true) => {
                    known.ended = Some(cost);
                    self.charge(&bucket, cost);
                }
                _ => {}
            }
            results.push(self.result(&bucket, None, false));
        }
        refusal.unwrap_or_else(|| decision_response(results.into_iter()))
    }

    pub(super) fn refund(&mut self, bucket: &ResolvedBucket, body: &Value) -> FakeResponse {
        let mut of_shadow = bucket.is_shadow.then(AdmittedCheck::default);
        let Some(known) = self.find_admitted_check(bucket, body, false).or(of_shadow.as_mut()) else {
            return problem_response(404, "not_found", "no check with this request_id was admitted");
        };
        let is_new = known.ended.is_none();
        let credited = *known.ended.get_or_insert(body["cost"].as_u64().unwrap_or(1).min(known.cost));
        if is_new && let Some(used) = self.used.get_mut(&bucket.name) {
            *used = used.saturating_sub(credited);
        }
        let usage = self.usage(bucket);
        (200, json!({ "credited": credited, "limit": usage["limit"], "remaining": usage["remaining"] }))
    }

    pub(super) fn reset(&mut self, bucket: &ResolvedBucket) -> FakeResponse {
        self.used.remove(&bucket.name);
        self.admitted.remove(&bucket.name);
        self.bans.remove(&bucket.name);
        (204, Value::Null)
    }

    pub(super) fn usage(&self, bucket: &ResolvedBucket) -> Value {
        let leases = self.admitted.get(&bucket.name).into_iter().flat_map(HashMap::values);
        let held: u64 =
            leases.filter(|it| it.is_leased && it.ended.is_none() && !bucket.is_exempt).map(|it| it.cost).sum();
        let spent = bucket.limit.and(self.used.get(&bucket.name).copied()).unwrap_or(0);
        let (used, reserved) = if bucket.algorithm == "concurrency" { (spent + held, 0) } else { (spent, held) };
        let limit = bucket.limit.unwrap_or(0);
        json!({
            "algorithm": bucket.algorithm, "plan": bucket.plan, "exempt": bucket.is_exempt, "limit": limit, "used": used,
            "reserved": reserved, "remaining": limit.saturating_sub(used).saturating_sub(reserved),
            "debt": spent.saturating_sub(limit), "reset_after_ms": 1_000, "assignment": bucket.assignment,
        })
    }

    fn find_admitted_check(
        &mut self,
        bucket: &ResolvedBucket,
        body: &Value,
        is_leased: bool,
    ) -> Option<&mut AdmittedCheck> {
        self.admitted.get_mut(&bucket.name)?.get_mut(&(body["request_id"].as_str()?.to_owned(), is_leased))
    }

    fn charge(&mut self, bucket: &ResolvedBucket, cost: u64) {
        let used = self.used.entry(bucket.name.clone()).or_default();
        *used = used.saturating_add(if bucket.is_exempt { 0 } else { cost });
    }

    /// Builds the result for one bucket. With a `cost`, the result says whether that fits.
    fn result(&self, bucket: &ResolvedBucket, cost: Option<u64>, has_lease: bool) -> Value {
        let usage = self.usage(bucket);
        let [limit, remaining, used] = ["limit", "remaining", "used"].map(|name| u64_or_zero(&usage[name]));
        let refused = cost.filter(|cost| !bucket.is_exempt && (*cost > remaining || bucket.limit.is_none()));
        let mut result = json!({
            "policy": bucket.name.0, "key": bucket.name.1, "allowed": refused.is_none(), "limit": limit,
            "remaining": remaining, "retry_after_ms": 0, "reset_after_ms": 1_000,
        });
        let kind = match bucket.algorithm.as_str() {
            "calendar" => "quota",
            "concurrency" => "slots",
            _ => "rate",
        };
        if kind == "quota" && !bucket.is_exempt && bucket.limit.is_some() {
            result["period"] = json!({ "start": PERIOD[0], "end": PERIOD[1] });
        }
        let ban_ms = self.bans.get(&bucket.name);
        let tells_more =
            has_lease || ban_ms.is_some() || kind != "rate" || bucket.plan.is_some() || usage["reserved"] != 0;
        for name in ["plan", "used", "reserved", "debt"].into_iter().filter(|name| tells_more && !usage[name].is_null())
        {
            result[name] = usage[name].clone();
        }
        if let Some(ban_ms) = ban_ms.filter(|_| cost.is_some() && !bucket.is_exempt) {
            mark_banned(&mut result, *ban_ms);
            result["denied_by"] = "usage".into();
        } else if let Some(cost) = refused {
            // A limit of 0 simulates an empty bucket, so it still has a retry time.
            let ever_passes = bucket.limit.is_some_and(|limit| cost <= limit || limit == 0);
            result["retry_after_ms"] = ever_passes.then_some(1_000).into();
            result["reason"] = bucket.limit.map_or("no_plan", |_| kind).into();
            if tells_more && ever_passes {
                result["denied_by"] = if cost <= limit.saturating_sub(used) { "reservations" } else { "usage" }.into();
            }
        }
        result
    }
}

fn mark_banned(result: &mut Value, ban_ms: u64) {
    (result["allowed"], result["remaining"]) = (false.into(), 0.into());
    (result["reason"], result["retry_after_ms"]) = ("banned".into(), ban_ms.into());
}

fn decision_response(results: impl Iterator<Item = Value>) -> FakeResponse {
    let results: Vec<_> = results.collect();
    match results.iter().find_map(|result| result.get("reason")) {
        Some(reason) => {
            (429, json!({ "allowed": false, "code": "rate_limited", "reason": reason, "results": results }))
        }
        None => (200, json!({ "allowed": true, "results": results })),
    }
}

fn cost_mismatch_response() -> FakeResponse {
    problem_response(422, "fingerprint_mismatch", "this request_id was used with other costs")
}

fn ended() -> FakeResponse {
    problem_response(409, "conflict", "the lease of this request_id has ended")
}
