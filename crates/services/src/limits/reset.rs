//! Resets one bucket to full.

use onceward_core::limits::{Policy, ResetCommand, ResetReply};
use onceward_http::{
    auth::Caller,
    json::{Field, Validator},
    problem::{Code, Problem, policy_not_found, policy_replaced_problem},
};
use onceward_settings::Permission;
use tokio::time::Instant;

use crate::{Services, policies};

/// Returns whether this is the name of an implicit policy for a calendar month, as Envoy's limits have.
fn is_implicit_monthly_policy(name: &str) -> bool {
    Policy::from_implicit_name(name).is_some_and(|policy| !policy.spec.is_plain_rate())
}

/// Parses the name of a policy, or a rate like `=100/min`.
fn parse_policy_or_rate(validator: &mut Validator, policy: String) -> Option<String> {
    match Policy::rate_from_implicit_name(&policy) {
        Some(_) if is_implicit_monthly_policy(&policy) => Some(policy),
        Some(rate) => {
            crate::limits::parse_inline_rate(validator, Field::Given(rate.to_owned()), || "policy".to_owned())
        }
        None => crate::limits::parse_policy_name(validator, Field::Given(policy), || "policy".to_owned()),
    }
}

/// Parses the `policy` parameter of a list request. The leading `=` of a rate is optional.
pub(super) fn parse_policy_filter(text: &str) -> Result<Option<String>, Problem> {
    let (mut validator, text) = (Validator::default(), text.trim());
    if text.is_empty() {
        return Ok(None);
    }
    let name = if text.contains(['/', ' ']) && !text.starts_with('=') { format!("={text}") } else { text.to_owned() };
    let name = parse_policy_or_rate(&mut validator, name);
    validator.finish(name).map(Some)
}

/// Validates the policy and the key from the path, and builds the reset command.
pub fn build_reset_command(policy: String, key: String) -> Result<ResetCommand, Problem> {
    let mut validator = Validator::default();
    let policy = parse_policy_or_rate(&mut validator, policy);
    let key = crate::limits::parse_key(&mut validator, Field::Given(key), || "key".to_owned());
    validator.finish(policy.zip(key).map(|(policy, key)| ResetCommand { policy, key, only_rates: false }))
}

/// Resets a key's bucket to full, if the caller has the permission for this kind of policy.
pub async fn reset_bucket(
    services: &Services,
    caller: &Caller,
    policy: String,
    key: String,
    deadline: Instant,
) -> Result<(), Problem> {
    let command = build_reset_command(policy, key)?;
    if caller.check_permission(Permission::Policies).is_err()
        && !resolve_policy(services, &command.policy, deadline).await?.spec.kind.is_rate()
    {
        let detail = "the right \"support\" resets only rates; a quota or slots need the right \"policies\"";
        return Err(Problem::new(Code::Forbidden, detail));
    }
    submit_reset(services, command, deadline).await
}

/// Returns the stored policy with this name, or the implicit policy if the name is a rate.
pub async fn resolve_policy(services: &Services, policy: &str, deadline: Instant) -> Result<Policy, Problem> {
    match Policy::from_implicit_name(policy) {
        Some(policy) => Ok(policy),
        None => policies::stored_policy(services, policy, deadline).await,
    }
}

pub async fn submit_reset(services: &Services, command: ResetCommand, deadline: Instant) -> Result<(), Problem> {
    let policy = command.policy.clone();
    match services.node.reset(command, deadline).await? {
        ResetReply::NotARate => {
            Err(Problem::invalid(format!("{policy:?} has a quota or slots, and only a rate is reset this way")))
        }
        ResetReply::Done => Ok(()),
        ResetReply::PolicyNotFound { policy } => Err(policy_not_found(&policy)),
        ResetReply::Misplaced => Err(policy_replaced_problem(&policy)),
    }
}
