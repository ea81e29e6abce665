//! Parses, stores and describes rate-limit policies.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use onceward_core::{
    cluster::ShardId,
    limits::{
        Escrow, FieldError, OnUnavailable, Override, OverrideDraft, Policy, PolicyDraft, PolicyKind, PolicyName,
        PolicySpec, UNLIMITED,
        bounds::{BURST_MAX, EXEMPT_MAX, OVERRIDES_MAX, PLANS_MAX, THRESHOLDS_MAX},
    },
    system::WriteCondition,
};
use onceward_http::{
    json::{
        BoundedList, BoundedMap, DUPLICATE, Field, FromJson, Object, Validator, object, read_object, truncate_for_error,
    },
    problem::{Code, Problem, policy_not_found},
};
use onceward_shard::{PutPolicyOutcome, ServiceError, time_zones};
use serde::{Serialize, Serializer, de::MapAccess};
use tokio::time::Instant;
use tracing::info;
use utoipa::ToSchema;

use crate::{Services, policy_changes, policy_warnings};

#[derive(ToSchema)]
#[schema(as = PolicyRequest)]
pub struct PolicyBody {
    /// `token_bucket` (default), `sliding_window`, `calendar` or `concurrency`.
    #[schema(value_type = String, required = false)]
    algorithm: Field<String>,
    /// Like `2/s`, `100/min`, `1000 per day` or `5000/15min`. It is the refill rate of a token bucket, or the limit and
    /// the window of a sliding window. Responses use the units ms, s, min, h and d. A calendar has a quota like
    /// `100000/month`, per day, week or month, and with `0/month` only credits pay. It is required, except for
    /// concurrency and with `default`, where it may be `none`.
    #[schema(value_type = String, required = false)]
    rate: Field<String>,
    /// The capacity of a token bucket. Default: the amount in the rate. Not allowed for a sliding window.
    #[schema(value_type = u64, minimum = 1, maximum = 1_000_000_000_000_u64, required = false)]
    burst: Field<u64>,
    /// Only for concurrency: the slots that a key may have at once.
    #[schema(value_type = u64, minimum = 1, maximum = 1_000_000_000_000_u64, required = false)]
    limit: Field<u64>,
    /// Only for a calendar: a name like `Europe/Berlin`. Default: `UTC`.
    #[schema(value_type = String, required = false)]
    time_zone: Field<String>,
    /// Only for a calendar: operational endpoints get `limit.threshold.reached` at these percentages of a key's quota.
    #[schema(value_type = Vec<u8>, max_items = 10, required = false)]
    notify_at: Field<BoundedList<u64, THRESHOLDS_MAX>>,
    /// Only for a calendar: operational endpoints get `limit.credits.low` when a key has fewer credits than this.
    #[schema(value_type = u64, minimum = 0, maximum = 1_000_000_000_000_u64, required = false)]
    notify_below: Field<u64>,
    /// Only for a calendar: each key's count is kept for this many periods after its own has ended. Default:
    /// thirteen months, or what the policy keeps already if that is more. It can't be 0 with an overage,
    /// `notify_below` or an allowance of 0.
    #[schema(value_type = u64, minimum = 0, maximum = 1000, required = false)]
    keep_periods: Field<u64>,
    /// Only for a calendar: the units that a key without a plan may use beyond its quota in each period, or
    /// `"unlimited"`. Plans and overrides have this field too. Default: 0.
    #[schema(value_type = Value, required = false)]
    overage: Field<Overage>,
    /// Up to 64 limits for groups of keys, by name. Each is written like an override.
    #[schema(value_type = Object, required = false)]
    plans: Field<OverridesIn>,
    /// `deny`, instead of `rate` or `limit`: keys without a plan are refused.
    #[schema(value_type = String, required = false)]
    default: Field<String>,
    /// The fallback while the shard is unavailable. `local` (default for rates; not for concurrency): each node admits
    /// its share of the rate. `allow`: every request passes (fail open). `deny` (default for a calendar and for
    /// concurrency): every request gets 503 (fail closed).
    #[schema(value_type = String, required = false)]
    on_unavailable: Field<String>,
    /// How long a check waits for the shard before `on_unavailable` decides. Default: 2000, which outlasts an election.
    #[schema(value_type = u64, minimum = 10, maximum = 2000, required = false)]
    timeout_ms: Field<u64>,
    /// Keys that are always allowed and never counted. A trailing `*` matches any suffix, and a range like `10.0.0.0/8`
    /// matches keys that are addresses in it. A `"deny"` override takes precedence.
    #[schema(value_type = Vec<String>, required = false)]
    exempt: Field<ExemptIn>,
    /// Other limits for single keys: `{"rate", "burst"}`, `{"limit"}` for concurrency, or `"deny"` to block the key. A
    /// `*` is part of the key. Default: the keys that the policy blocks already.
    #[schema(value_type = Object, required = false)]
    overrides: Field<OverridesIn>,
    /// `auto` (default): most checks are served from memory, without waiting for the log. If a leader dies, a key may
    /// lose a few tokens, but never gains one. `off`: every check waits until it is logged.
    #[schema(value_type = String, required = false)]
    escrow: Field<String>,
    /// Only for a rate: it counts, but never refuses and sets no header. Results say in `would_refuse` what it would have
    /// done. Default: false.
    #[schema(value_type = bool, required = false)]
    shadow: Field<bool>,
    /// Only for a rate: a key that it refuses stays refused for this long, from 1000 on. Every check is then logged,
    /// whatever `escrow` says. Default: 0, which bans nobody.
    #[schema(value_type = u64, minimum = 0, maximum = 31_536_000_000_u64, required = false)]
    ban_ms: Field<u64>,
    /// Must be the name in the path. This field and the next three exist so that a response can be sent back unchanged.
    #[schema(value_type = String, required = false)]
    name: Field<String>,
    /// Ignored: the cluster assigns revisions.
    #[schema(value_type = u64, required = false)]
    pub revision: Field<u64>,
    /// Ignored.
    #[schema(value_type = Vec<u16>, required = false)]
    pending_shards: Field<BoundedList<u64, 0>>,
    /// Ignored.
    #[schema(value_type = Vec<String>, required = false)]
    warnings: Field<BoundedList<String, 0>>,
}

