//! Warnings about policy settings that are valid but probably mistakes. They come from the policy itself, from the
//! gates that use it, and from its recent checks.

use std::{sync::Arc, time::Duration};

use ipnet::IpNet;
use onceward_core::{
    gates::{EnteredKey, unmatched_key_warning},
    limits::{AddressKeys, Override, Policy, PolicySpec, parse_range},
    system::Gate,
    webhooks::{
        AppRef, EndpointSpec, EndpointView, ListPage, PageRequest, WebhookQuery, bounds::OPERATIONAL_ENDPOINTS_MAX,
    },
};
use onceward_http::{bounds::FIELD_ERRORS_MAX, json::truncate_for_error};
use onceward_traffic::{RefusalFilter, RefusalSearch};
use tokio::time::Instant;

use crate::{
    Services,
    limits::{key_warnings, refusal_list},
    webhooks::request::run_query,
};

/// The timeout for reading the operational endpoints. The policy is already stored by then, so a warning is not worth
/// delaying the response any longer.
const ENDPOINTS_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns all warnings about a stored policy.
pub async fn all_warnings(services: &Services, policy: &Policy) -> Vec<String> {
    let here = services.node.local_gates();
    let gates: Vec<&Gate> = here.iter().flat_map(|gates| gates.all()).map(Arc::as_ref).collect();
    let mut warnings = spec_warnings(&policy.spec);
    for (errors, others) in gates.iter().map(|gate| gate_mismatches(services, gate, policy)) {
        warnings.extend(errors.into_iter().chain(others));
    }
    warnings.extend(unmatchable_key_warnings(&gates, policy));
    warnings.extend(denied_exemption_warning(services, policy).await);
    warnings.extend(unsubscribed_event_warnings(services, &policy.spec, None).await);
    warnings.truncate(FIELD_ERRORS_MAX);
    warnings
}

/// Warns about keys that look like patterns but are matched literally, overrides that have no effect, and an overage
/// that is forgotten before it can be billed.
pub fn spec_warnings(spec: &PolicySpec) -> Vec<String> {
    let overrides = spec.overrides.iter().filter_map(|(key, given)| {
        let is_exempt = *given != Override::Deny && spec.exempt.contains(key);
        let why = "has no effect, because the key is exempt; remove one of them";
        literal_override_warning(key)
            .or_else(|| is_exempt.then(|| format!("the override {:?} {why}", truncate_for_error(key))))
    });
    let exempt = spec.exempt.patterns().iter().filter_map(|key| {
        let why = match (
            key.parse::<IpNet>(),
            parse_range(key).and_then(|_| AddressKeys::parse(key)).filter(|it| it.in_middleware != *key),
        ) {
            (Ok(_), _) if !spec.exempt.has_ranges() => "literally: write the policy again".to_owned(),
            (Ok(range), Some(keys)) if range.prefix_len() > 64 => format!(
                "as a range, but gates and middleware name an IPv6 client by its /64; write {}",
                keys.in_middleware
            ),
            (Err(_), Some(keys)) => {
                format!(
                    "as one key, which gates and middleware don't both have for that client; write {}",
                    keys.in_middleware
                )
            }
            (Err(_), None) if is_range(key) || key.strip_suffix('*').unwrap_or(key).contains('*') => {
                "literally: its only patterns are one * at the end, and a range like 10.0.0.0/8".to_owned()
            }
            _ => format!("literally: {}", AddressKeys::spelling_hint(key)?),
        };
        Some(format!("exempt takes {:?} {why}", truncate_for_error(key)))
    });
    let is_lost = spec.billing().is_some_and(|billing| billing.has_overage() && billing.keep_periods == 0);
    let overage = is_lost.then(|| "the overage of a period is forgotten when it ends: set keep_periods".to_owned());
    overage.into_iter().chain(overrides).chain(exempt).take(FIELD_ERRORS_MAX).collect()
}

fn is_range(key: &str) -> bool {
    let address = key.split_once('/').and_then(|(address, _)| parse_range(address));
    address.is_some_and(|address| address.addr().is_ipv4() || !key.ends_with("/64"))
}

/// Warns if an override's key looks like a pattern, or like an address that gates and middleware spell otherwise.
fn literal_override_warning(key: &str) -> Option<String> {
    // A key with a slash and a star comes from the path of a route.
    let is_pattern = (key.contains('*') && !key.contains('/')) || is_range(key);
    let why =
        AddressKeys::spelling_hint(key).or_else(|| is_pattern.then(|| "overrides have no patterns".to_owned()))?;
    Some(format!("the override {:?} holds only for the key with exactly this text: {why}", truncate_for_error(key)))
}

/// Warns about the overrides that a change would leave without effect, so that their keys are not blocked or get
/// another limit. Each argument has all gates and the policy.
pub fn newly_idle_overrides(before: (&[&Gate], Option<&Policy>), (gates, policy): (&[&Gate], &Policy)) -> Vec<String> {
    let name = policy.name.as_str();
    let warning = |gates, key| unmatchable(gates, name, EnteredKey::Key(key)).or_else(|| literal_override_warning(key));
    let was_idle =
        |key| before.1.is_some_and(|it| it.spec.overrides.contains_key(key)) && warning(before.0, key).is_some();
    policy
        .spec
        .overrides
        .keys()
        .map(String::as_str)
        .filter(|key| !was_idle(*key))
        .filter_map(|key| warning(gates, key))
        .collect()
}

