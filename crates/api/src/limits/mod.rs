//! Rate limits over HTTP, one file per operation. This code checks requests and rounds the numbers in answers. It makes
//! no decisions about limits.

pub mod assignments;
pub mod ban;
pub mod ban_list;
pub mod batch;
pub mod check;
pub mod credits;
pub mod headers;
pub mod leases;
pub mod named_keys;
mod paging;
pub mod periods;
pub mod purchases;
pub mod refund;
pub mod refusal;
pub mod refused;
pub mod reset;
pub mod result;
pub(crate) mod shadows;
pub mod usage;

use onceward_core::{
    cluster::ShardId,
    format::Capability,
    limits::{
        Policy, PolicyName, Rate,
        bounds::{BURST_MAX, CHECKS_MAX, KEY_BYTES_MAX, LEASE_MS_MAX, LEASE_MS_MIN, REQUEST_ID_BYTES_MAX},
    },
};
use onceward_http::{
    auth::Caller,
    json::{Elements, Field, FromJson, Validator},
};

use crate::App;

/// The number of data shards. A node that has told a policy serves, so it knows them.
fn data_shards(app: &App) -> u16 {
    (app.service.shards().len() as u16).max(2) - 1
}

fn shard_of(app: &App, policy: &Policy, key: &str) -> ShardId {
    policy.placement.shard(policy.name.as_str(), key, data_shards(app))
}

/// Says whether a caller is the tenant of its keys, or `None` while the cluster can't keep that apart.
fn is_tenant(app: &App, caller: &Caller) -> Option<bool> {
    app.service.format().has(Capability::GuardedCosts).then(|| caller.bound_to().is_some())
}

/// The elements of `checks`.
fn checks<T>(validator: &mut Validator, field: Field<Elements<T, CHECKS_MAX>>) -> Option<Vec<Field<T>>>
where
    T: for<'de> FromJson<'de>,
{
    const _: () = assert!(CHECKS_MAX == 16);
    validator.list(field, "checks", "a list of 1 to 16 checks")
}

/// Reads `lease_ms`, and returns it in microseconds.
fn lease_us(validator: &mut Validator, field: Field<u64>) -> Option<u64> {
    const _: () = assert!(LEASE_MS_MIN == 100 && LEASE_MS_MAX == 86_400_000);
    let allowed = "a whole number from 100 to 86400000";
    validator.number(field, || "lease_ms".to_owned(), LEASE_MS_MIN..=LEASE_MS_MAX, allowed).map(|ms| ms * 1_000)
}

/// The name of a plan that may exist.
fn plan(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let name = validator.optional(field, &path, "the name of a plan")?;
    let parsed = PolicyName::parse(&name).map_err(|error| validator.refuse(path(), error.to_string()));
    parsed.is_ok().then_some(name)
}

/// The name of a policy that may exist. It stays text: whether the policy exists is found out when it is looked up.
fn policy(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let name = validator.required(field, &path, "the name of a policy")?;
    let parsed = PolicyName::parse(&name).map_err(|error| validator.refuse(path(), error.to_string()));
    parsed.is_ok().then_some(name)
}

/// The name of the policy that stands for a rate: a sliding window that nobody stores.
fn rate(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let text = validator.required(field, &path, "a string like \"100/min\"")?;
    let rate: Rate = text.parse().map_err(|error| validator.refuse(path(), format!("{error}"))).ok()?;
    if rate.amount > BURST_MAX {
        validator.refuse(path(), format!("must allow at most {BURST_MAX} tokens in its window"));
        return None;
    }
    Some(Policy::name_of_rate(rate))
}

/// The policy that an object names by one of its fields `policy` and `rate`. `path` makes the path of a field.
fn policy_or_rate(
    validator: &mut Validator,
    policy: Field<String>,
    rate: Field<String>,
    path: impl Fn(&str) -> String,
) -> Option<String> {
    match (policy, rate) {
        (Field::Absent | Field::Null, Field::Absent | Field::Null) => {
            validator.refuse(path("policy"), "is missing; name a policy, or give a rate like \"100/min\" instead");
        }
        (policy, Field::Absent | Field::Null) => return self::policy(validator, policy, || path("policy")),
        (Field::Absent | Field::Null, rate) => return self::rate(validator, rate, || path("rate")),
        _ => validator.refuse(path("rate"), "stands instead of policy: give one of them, not both"),
    }
    None
}

fn key(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    const _: () = assert!(KEY_BYTES_MAX == 512);
    validator.text(field.or_digits(), path, KEY_BYTES_MAX, "a string of 1 to 512 bytes")
}

fn request_id(validator: &mut Validator, field: Field<String>) -> Option<String> {
    const _: () = assert!(REQUEST_ID_BYTES_MAX == 64);
    validator.text(field.or_digits(), || "request_id".to_owned(), REQUEST_ID_BYTES_MAX, "a string of 1 to 64 bytes")
}

/// A number of tokens, at least `min`. `allowed` says that in words.
fn cost(
    validator: &mut Validator,
    field: Field<u64>,
    path: impl Fn() -> String,
    min: u64,
    allowed: &str,
) -> Option<u64> {
    validator.number(field, path, min..=BURST_MAX, allowed)
}