struct LimitBody {
    rate: Field<String>,
    burst: Field<u64>,
    limit: Field<u64>,
    overage: Field<Overage>,
}

/// The overage that a key may use: a number of units, or [`UNLIMITED`].
#[derive(Clone, Copy)]
struct Overage(u64);

enum OverrideBody {
    Word(String),
    Limit(Object<LimitBody>),
}

type ExemptIn = BoundedList<String, EXEMPT_MAX>;
type OverridesIn = BoundedMap<OverrideBody, OVERRIDES_MAX>;

object!(PolicyBody {
    algorithm,
    rate,
    burst,
    on_unavailable,
    timeout_ms,
    exempt,
    overrides,
    escrow,
    name,
    revision,
    pending_shards,
    warnings,
    limit,
    time_zone,
    notify_at,
    plans,
    default,
    keep_periods,
    overage,
    notify_below,
    shadow,
    ban_ms,
});
object!(LimitBody { rate, burst, limit, overage });

impl FromJson<'_> for Overage {
    const WHAT: &'static str = "a whole number from 0 to 1000000000000, or \"unlimited\"";

    fn from_text(text: &str) -> Option<Self> {
        (text == "unlimited").then_some(Overage(UNLIMITED))
    }

    fn from_integer(units: u64) -> Option<Self> {
        (units <= BURST_MAX).then_some(Overage(units))
    }
}

impl Serialize for Overage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 == UNLIMITED { serializer.serialize_str("unlimited") } else { serializer.serialize_u64(self.0) }
    }
}

impl<'de> FromJson<'de> for OverrideBody {
    const WHAT: &'static str = "\"deny\" or an object with rate and burst";

    fn from_text(text: &str) -> Option<Self> {
        Some(OverrideBody::Word(text.to_owned()))
    }

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Option<Self>, A::Error> {
        Ok(Object::from_object(object)?.map(OverrideBody::Limit))
    }
}

