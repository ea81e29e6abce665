//! The caller of a request: the permissions of its token, and whose data it may access.

use std::sync::Arc;

use onceward_core::{
    audit::Actor,
    idempotency::Account,
    limits::Policy,
    webhooks::{EventTypeSpec, Name, PortalTokenId, PortalTokenView},
};
use onceward_settings::{Permission, SecretHash, TokenExpiry, TokenSettings};

use super::customer::audit_name;
use crate::problem::{Code, Problem};

/// What an operation requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessRequirement {
    /// No token is required.
    Open,
    /// Any valid token.
    AnyToken,
    /// A token with this permission. It may be bound to an account, so the handler must check whose data the request is
    /// about.
    Permission(Permission),
    /// Like [`AccessRequirement::Permission`], but customers with a portal token may also call it, for their own endpoints.
    Customer(Permission),
    /// Like [`AccessRequirement::Permission`], for a proxy that asks whether its client's request may pass. See
    /// [`super::PROXY_TOKEN_HEADER`].
    Proxy(Permission),
    /// A token with this permission that is not bound to an account, because the operation concerns all accounts.
    Unbound(Permission),
    /// Like [`AccessRequirement::Unbound`], with either of these permissions.
    Either(Permission, Permission),
    /// A token with this permission or with `support`. Unlike with [`AccessRequirement::Either`], it may be bound to an account.
    OrSupport(Permission),
}

impl From<Permission> for AccessRequirement {
    fn from(permission: Permission) -> AccessRequirement {
        AccessRequirement::Permission(permission)
    }
}

/// An API token from the settings, or a customer's portal token.
#[derive(Debug)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) hash: SecretHash,
    permissions: Vec<Permission>,
    /// If set, the token is for this account only.
    account: Option<Account>,
    pub(super) expires_at: Option<TokenExpiry>,
    /// Set for a customer's portal token, which is not in the settings.
    portal: Option<PortalSession>,
}

/// The id and the feature flags of a customer's portal token.
#[derive(Debug)]
struct PortalSession {
    id: PortalTokenId,
    feature_flags: Vec<Name>,
}

impl From<&TokenSettings> for Token {
    fn from(settings: &TokenSettings) -> Token {
        let account = settings.account.as_deref();
        Token {
            name: settings.name.clone(),
            hash: settings.hash().expect("checked settings have a secret for each token"),
            permissions: settings.rights().to_vec(),
            account: account.map(|name| Account::parse(name).expect("checked settings have valid accounts")),
            expires_at: settings.expires_at,
            portal: None,
        }
    }
}

/// The authenticated caller of a request. The default value may do everything, and is used on a node without tokens.
#[derive(Debug, Clone, Default)]
pub struct Caller(Option<Arc<Token>>);

impl Caller {
    pub(super) fn from_token(token: Arc<Token>) -> Caller {
        Caller(Some(token))
    }

    /// Returns the caller for an authenticated portal token.
    pub fn from_portal_token(id: PortalTokenId, token: PortalTokenView) -> Caller {
        let account = token.app.account();
        Caller::from_token(Arc::new(Token {
            name: "portal".to_owned(),
            hash: SecretHash(token.hash),
            permissions: vec![Permission::Webhooks, Permission::Publish],
            account: Some(Account::parse(&account).expect("an application's name is an account's name")),
            expires_at: None,
            portal: Some(PortalSession { id, feature_flags: token.feature_flags }),
        }))
    }

    fn portal(&self) -> Option<&PortalSession> {
        self.0.as_ref()?.portal.as_ref()
    }

    /// Returns the id of the portal token that the request was made with, if any.
    pub fn portal_token_id(&self) -> Option<PortalTokenId> {
        Some(self.portal()?.id)
    }

    /// Returns the caller as the audit log names it.
    pub(crate) fn audit_actor(&self) -> Actor {
        let Some(token) = &self.0 else { return Actor::Anybody };
        let account = token.account.as_ref().map(|account| account.as_str().to_owned());
        match &token.portal {
            Some(portal) => Actor::Customer { link: audit_name(portal.id), account: account.unwrap_or_default() },
            None => Actor::Token { name: token.name.clone(), account },
        }
    }

    /// Returns whether the caller may see an event type. Customers don't see types with a feature flag that their token
    /// lacks.
    pub fn may_see_event_type(&self, event_type: &EventTypeSpec) -> bool {
        let (Some(portal), Some(flag)) = (self.portal(), &event_type.feature_flag) else { return true };
        portal.feature_flags.contains(flag)
    }

