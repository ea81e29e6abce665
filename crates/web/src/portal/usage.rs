//! Decides which limits a customer may see in the portal, and under which key.
//!
//! Many limits are defences, such as one on failed logins, and even their names are confidential. So a customer sees
//! only the limits that are sold to them: a policy in which they have an assignment, or one with plans, overage or
//! credits that counts their requests. Kept periods say nothing, since every quota has them. Any other quota is shown
//! only while they have used it up or it has lately refused them, because they then need to know when it resets.

use std::{collections::BTreeSet, time::Duration};

use futures::future::try_join_all;
use onceward_core::limits::Policy;
use onceward_http::problem::Problem;
use onceward_services::{Services, limits::refusal_list::has_refused};
use tokio::time::Instant;

use crate::page::usage::UsageMeter;

/// The number of policies that are read concurrently.
const READ_CONCURRENCY: usize = 8;
/// How long the webhook pages wait for the list of policies, which they need only for the navigation.
const POLICIES_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether a policy can be part of what customers buy. It needs plans or a calendar, without which it can't
/// have assignments. It must not be a shadow policy, which limits nobody.
fn is_customer_facing_policy(Policy { spec, .. }: &Policy) -> bool {
    !spec.is_shadow && (!spec.plans.is_empty() || spec.kind.calendar().is_some())
}

/// Returns whether the portal has a usage page. It doesn't if the cluster sells no limits, and is then only about
/// webhooks.
pub async fn has_usage_page(services: &Services) -> bool {
    services
        .node
        .list_policies(Instant::now() + POLICIES_TIMEOUT)
        .await
        .is_ok_and(|all| all.iter().any(is_customer_facing_policy))
}

pub async fn read_account_meters(
    services: &Services,
    account: &str,
    deadline: Instant,
) -> Result<Vec<UsageMeter>, Problem> {
    let (mut policies, gates) =
        tokio::try_join!(services.node.list_policies(deadline), services.node.list_gates(deadline))?;
    policies.retain(is_customer_facing_policy);
    let mut by_account = BTreeSet::new();
    for limit in gates.iter().flat_map(|gate| &gate.spec.routes).flat_map(|route| &route.limits) {
        if limit.key.as_str() == "{account}" {
            by_account.insert(limit.policy.as_str());
        }
    }
    let mut meters = Vec::new();
    for batch in policies.chunks(READ_CONCURRENCY) {
        let read = batch.iter().map(|policy| {
            read_account_meter(services, policy, account, by_account.contains(policy.name.as_str()), deadline)
        });
        meters.extend(try_join_all(read).await?.into_iter().flatten());
    }
    Ok(meters)
}

/// Returns the account's meter, or `None` if the policy doesn't apply to it. `is_gated` says that a gate counts each
/// account's requests under this policy.
async fn read_account_meter(
    services: &Services,
    policy: &Policy,
    account: &str,
    is_gated: bool,
    deadline: Instant,
) -> Result<Option<UsageMeter>, Problem> {
    // Outside of gates, the key `a:b` belongs to the account `a`, as it does for bound tokens. So escape colons in the
    // account's name.
    let key = if is_gated { account.to_owned() } else { account.replace('%', "%25").replace(':', "%3A") };
    // Replace the API's error, which may reveal the policy's name.
    let meter = UsageMeter::read(services, policy, &key, deadline)
        .await
        .map_err(|_| Problem::unavailable("usage can't be read right now"))?;
    let is_counted = meter.usage.plan.is_some() || meter.is_used() || (is_gated && !policy.spec.denies_default);
    let is_sold = !policy.spec.plans.is_empty() || policy.spec.sells_units() || meter.usage.billing.is_some();
    let is_shown = meter.usage.assignment.is_some()
        || (is_counted && is_sold)
        || (policy.spec.kind.calendar().is_some()
            && (meter.is_used_up() || (meter.is_used() && has_refused(services, policy.name.as_str(), &key).await)));
    Ok(is_shown.then_some(meter))
}