/// The placeholder `rate` of a policy that has none. Programs that list policies expect the field in every policy.
pub const NO_RATE: &str = "none";
const ALGORITHMS: &str = "\"token_bucket\", \"sliding_window\", \"calendar\" or \"concurrency\"";
const AMOUNT: &str = "a whole number from 1 to 1000000000000";

/// Parses and validates the body of a request that writes the policy `name`, in place of `stored`.
pub fn parse(name: &PolicyName, body: &[u8], stored: Option<&PolicySpec>) -> Result<PolicySpec, Problem> {
    let mut validator = Validator::default();
    let body: PolicyBody = read_object(body, &mut validator)?;
    let path = |name: &'static str| move || name.to_owned();
    let named = validator.optional(body.name, path("name"), "a string");
    if let Some(other) = named.filter(|named| named != name.as_str()) {
        validator.reject(
            "name",
            format!("must be {:?} as in the path, or left out, not {:?}", name.as_str(), truncate_for_error(&other)),
        );
    }
    validator.optional(body.revision, path("revision"), "a whole number");
    validator.optional(body.pending_shards, path("pending_shards"), "a list of shards");
    validator.optional(body.warnings, path("warnings"), "a list of strings");
    let keeps_blocks = matches!(body.overrides, Field::Absent | Field::Null);
    let draft = PolicyDraft {
        algorithm: validator.optional(body.algorithm, path("algorithm"), ALGORITHMS),
        rate: validator
            .optional(body.rate, path("rate"), "a string like \"2/s\" or \"5000/15min\"")
            .filter(|rate| rate != NO_RATE),
        burst: validator.optional(body.burst, path("burst"), AMOUNT),
        on_unavailable: validator.optional(
            body.on_unavailable,
            path("on_unavailable"),
            "\"local\", \"allow\" or \"deny\"",
        ),
        timeout_ms: validator.optional(body.timeout_ms, path("timeout_ms"), "a whole number from 10 to 2000"),
        exempt: parse_exemptions(&mut validator, body.exempt),
        overrides: parse_overrides_or_plans(&mut validator, "overrides", body.overrides),
        escrow: validator.optional(body.escrow, path("escrow"), "\"auto\" or \"off\""),
        limit: validator.optional(body.limit, path("limit"), AMOUNT),
        time_zone: parse_time_zone(&mut validator, body.time_zone),
        notify_at: parse_notify_at(&mut validator, body.notify_at),
        plans: parse_overrides_or_plans(&mut validator, "plans", body.plans),
        default: validator.optional(body.default, path("default"), "\"deny\""),
        keep_periods: validator.optional(body.keep_periods, path("keep_periods"), "a whole number from 0 to 1000"),
        notify_below: validator.optional(body.notify_below, path("notify_below"), "a whole number of credits"),
        shadow: validator.optional(body.shadow, path("shadow"), "true or false") == Some(true),
        ban_ms: validator.optional(body.ban_ms, path("ban_ms"), "a whole number of milliseconds"),
        overage: validator.optional(body.overage, path("overage"), Overage::WHAT).map(|it| it.0),
    };
    let keeps_by_default = draft.keep_periods.is_none();
    let mut spec = validator.finish(Some(draft))?.validate().map_err(Problem::invalid_fields)?;
    if let PolicyKind::Quota(calendar) = &mut spec.kind
        && keeps_by_default
    {
        let kept = stored.map_or(0, PolicySpec::keep_periods);
        calendar.billing.keep_periods = calendar.unit.periods_kept_by_default().max(kept);
    }
    if spec.keep_periods() == 0 && spec.uses_billing() {
        let message = "can't be 0 with an overage or credits, which could not be invoiced; leave it out".to_owned();
        return Err(Problem::invalid_fields(vec![FieldError { field: "keep_periods".to_owned(), message }]));
    }
    if let Some(stored) = stored.filter(|_| keeps_blocks) {
        spec.overrides.extend(stored.overrides.clone().into_iter().filter(|(_, given)| *given == Override::Deny));
    }
    spec.exempt.enable_ranges();
    Ok(spec)
}