    pub fn check_access(&self, access: AccessRequirement) -> Result<(), Problem> {
        match access {
            AccessRequirement::Open | AccessRequirement::AnyToken => Ok(()),
            AccessRequirement::Customer(permission) => self.check_permission(permission),
            _ if self.portal().is_some() => {
                Err(Problem::new(Code::Forbidden, "this token is for the endpoints of one application"))
            }
            AccessRequirement::Permission(permission) | AccessRequirement::Proxy(permission) => {
                self.check_permission(permission)
            }
            AccessRequirement::Unbound(permission) => {
                self.check_permission(permission).and_then(|()| self.require_no_bound_account())
            }
            AccessRequirement::OrSupport(permission) => {
                self.check_permission(Permission::Support).or_else(|_| self.check_permission(permission))
            }
            AccessRequirement::Either(one, other) => {
                self.check_access(AccessRequirement::Unbound(if self.check_permission(other).is_ok() {
                    other
                } else {
                    one
                }))
            }
        }
    }

    /// Returns the account that the caller's token is bound to, if any.
    pub fn bound_to(&self) -> Option<&Account> {
        self.0.as_ref()?.account.as_ref()
    }

    pub fn check_permission(&self, permission: Permission) -> Result<(), Problem> {
        match &self.0 {
            Some(token) if !token.permissions.contains(&permission) => {
                Err(Problem::new(Code::Forbidden, format!("this token lacks the right {:?}", permission.as_str())))
            }
            _ => Ok(()),
        }
    }

    fn require_no_bound_account(&self) -> Result<(), Problem> {
        match self.bound_to() {
            Some(_) => Err(Problem::new(
                Code::Forbidden,
                "this token is bound to one account, and the operation concerns all accounts",
            )),
            None => Ok(()),
        }
    }

    /// Checks that the caller may access this account. Call it before anything else is checked.
    pub fn check_account(&self, name: &str) -> Result<(), Problem> {
        match self.bound_to() {
            Some(account) if account.as_str() != name => {
                Err(Problem::new(Code::Forbidden, "this token is bound to another account"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the caller may use this bucket. A token that is bound to an account can't use an inline rate,
    /// because it could then choose its own limit, and create any number of buckets.
    pub fn check_bucket(&self, policy: &str, key: &str) -> Result<(), Problem> {
        if self.bound_to().is_some() && Policy::rate_from_implicit_name(policy).is_some() {
            let detail = "this token is bound to one account, so it must name a stored policy instead of a rate";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        self.check_limit_key(key)
    }

    /// Checks that the caller may use this rate-limit key. If the token is bound to an account, the key must begin with
    /// the account's name.
    pub fn check_limit_key(&self, key: &str) -> Result<(), Problem> {
        let Some(account) = self.bound_to() else { return Ok(()) };
        let own = limit_key_prefix(account);
        let is_own = key.strip_prefix(&own).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'));
        if is_own {
            return Ok(());
        }
        let detail =
            format!("this token is bound to one account: the keys of its limits are {own:?}, and all that begin with");
        Err(Problem::new(Code::Forbidden, format!("{detail} {:?}", format!("{own}:"))))
    }
}

/// Escapes an account's name for use as the prefix of rate-limit keys. A colon ends the prefix, so colons are escaped
/// to keep account `a` out of the keys of account `a:b`.
fn limit_key_prefix(account: &Account) -> String {
    account.as_str().replace('%', "%25").replace(':', "%3A")
}

#[cfg(test)]
mod tests {
    use onceward_settings::Secret;

    use super::*;

    fn bound_to(account: &str) -> Caller {
        let settings = TokenSettings {
            secret: Some(Secret::new("a secret")),
            account: Some(account.to_owned()),
            ..TokenSettings::default()
        };
        Caller::from_token(Arc::new(Token::from(&settings)))
    }

    #[test]
    fn no_limit_key_is_accessible_to_two_accounts() {
        let accounts = ["a", "a:b", "a%3Ab", "a%", "a%25", "ab", ":", "%3A"];
        let keys = ["a", "a:", "a:b", "a%3Ab", "a%3Ab:x", "a%253Ab", "a%25", "a%25:1", "a%2525", "ab", "%3A", "%253A:"];
        for key in keys {
            let owners = accounts.iter().filter(|account| bound_to(account).check_limit_key(key).is_ok());
            assert_eq!(owners.count(), 1, "{key}");
        }
        for key in ["", "b", "A", " a", "a ", "%", "a;b", "x:a"] {
            assert!(accounts.iter().all(|account| bound_to(account).check_limit_key(key).is_err()), "{key}");
        }
    }
}
