//! The calls about plans, quotas, reservations and slots as HTTP, and their answers.

use jiff::Timestamp;
use onceward_checkers::history::{
    Allowance, Charge, ClientCall, Closed, Count, KeyPeriod, Lease, Meter, MeterKind, Record, Reply, Threshold,
};
use serde_json::{Value, json};

pub(super) fn policy(meter: &Meter) -> Value {
    let allowance = |&Allowance { limit, per_minute }: &Allowance| match meter.kind {
        MeterKind::Bucket => json!({ "rate": format!("{per_minute}/min"), "burst": limit }),
        MeterKind::Window { window_us } => json!({ "rate": format!("{limit}/{}ms", window_us / 1_000) }),
        MeterKind::Month => json!({ "rate": format!("{limit}/month") }),
        MeterKind::Slots => json!({ "limit": limit }),
    };
    let mut body = allowance(&meter.default);
    body["algorithm"] = match meter.kind {
        MeterKind::Bucket => "token_bucket",
        MeterKind::Window { .. } => "sliding_window",
        MeterKind::Month => "calendar",
        MeterKind::Slots => "concurrency",
    }
    .into();
    body["on_unavailable"] = if meter.is_lenient { "allow" } else { "deny" }.into();
    body["escrow"] = if meter.escrow { "auto" } else { "off" }.into();
    if !meter.notify_at.is_empty() {
        body["notify_at"] = json!(meter.notify_at);
    }
    for (name, plan) in &meter.plans {
        body["plans"][name] = allowance(plan);
        meter.overage.into_iter().for_each(|units| body["plans"][name]["overage"] = units.into());
    }
    if meter.overage.is_some() {
        body["keep_periods"] = 1_000.into();
    }
    body
}

pub(super) fn check(items: &[Charge], request_id: Option<&str>, lease_ms: Option<u64>) -> Value {
    let item = |Charge { policy, key, cost, plan, reserve }: &Charge| {
        let reserve = lease_ms.map(|_| reserve);
        without_nulls(json!({ "policy": policy, "key": key, "cost": cost, "plan": plan, "reserve": reserve }))
    };
    let checks: Vec<Value> = items.iter().map(item).collect();
    without_nulls(json!({ "checks": checks, "request_id": request_id, "lease_ms": lease_ms }))
}

pub(super) fn leases(items: &[Lease], request_id: &str, lease_ms: Option<u64>) -> Value {
    without_nulls(json!({ "checks": items, "request_id": request_id, "lease_ms": lease_ms }))
}

/// Leaves out the members that are null.
fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().expect("it is an object").retain(|_, value| !value.is_null());
    object
}

pub(super) fn reply(call: &ClientCall, status: u16, body: &Value) -> Option<Reply> {
    match (call, status) {
        (ClientCall::PutMeter { .. }, 200..=202) => Some(Reply::Stored { pending: status == 202 }),
        (ClientCall::Assign { .. }, 200) | (ClientCall::WatchThresholds | ClientCall::AddCredits { .. }, 200 | 201) => {
            Some(Reply::Stored { pending: false })
        }
        (ClientCall::Spend { .. }, 200 | 429) | (ClientCall::ExtendLeases { .. } | ClientCall::Settle { .. }, 200) => {
            let results = body["results"].as_array()?.iter().map(count).collect::<Option<_>>()?;
            Some(Reply::Counted { allowed: body["allowed"].as_bool()?, results })
        }
        (ClientCall::Spend { .. } | ClientCall::ExtendLeases { .. }, 409) if body["code"] == "conflict" => {
            Some(Reply::Conflict)
        }
        (ClientCall::ExtendLeases { .. } | ClientCall::Settle { .. }, 404) => Some(Reply::NotFound),
        (ClientCall::Settle { .. }, 422) => Some(Reply::Mismatch),
        (ClientCall::GetUsage { .. }, 200) => {
            Some(Reply::Usage { algorithm: body["algorithm"].as_str()?.to_owned(), count: count(body)? })
        }
        (ClientCall::GetPeriods { .. }, 200) if body["done"] == true => {
            let periods = body["data"].as_array()?.iter().map(|it| period(it, "start", it["final"] == true));
            Some(Reply::Periods { periods: periods.collect::<Option<_>>()? })
        }
        _ => None,
    }
}

fn count(result: &Value) -> Option<Count> {
    let limit = result["limit"].as_u64()?;
    Some(Count {
        allowed: result["allowed"] == true,
        degraded: !result["degraded"].is_null(),
        plan: result["plan"].as_str().map(str::to_owned),
        limit,
        used: result["used"].as_u64().or(limit.checked_sub(result["remaining"].as_u64()?))?,
        reserved: result["reserved"].as_u64().unwrap_or(0),
        period_ms: instant_ms(&result["period"]["start"]),
        credits: result["billing"]["credits"].as_u64().unwrap_or(0),
        beyond: limit.checked_sub(result["billing"]["allowance"].as_u64().unwrap_or(limit))?,
    })
}

fn period(data: &Value, start: &str, is_final: bool) -> Option<KeyPeriod> {
    let [charged, prepaid, overage] = ["charged", "prepaid", "overage"].map(|name| data[name].as_u64());
    Some(KeyPeriod {
        start_ms: instant_ms(&data[start])?,
        charged: charged?,
        prepaid: prepaid?,
        overage: overage?,
        is_final,
    })
}

fn instant_ms(text: &Value) -> Option<u64> {
    text.as_str()?.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok()
}

/// Parses a quota notification into a history record. Missing fields get default values, so the checker reports that
/// threshold or period as not notified.
pub fn parse_notification(at_us: u64, message_id: &str, body: &[u8]) -> Record {
    let body: Value = serde_json::from_slice(body).unwrap_or(Value::Null);
    let (data, message_id) = (&body["data"], message_id.to_owned());
    let [policy, key] = ["policy", "key"].map(|name| data[name].as_str().unwrap_or_default().to_owned());
    if body["type"] == "limit.period.closed" {
        return Record::Closed(Closed {
            at_us,
            message_id,
            policy,
            key,
            period: period(data, "periodStart", true).unwrap_or_default(),
        });
    }
    let (period_ms, percent) = (instant_ms(&data["periodStart"]).unwrap_or(0), data["threshold"].as_u64().unwrap_or(0));
    Record::Threshold(Threshold { at_us, message_id, policy, key, period_ms, percent, limit: data["limit"].as_u64() })
}
