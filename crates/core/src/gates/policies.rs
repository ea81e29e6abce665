//! Validates the limits of a gate against their policies. Gates and policies are written separately, so a write to
//! either can cause a mismatch.

use super::{GateSpec, KeyPart, LimitSpec, RouteSpec, key::KeyPlaceholder};
use crate::limits::{FieldError, Policy, PolicyKind, PolicyName, PolicySpec};

/// The conflicts between a gate's limits and their policies.
#[derive(Debug, Default)]
pub struct PolicyMismatches {
    /// The conflicts that keep the gate from being stored.
    pub errors: Vec<FieldError>,
    /// The other conflicts. Each is a sentence that begins with the path of its field.
    pub warnings: Vec<String>,
}

impl GateSpec {
    /// Returns the conflicts of the limits whose policy name satisfies `is_chosen`. `policies` must list all existing
    /// policies.
    pub fn policy_mismatches(&self, policies: &[Policy], is_chosen: impl Fn(&str) -> bool) -> PolicyMismatches {
        let mut found = PolicyMismatches::default();
        let policy_of = |limit: &LimitSpec| policies.iter().find(|it| it.name == limit.policy).map(|it| &it.spec);
        for (number, route) in self.routes.iter().enumerate() {
            let all: Vec<_> = route.limits.iter().filter_map(|limit| Some((limit, policy_of(limit)?))).collect();
            for (at, limit) in route.limits.iter().enumerate().filter(|(_, it)| is_chosen(it.policy.as_str())) {
                let at = format!("routes[{number}].limits[{at}]");
                let error = |(field, message)| FieldError { field: format!("{at}.{field}"), message };
                let Some(policy) = policy_of(limit) else {
                    let why = format!("must be a policy that exists; there is no {:?} yet", limit.policy.as_str());
                    found.errors.push(error(("policy", why)));
                    continue;
                };
                found.errors.extend(limit.errors(policy).into_iter().map(error));
                let of_route = [
                    route.shadow_credentials_warning(limit, policy, &all),
                    shorter_timeout_warning(limit, policy, &all),
                ];
                let warnings = limit.warnings(policy).into_iter().chain(of_route.into_iter().flatten());
                found.warnings.extend(warnings.map(|why| format!("{at}.{why}")));
            }
            if let Some(plan) = route.anonymous.as_ref().and_then(|it| it.plan.as_ref()).map(PolicyName::as_str)
                && all.len() == route.limits.len()
                && !all.iter().any(|(limit, policy)| limit.reads_caller() && policy.plans.contains_key(plan))
            {
                let message = format!("must be true or a plan that exists; no policy of its limits has {plan:?}");
                found.errors.push(FieldError { field: format!("routes[{number}].anonymous"), message });
            }
            let holds_nothing =
                all.iter().all(|(limit, policy)| policy.kind.is_rate() && !limit.options.cost_depends_on_response());
            if route.timeouts.read_on_ms.is_some_and(|ms| ms > 0) && holds_nothing {
                found.warnings.push(format!(
                    "routes[{number}].read_on_ms has no effect without slots or a limit with settle or counts; remove it"
                ));
            }
        }
        found
    }

    pub fn uses_policy(&self, policy: &str) -> bool {
        self.limits().any(|limit| limit.policy.as_str() == policy)
    }
}

impl LimitSpec {
    /// Returns the fields that can't work with this policy or would do harm, each with the reason.
    fn errors(&self, policy: &PolicySpec) -> Vec<(&'static str, String)> {
        let (name, mut errors) = (self.policy.as_str(), Vec::new());
        if let Some(plan) = self.options.fixed_plan().filter(|plan| !policy.plans.contains_key(*plan)) {
            errors.push(("plan", format!("must be a plan that exists; {name:?} has no plan {plan:?}")));
        }
        if !policy.kind.is_rate() && !self.options.resets.is_empty() {
            errors.push(("resets", format!("is only for rates, and {name:?} has a quota or slots")));
        } else if policy.kind == PolicyKind::Slots
            && let Some(field) = self.options.field_needing_response()
        {
            errors.push((field, format!("is not for {name:?}, whose slots are freed whatever the answer is")));
        }
        // Only its owner can send an API key or a token, but anybody can send someone else's user name.
        let is_of_sender = |slot: &KeyPlaceholder| {
            matches!(slot.part, KeyPart::Client | KeyPart::Account | KeyPart::Claim(_)) || slot.is_secret()
        };
        if policy.ban_ms > 0
            && self.key.placeholders().any(|slot| slot.part.is_client_controlled())
            && !self.key.placeholders().any(is_of_sender)
        {
            errors.push(("key", format!(
                "lets a stranger ban anybody whose name they know, because {name:?} has ban_ms; write {}:{{client}}",
                self.key
            )));
        }
        errors
    }

    /// Returns the warnings about using this limit with this policy. Each begins with the name of its field.
    fn warnings(&self, policy: &PolicySpec) -> Vec<String> {
        let name = self.policy.as_str();
        let mut warnings: Vec<_> =
            self.never_admitted_warnings(policy).into_iter().map(|why| format!("cost {why}")).collect();
        if self.options.plan.is_some() && self.options.fixed_plan().is_none() && policy.plans.is_empty() {
            warnings.push(format!("plan has no effect, because {name:?} has no plans; give it some"));
        }
        warnings
    }
}

impl RouteSpec {
    /// Returns a warning if the route requires credentials only because of shadow limits. Shadows require them too, so
    /// that editing a policy never opens a route.
    fn shadow_credentials_warning(
        &self,
        limit: &LimitSpec,
        policy: &PolicySpec,
        all: &[(&LimitSpec, &PolicySpec)],
    ) -> Option<String> {
        let is_intended = self.idempotency.is_some()
            || self.anonymous.is_some()
            || all.iter().any(|(it, policy)| it.reads_caller() && !policy.is_shadow);
        (policy.is_shadow && limit.reads_caller() && !is_intended).then(|| {
            format!(
                "key needs credentials, so requests without them get 401, although {:?} is a shadow; if anybody may \
                 call the route, give it anonymous: true",
                limit.policy.as_str()
            )
        })
    }
}

/// Returns a warning if another limit of the route has a shorter timeout. A route's limits form one check, which uses
/// the shortest timeout. Shadows are checked separately.
fn shorter_timeout_warning(
    limit: &LimitSpec,
    policy: &PolicySpec,
    all: &[(&LimitSpec, &PolicySpec)],
) -> Option<String> {
    let (other, shortest) = all.iter().filter(|(_, it)| !it.is_shadow).min_by_key(|(_, it)| it.timeout_ms)?;
    (!policy.is_shadow && shortest.timeout_ms < policy.timeout_ms).then(|| {
        format!(
            "policy {:?} has a timeout_ms of {}, but the route waits only for the {} of {:?}; give them the same",
            limit.policy.as_str(),
            policy.timeout_ms,
            shortest.timeout_ms,
            other.policy.as_str()
        )
    })
}