fn parse_exemptions(validator: &mut Validator, field: Field<ExemptIn>) -> Vec<String> {
    let list = validator.optional(field, || "exempt".to_owned(), "a list of keys").unwrap_or_default();
    let count = list.count;
    let Some(list) = list.into_vec_if_within_limit() else {
        validator.reject("exempt", format!("has {count} entries; at most {EXEMPT_MAX} are allowed"));
        return Vec::new();
    };
    let keys = list.into_iter().enumerate();
    keys.filter_map(|(at, key)| {
        validator.required(key.accept_integer(), || format!("exempt[{at}]"), "a key, or a prefix ending in *")
    })
    .collect()
}

fn parse_time_zone(validator: &mut Validator, field: Field<String>) -> Option<String> {
    const ALLOWED: &str = "the name of a time zone, like \"Europe/Berlin\" or \"UTC\"";
    let text = validator.optional(field, || "time_zone".to_owned(), ALLOWED)?;
    let name = time_zones::canonical_name(text.trim());
    if name.is_none() {
        validator.reject("time_zone", format!("must be {ALLOWED}, not {:?}", truncate_for_error(&text)));
    }
    name
}

fn parse_notify_at(validator: &mut Validator, field: Field<BoundedList<u64, THRESHOLDS_MAX>>) -> Vec<u64> {
    let list = validator.optional(field, || "notify_at".to_owned(), "a list of percentages").unwrap_or_default();
    let Some(list) = list.into_vec_if_within_limit() else {
        validator.reject("notify_at", format!("has more than {THRESHOLDS_MAX} percentages"));
        return Vec::new();
    };
    let percent =
        |(at, it)| validator.number(it, || format!("notify_at[{at}]"), 1..=100, "a whole number from 1 to 100");
    list.into_iter().enumerate().filter_map(percent).collect()
}

/// Parses the field `name`, which is either `overrides` or `plans`.
fn parse_overrides_or_plans(
    validator: &mut Validator,
    name: &str,
    field: Field<OverridesIn>,
) -> BTreeMap<String, OverrideDraft> {
    let (by, max) = if name == "plans" { ("name", PLANS_MAX) } else { ("key", OVERRIDES_MAX) };
    let given =
        validator.optional(field, || name.to_owned(), &format!("an object of {name} by {by}")).unwrap_or_default();
    let (count, mut drafts) = (given.count, BTreeMap::new());
    let Some(given) = given.into_vec_if_within_limit() else {
        validator.reject(name, format!("has {count} entries; at most {max} are allowed"));
        return drafts;
    };
    for (key, value) in given {
        let at = format!("{name}[{:?}]", truncate_for_error(&key));
        let Some(value) = validator.required(value, || at.clone(), OverrideBody::WHAT) else { continue };
        let draft = match value {
            OverrideBody::Word(word) => OverrideDraft::Text(word),
            OverrideBody::Limit(limit) => {
                let LimitBody { rate, burst, limit, overage } = validator.object(limit, format_args!("{at}."));
                let path = |name: &'static str| {
                    let at = &at;
                    move || format!("{at}.{name}")
                };
                let rate = validator.optional(rate, path("rate"), "a string like \"2/s\"");
                let burst = validator.optional(burst, path("burst"), AMOUNT);
                let overage = validator.optional(overage, path("overage"), Overage::WHAT).map(|it| it.0);
                match validator.optional(limit, path("limit"), AMOUNT) {
                    None => OverrideDraft::Limit { rate, burst, overage },
                    Some(limit) => {
                        if rate.is_some() || burst.is_some() {
                            validator.reject(path("limit")(), "stands instead of rate and burst, for concurrency");
                        }
                        if overage.is_some() {
                            validator.reject(path("overage")(), "is only for the algorithm calendar");
                        }
                        OverrideDraft::Slots { limit }
                    }
                }
            }
        };
        if drafts.insert(key, draft).is_some() {
            validator.reject(at, DUPLICATE);
        }
    }
    drafts
}

