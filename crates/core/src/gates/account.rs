//! Finds the account of a request.

use super::{
    GateSpec, HashSecret, IdentifySpec, KeyPart, KeyTemplate, PlanError, RequestPartLookup, key::KeyPlaceholder,
    request_plan::find_part,
};
use crate::idempotency::Account;

impl GateSpec {
    /// Returns the part of a request that identifies the caller.
    pub fn credential_part(&self) -> Option<&KeyPart> {
        let template = self.options.identify.as_ref().map(|identify| &identify.credential).or(self.account.as_ref())?;
        Some(&template.only_placeholder()?.part)
    }

    /// Returns whether the account differs from the raw credential: it is the credential's hash, a JWT claim, or the
    /// result of `identify`.
    pub fn account_differs_from_credential(&self) -> bool {
        let slot = self.account.as_ref().and_then(KeyTemplate::only_placeholder);
        self.options.identify.is_some() || slot.is_some_and(|it| it.is_hashed() || matches!(it.part, KeyPart::Claim(_)))
    }

    /// Returns the gate's `identify` settings and the request's credential. Returns `None` if the gate has no
    /// `identify`, or the request has no credential.
    pub fn credential(
        &self,
        parts: &impl RequestPartLookup,
        secret: &HashSecret,
    ) -> Result<Option<(&IdentifySpec, String)>, PlanError> {
        let identify = self.options.identify.as_ref();
        let Some((identify, slot)) = identify.and_then(|it| Some((it, it.credential.only_placeholder()?))) else {
            return Ok(None);
        };
        let credential = find_part(parts, &slot.part)?.and_then(|value| slot.apply_filters(value, secret));
        Ok(credential.map(|credential| (identify, credential.into_owned())))
    }

    /// Returns the account that `identify` reported, or else the one from the gate's account template. A
    /// credential that the request has twice is an error of its own.
    pub fn account(&self, parts: &impl RequestPartLookup, secret: &HashSecret) -> Result<Account, PlanError> {
        if let Some(identity) = parts.identity() {
            return Ok(identity.account.clone());
        }
        self.credential(parts, secret)?;
        let slot = self.account_placeholder().ok_or(PlanError::NoAccount)?;
        // Any client can forge a header that isn't a secret, so it counts only if a trusted proxy sent the request.
        if slot.needs_trusted_proxy() && !parts.is_from_trusted_proxy() {
            return Err(PlanError::NoAccount);
        }
        match find_part(parts, &slot.part)?.and_then(|value| slot.apply_filters(value, secret)) {
            Some(value) => Account::parse(&value).map_err(PlanError::Account),
            None => Err(PlanError::NoAccount),
        }
    }

    pub(super) fn account_placeholder(&self) -> Option<&KeyPlaceholder> {
        self.account.as_ref().and_then(KeyTemplate::only_placeholder)
    }
}
