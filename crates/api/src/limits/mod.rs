//! The HTTP handlers for rate limits, one file per operation. They validate requests and round the numbers in
//! responses, but make no decisions about limits.

pub(crate) mod assignments;
pub(crate) mod ban;
pub(crate) mod ban_list;
pub mod batch;
pub mod check;
pub(crate) mod credits;
pub(crate) mod headers;
pub(crate) mod leases;
pub(crate) mod periods;
pub(crate) mod purchases;
pub mod refund;
pub(crate) mod refusal_list;
pub(crate) mod reset;
mod result;
pub(crate) mod usage;

use onceward_core::limits::{
    PolicyName,
    bounds::{BURST_MAX, CHECKS_MAX, LEASE_MS_MAX, LEASE_MS_MIN, REQUEST_ID_BYTES_MAX},
};
use onceward_http::{
    auth::Caller,
    json::{BoundedList, Field, FromJson, Validator},
};
use onceward_services::limits;

/// Returns whether the caller is a tenant, that is, has an API token bound to one account.
fn is_tenant(caller: &Caller) -> bool {
    caller.bound_to().is_some()
}

/// Validates the list `checks`, and returns its elements.
fn parse_check_list<T>(validator: &mut Validator, field: Field<BoundedList<T, CHECKS_MAX>>) -> Option<Vec<Field<T>>>
where
    T: for<'de> FromJson<'de>,
{
    const _: () = assert!(CHECKS_MAX == 16);
    validator.list(field, "checks", "a list of 1 to 16 checks")
}

/// Reads `lease_ms`, and returns it in microseconds.
fn parse_lease_us(validator: &mut Validator, field: Field<u64>) -> Option<u64> {
    const _: () = assert!(LEASE_MS_MIN == 100 && LEASE_MS_MAX == 86_400_000);
    let allowed = "a whole number from 100 to 86400000";
    validator.number(field, || "lease_ms".to_owned(), LEASE_MS_MIN..=LEASE_MS_MAX, allowed).map(|ms| ms * 1_000)
}

/// Validates the syntax of a plan's name. The plan need not exist.
fn parse_plan_name(validator: &mut Validator, field: Field<String>, path: impl Fn() -> String) -> Option<String> {
    let name = validator.optional(field, &path, "the name of a plan")?;
    let parsed = PolicyName::parse(&name).map_err(|error| validator.reject(path(), error.to_string()));
    parsed.is_ok().then_some(name)
}

/// Returns the name of the policy that an object specifies with exactly one of its fields `policy` and `rate`. `path`
/// builds the JSON path of a field.
fn parse_policy_or_rate(
    validator: &mut Validator,
    policy: Field<String>,
    rate: Field<String>,
    path: impl Fn(&str) -> String,
) -> Option<String> {
    match (policy, rate) {
        (Field::Absent | Field::Null, Field::Absent | Field::Null) => {
            validator.reject(path("policy"), "is missing; name a policy, or give a rate like \"100/min\" instead");
        }
        (policy, Field::Absent | Field::Null) => {
            return limits::parse_policy_name(validator, policy, || path("policy"));
        }
        (Field::Absent | Field::Null, rate) => return limits::parse_inline_rate(validator, rate, || path("rate")),
        _ => validator.reject(path("rate"), "stands instead of policy: give one of them, not both"),
    }
    None
}

fn parse_request_id(validator: &mut Validator, field: Field<String>, name: &str) -> Option<String> {
    const _: () = assert!(REQUEST_ID_BYTES_MAX == 64);
    validator.text(field.accept_integer(), || name.to_owned(), REQUEST_ID_BYTES_MAX, "a string of 1 to 64 bytes")
}

/// Validates a cost in tokens, which must be at least `min`. `allowed` describes the valid range for the error message.
fn parse_cost(
    validator: &mut Validator,
    field: Field<u64>,
    path: impl Fn() -> String,
    min: u64,
    allowed: &str,
) -> Option<u64> {
    validator.number(field, path, min..=BURST_MAX, allowed)
}