pub fn parse_policy_name(text: &str) -> Result<PolicyName, Problem> {
    PolicyName::parse(text).map_err(|error| {
        Problem::invalid_fields(vec![FieldError { field: "policy".to_owned(), message: error.to_string() }])
    })
}

/// A stored policy.
#[derive(Serialize, ToSchema)]
#[schema(as = Policy)]
pub struct PolicyAnswerBody {
    name: String,
    pub revision: u64,
    algorithm: &'static str,
    /// It is `none` for concurrency, and with `default`.
    rate: String,
    /// Token bucket only.
    #[serde(skip_serializing_if = "Option::is_none")]
    burst: Option<u64>,
    /// Concurrency only.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default: Option<&'static str>,
    /// Calendar only.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_zone: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notify_at: Vec<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    notify_below: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_periods: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    overage: Option<Overage>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object, required = false)]
    plans: BTreeMap<String, OverrideResponseBody>,
    on_unavailable: &'static str,
    timeout_ms: u32,
    exempt: Vec<String>,
    #[schema(value_type = Object)]
    overrides: BTreeMap<String, OverrideResponseBody>,
    escrow: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    shadow: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ban_ms: Option<u64>,
    /// Shards that have no quorum now. They get the policy as soon as they have one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pending_shards: Vec<u16>,
    /// Settings that were stored but are probably mistakes. Only in `PUT` responses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum OverrideResponseBody {
    Deny(&'static str),
    Limit(LimitResponseBody),
}

#[derive(Default, Serialize)]
struct LimitResponseBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    burst: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    overage: Option<Overage>,
}

/// Converts a policy to its API representation.
pub fn policy_body(policy: Policy, pending_shards: &[ShardId]) -> PolicyAnswerBody {
    let Policy { name, revision, spec, .. } = policy;
    let billing = spec.billing().cloned().unwrap_or_default();
    let limit_body = |rate, amount, overage: u64| LimitResponseBody {
        rate: spec.kind.rate_text(rate),
        burst: (spec.kind == PolicyKind::TokenBucket).then_some(amount),
        limit: (spec.kind == PolicyKind::Slots).then_some(amount),
        overage: (overage > 0).then_some(Overage(overage)),
    };
    let by_name = |limits: &BTreeMap<String, Override>, overages: &BTreeMap<String, u64>| {
        let body = |name: &String, value: Override| match value {
            Override::Deny => OverrideResponseBody::Deny("deny"),
            Override::Limit { rate, burst } => {
                OverrideResponseBody::Limit(limit_body(rate, burst, overages.get(name).copied().unwrap_or(0)))
            }
        };
        limits.iter().map(|(name, value)| (name.clone(), body(name, *value))).collect()
    };
    let own = if spec.denies_default {
        LimitResponseBody::default()
    } else {
        limit_body(spec.rate, spec.burst, billing.overage)
    };
    let calendar = spec.kind.calendar();
    PolicyAnswerBody {
        name: name.to_string(),
        revision,
        algorithm: spec.kind.name(),
        rate: own.rate.unwrap_or_else(|| NO_RATE.to_owned()),
        burst: own.burst,
        limit: own.limit,
        default: spec.denies_default.then_some("deny"),
        time_zone: calendar.map(|calendar| calendar.time_zone.clone()),
        notify_at: calendar.iter().flat_map(|calendar| &calendar.notify_at).map(|&percent| percent.into()).collect(),
        notify_below: Some(billing.notify_below).filter(|credits| *credits > 0),
        // An earlier release may have stored 0 with an overage or credits. Without the field, the response can be sent back.
        keep_periods: calendar.map(|_| billing.keep_periods).filter(|periods| *periods > 0 || !spec.uses_billing()),
        overage: own.overage,
        plans: by_name(&spec.plans, &billing.overage_of_plans),
        on_unavailable: match spec.on_unavailable {
            OnUnavailable::Local => "local",
            OnUnavailable::Allow => "allow",
            OnUnavailable::Deny => "deny",
        },
        timeout_ms: spec.timeout_ms,
        exempt: spec.exempt.patterns().to_vec(),
        overrides: by_name(&spec.overrides, &billing.overage_of_keys),
        escrow: match spec.escrow {
            Escrow::Auto => "auto",
            Escrow::Off => "off",
        },
        shadow: spec.is_shadow.then_some(true),
        ban_ms: Some(spec.ban_ms).filter(|ms| *ms > 0),
        pending_shards: shard_numbers(pending_shards),
        warnings: Vec::new(),
    }
}

