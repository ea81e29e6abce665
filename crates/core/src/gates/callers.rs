//! Who may call a route: which credentials it needs, and whether it admits callers without any.

use serde::{Deserialize, Serialize};

use super::{GateSpec, KeyPart, KeyTemplate, LimitSpec, RouteMatch, RouteSpec, key::KeyPlaceholder};
use crate::limits::{FieldError, PolicyName};

/// A route's permission for callers without credentials, who are counted by their address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anonymous {
    /// Their plan, under the limits that read the account or a claim.
    pub plan: Option<PolicyName>,
}

impl LimitSpec {
    fn reads_claims(&self) -> bool {
        self.templates().flat_map(KeyTemplate::placeholders).any(KeyPlaceholder::is_claim)
    }

    /// Returns whether the limit reads the account or a claim.
    pub(super) fn reads_caller(&self) -> bool {
        self.key.uses_part(&KeyPart::Account) || self.reads_claims()
    }
}

impl KeyPlaceholder {
    pub(super) fn is_claim(&self) -> bool {
        matches!(self.part, KeyPart::Claim(_))
    }
}

impl RouteSpec {
    pub(super) fn reads_account(&self) -> bool {
        self.idempotency.is_some() || self.limits.iter().any(|limit| limit.key.uses_part(&KeyPart::Account))
    }

    fn reads_claims(&self) -> bool {
        self.limits.iter().any(LimitSpec::reads_claims)
    }

    fn reads_optional_part(&self) -> bool {
        self.limits.iter().flat_map(|limit| limit.key.placeholders()).any(|slot| {
            matches!(slot.part, KeyPart::Header(_) | KeyPart::Query(_) | KeyPart::Cookie(_) | KeyPart::Body(_))
        })
    }

    /// Returns whether the route reads the account or a claim, and so needs credentials. Shadows count too, so that
    /// editing a policy never opens a route.
    pub fn reads_caller(&self) -> bool {
        self.reads_account() || self.reads_claims()
    }
}

impl GateSpec {
    /// Returns whether a route needs the caller's account. Without `jwt`, claims come with it from `identify`.
    pub(super) fn needs_account_for(&self, route: &RouteSpec) -> bool {
        route.reads_account() || (self.jwt.is_none() && route.reads_claims())
    }

    /// Returns whether a route needs claims, for its limits or for the account.
    pub(super) fn needs_claims_for(&self, route: &RouteSpec) -> bool {
        route.reads_claims()
            || (self.account_placeholder().is_some_and(KeyPlaceholder::is_claim) && route.reads_account())
    }

    /// Returns whether the gate has a way to authenticate callers which this route doesn't use, or an `account` that no
    /// route reads. The hash of an API key authenticates nobody.
    pub fn skips_authentication_on(&self, route: &RouteSpec) -> bool {
        let has_verified_account = self.options.identify.is_some()
            || self.account_placeholder().is_some_and(KeyPlaceholder::needs_trusted_proxy);
        let is_verified = self.needs_claims_for(route) || (has_verified_account && route.reads_account());
        let has_idle_account = self.account.is_some() && !self.routes.iter().any(RouteSpec::reads_account);
        (self.jwt.is_some() || self.options.identify.is_some() || has_idle_account)
            && !(is_verified || route.exempt || route.receive.is_some())
    }

    /// Returns an error for each route that lets anybody pass without saying so. Then removes `anonymous` from the
    /// routes that read no caller and no part that may be missing, where it is only that statement.
    pub fn take_anonymous_statements(&mut self) -> Vec<FieldError> {
        let is_silent =
            |(_, route): &(usize, &RouteSpec)| route.anonymous.is_none() && self.skips_authentication_on(route);
        let error = |(at, _)| FieldError {
            field: format!("routes[{at}]"),
            message: "verifies no credentials, because it reads no claim and no verified account; give it a limit \
                      by one of them, or anonymous: true if anybody may call it"
                .to_owned(),
        };
        let errors = self.routes.iter().enumerate().filter(is_silent).map(error).collect();
        let stated = self.routes.iter_mut().filter(|route| !route.reads_caller() && !route.reads_optional_part());
        stated.for_each(|route| route.anonymous = None);
        errors
    }
}

impl RouteMatch<'_, '_> {
    pub fn needs_account(&self) -> bool {
        self.routes().any(|route| self.gate.needs_account_for(route))
    }

    /// Returns whether the caller's claims are needed to plan the request's checks.
    pub fn reads_claims(&self) -> bool {
        self.routes().any(|route| self.gate.needs_claims_for(route))
    }

    /// Returns whether credentials are optional: some route reads them, and all that do admit anonymous callers.
    pub fn admits_anonymous_callers(&self) -> bool {
        self.routes().any(|route| route.anonymous.is_some() && route.reads_caller())
            && self.routes().all(|route| route.anonymous.is_some() || !route.reads_caller())
    }
}