/// Returns this node's copies of the policies that a gate uses.
pub fn policies_of_gate(services: &Services, gate: &Gate) -> Vec<Policy> {
    let mut names: Vec<_> =
        gate.spec.routes.iter().flat_map(|route| &route.limits).map(|it| it.policy.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().filter_map(|name| services.node.cached_policy(name)).map(Arc::unwrap_or_clone).collect()
}

/// Returns the errors and the warnings about a policy and the limits of a gate that use it.
pub(crate) fn gate_mismatches(services: &Services, gate: &Gate, policy: &Policy) -> (Vec<String>, Vec<String>) {
    if !gate.spec.uses_policy(policy.name.as_str()) {
        return Default::default();
    }
    // The first policy of each name is used. Put the new version first, because this node's copy may be older.
    let policies = [vec![policy.clone()], policies_of_gate(services, gate)].concat();
    let found = gate.spec.policy_mismatches(&policies, |name| name == policy.name.as_str());
    let errors = found.errors.into_iter().map(|error| format!("{} {}", error.field, error.message));
    let in_gate = |why| format!("in the gate {:?}, {why}", gate.name.as_str());
    (errors.map(in_gate).collect(), found.warnings.into_iter().map(in_gate).collect())
}

/// Warns about exemptions and overrides whose keys no request at these gates can have.
pub fn unmatchable_key_warnings(gates: &[&Gate], policy: &Policy) -> Vec<String> {
    let (name, spec) = (policy.name.as_str(), &policy.spec);
    let exempt = spec.exempt.patterns().iter().map(|key| EnteredKey::Exemption(key));
    let overrides = spec.overrides.keys().map(|key| EnteredKey::Key(key));
    exempt.chain(overrides).filter_map(|named| unmatchable(gates, name, named)).take(FIELD_ERRORS_MAX).collect()
}

fn unmatchable(gates: &[&Gate], policy: &str, named: EnteredKey<'_>) -> Option<String> {
    let (what, key) = match named {
        EnteredKey::Exemption(key) => ("exemption", key),
        EnteredKey::Key(key) => ("override", key),
    };
    Some(format!(
        "the {what} {:?} of {policy:?} {}",
        truncate_for_error(key),
        unmatched_key_warning(gates, policy, named)?
    ))
}

/// Warns if the policy has recently denied an exempt address. That happens when middleware adds a scope to its keys,
/// which only shows in actual checks.
pub async fn denied_exemption_warning(services: &Services, policy: &Policy) -> Option<String> {
    policy.spec.exempt.patterns().iter().find(|pattern| parse_range(pattern).is_some())?;
    let selection = RefusalFilter { policy: Some(policy.name.to_string()), ..RefusalFilter::default() };
    let refusals = refusal_list::collect_refusals(services, &RefusalSearch { selection, ..RefusalSearch::default() })
        .await
        .ok()?
        .data;
    refusals.iter().find_map(|row| key_warnings::missed_exemption_warning(policy, &row.key))
}

/// Warns if no operational endpoint subscribes to the events that a quota is set to send. If the same change also
/// writes the endpoints, `planned` is used instead of the stored ones.
pub async fn unsubscribed_event_warnings(
    services: &Services,
    spec: &PolicySpec,
    planned: Option<&[EndpointSpec]>,
) -> Vec<String> {
    let has_thresholds = spec.kind.calendar().is_some_and(|calendar| !calendar.notify_at.is_empty());
    let asked = [
        ("notify_at", "limit.threshold.reached", has_thresholds),
        ("notify_below", "limit.credits.low", spec.notify_below() > 0),
    ];
    if asked.iter().all(|(.., is_asked)| !is_asked) {
        return Vec::new();
    }
    let endpoints = match planned {
        Some(planned) => Some(planned.to_vec()),
        None => operational_endpoints(services).await,
    };
    let Some(endpoints) = endpoints else { return Vec::new() };
    let has_subscriber = |event: &str| endpoints.iter().any(|it| !it.disabled && it.subscribes_to(event));
    let unsubscribed = asked.into_iter().filter(|(_, event, is_asked)| *is_asked && !has_subscriber(event));
    unsubscribed
        .map(|(field, event, _)| {
            format!("{field} tells nobody, because no operational endpoint gets {event}; create or enable one")
        })
        .collect()
}

async fn operational_endpoints(services: &Services) -> Option<Vec<EndpointSpec>> {
    let page = PageRequest { cursor: None, backwards: false, descending: false, limit: OPERATIONAL_ENDPOINTS_MAX };
    let query = WebhookQuery::Endpoints { app: AppRef::Operational, page };
    let found: ListPage<EndpointView> =
        run_query(services, query, Instant::now() + ENDPOINTS_QUERY_TIMEOUT).await.ok()?;
    Some(found.items.into_iter().map(|endpoint| endpoint.spec).collect())
}