pub fn shard_numbers(shards: &[ShardId]) -> Vec<u16> {
    shards.iter().map(|shard| shard.0).collect()
}

/// Stores a policy in place of `before`. The returned status code tells whether it is new, and whether all shards have
/// it yet. A conditional write returns `None` if another write came between.
pub async fn replace_policy(
    services: &Services,
    (before, after): (Option<&Policy>, Policy),
    is_conditional: bool,
    deadline: Instant,
) -> Result<Option<(StatusCode, PolicyAnswerBody)>, Problem> {
    let unchanged = before.map_or(WriteCondition::Absent, |before| WriteCondition::Revisions(vec![before.revision]));
    let condition = is_conditional.then_some(unchanged);
    let write = services.node.put_policy(after.name.clone(), after.spec.clone(), condition, deadline).await;
    match write {
        Ok(PutPolicyOutcome::PreconditionFailed) => return Ok(None),
        Ok(PutPolicyOutcome::Stored { .. }) | Err(ServiceError::Unknown) => match is_conditional {
            true => policy_changes::record(before, &after),
            false => policy_changes::record_result(&after),
        },
        _ => {}
    }
    let write = write?;
    let is_new = matches!(write, PutPolicyOutcome::Stored { created: true, .. });
    let (status, mut body) = put_outcome_response(services, write).await?;
    if is_new {
        let reused = crate::deleted_policies::reused_name_warning(services, &after.name, deadline).await;
        body.warnings.extend(reused.unwrap_or_default());
    }
    Ok(Some((status, body)))
}

/// Returns a policy that is not stored yet, and so has no revision.
pub fn unstored_policy(name: PolicyName, spec: PolicySpec) -> Policy {
    Policy { name, revision: 0, created_revision: 0, spec, placement: Default::default() }
}

pub async fn put_outcome_response(
    services: &Services,
    write: PutPolicyOutcome,
) -> Result<(StatusCode, PolicyAnswerBody), Problem> {
    match write {
        PutPolicyOutcome::Stored { policy, created, pending_shards } => {
            info!(policy = %policy.name, revision = policy.revision, "policy stored");
            let status = match (pending_shards.is_empty(), created) {
                (false, _) => StatusCode::ACCEPTED,
                (true, true) => StatusCode::CREATED,
                (true, false) => StatusCode::OK,
            };
            let warnings = policy_warnings::all_warnings(services, &policy).await;
            Ok((status, PolicyAnswerBody { warnings, ..policy_body(policy, &pending_shards) }))
        }
        PutPolicyOutcome::LimitReached { what, max } => {
            Err(Problem::new(Code::TooLarge, format!("a cluster holds at most {max} {what}; nothing was stored")))
        }
        PutPolicyOutcome::PreconditionFailed => Err(precondition_failed()),
        PutPolicyOutcome::KeepsPeriods => Err(Problem::new(
            Code::Conflict,
            "this policy keeps periods, which only a calendar has: create another policy, or first set keep_periods to 0",
        )),
    }
}

/// Returns the named policy, or a 404 error.
pub async fn stored_policy(services: &Services, policy: &str, deadline: Instant) -> Result<Policy, Problem> {
    services.node.policy(parse_policy_name(policy)?, deadline).await?.ok_or_else(|| policy_not_found(policy))
}

pub fn precondition_failed() -> Problem {
    Problem::new(
        Code::PreconditionFailed,
        "somebody else has changed, created or deleted the policy, so nothing was done; read it again",
    )
}
