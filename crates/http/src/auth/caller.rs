//! The caller of a request: what its token may do, and whose data it may access.

use std::sync::Arc;

use onceward_core::{
    audit::Actor,
    idempotency::Account,
    limits::Policy,
    webhooks::{EventTypeSpec, Name, PortalTokenId, PortalTokenView},
};
use onceward_settings::{Expiry, Right, SecretHash, TokenSettings};

use super::customer::link_name;
use crate::problem::{Code, Problem};

/// What an operation requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Nothing, not even a token.
    Open,
    /// Any token.
    AnyToken,
    /// A token with this right. It may be bound to an account: the handler checks whose data the request is about.
    Right(Right),
    /// Like [`Access::Right`]. Customers may use it, too, for their own endpoints.
    Customer(Right),
    /// Like [`Access::Right`], for a proxy that asks about a request of its client. See [`super::OWN_AUTHORIZATION`].
    Proxy(Right),
    /// A token with this right that is bound to no account, because the operation concerns all accounts.
    Unbound(Right),
    /// Like [`Access::Unbound`], with either of these rights.
    Either(Right, Right),
    /// A token with this right or with `support`. Unlike with [`Access::Either`], it may be bound to an account.
    OrSupport(Right),
}

impl From<Right> for Access {
    fn from(right: Right) -> Access {
        Access::Right(right)
    }
}

/// A configured token.
#[derive(Debug)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) hash: SecretHash,
    rights: Vec<Right>,
    /// If set, the token is for this account only.
    account: Option<Account>,
    pub(super) expires_at: Option<Expiry>,
    /// Set if it is a customer's token, which comes from the portal and not from the configuration.
    portal: Option<Portal>,
}

/// A customer's token.
#[derive(Debug)]
struct Portal {
    id: PortalTokenId,
    feature_flags: Vec<Name>,
}

impl From<&TokenSettings> for Token {
    fn from(settings: &TokenSettings) -> Token {
        let account = settings.account.as_deref();
        Token {
            name: settings.name.clone(),
            hash: settings.hash().expect("checked settings have a secret for each token"),
            rights: settings.rights().to_vec(),
            account: account.map(|name| Account::parse(name).expect("checked settings have valid accounts")),
            expires_at: settings.expires_at,
            portal: None,
        }
    }
}

/// The caller of a request. The default is a caller of a node without tokens, who may do everything.
#[derive(Debug, Clone, Default)]
pub struct Caller(Option<Arc<Token>>);

impl Caller {
    pub(super) fn with(token: Arc<Token>) -> Caller {
        Caller(Some(token))
    }

    /// A customer, whose token was recognised.
    pub fn customer(id: PortalTokenId, token: PortalTokenView) -> Caller {
        let account = token.app.account();
        Caller::with(Arc::new(Token {
            name: "portal".to_owned(),
            hash: SecretHash(token.hash),
            rights: vec![Right::Webhooks, Right::Publish],
            account: Some(Account::parse(&account).expect("an application's name is an account's name")),
            expires_at: None,
            portal: Some(Portal { id, feature_flags: token.feature_flags }),
        }))
    }

    fn portal(&self) -> Option<&Portal> {
        self.0.as_ref()?.portal.as_ref()
    }

    /// The customer's token that the request was made with.
    pub fn portal_token(&self) -> Option<PortalTokenId> {
        Some(self.portal()?.id)
    }

    /// Returns the caller as the audit log names it.
    pub(crate) fn actor(&self) -> Actor {
        let Some(token) = &self.0 else { return Actor::Anybody };
        let account = token.account.as_ref().map(|account| account.as_str().to_owned());
        match &token.portal {
            Some(portal) => Actor::Customer { link: link_name(portal.id), account: account.unwrap_or_default() },
            None => Actor::Token { name: token.name.clone(), account },
        }
    }

    /// Whether an event type is shown. Customers don't see those with a flag that their token lacks.
    pub fn sees(&self, event_type: &EventTypeSpec) -> bool {
        let (Some(portal), Some(flag)) = (self.portal(), &event_type.feature_flag) else { return true };
        portal.feature_flags.contains(flag)
    }

    pub fn check_access(&self, access: Access) -> Result<(), Problem> {
        match access {
            Access::Open | Access::AnyToken => Ok(()),
            Access::Customer(right) => self.check_right(right),
            _ if self.portal().is_some() => {
                Err(Problem::new(Code::Forbidden, "this token is for the endpoints of one application"))
            }
            Access::Right(right) | Access::Proxy(right) => self.check_right(right),
            Access::Unbound(right) => self.check_right(right).and_then(|()| self.check_unbound()),
            Access::OrSupport(right) => self.check_right(Right::Support).or_else(|_| self.check_right(right)),
            Access::Either(one, other) => {
                self.check_access(Access::Unbound(if self.check_right(other).is_ok() { other } else { one }))
            }
        }
    }

    /// The account that the caller's token is bound to, if it is.
    pub fn bound_to(&self) -> Option<&Account> {
        self.0.as_ref()?.account.as_ref()
    }

    pub fn check_right(&self, right: Right) -> Result<(), Problem> {
        match &self.0 {
            Some(token) if !token.rights.contains(&right) => {
                Err(Problem::new(Code::Forbidden, format!("this token lacks the right {:?}", right.as_str())))
            }
            _ => Ok(()),
        }
    }

    fn check_unbound(&self) -> Result<(), Problem> {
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

    /// Checks that the caller may use this bucket. A bound token can't bring its own rate: it could choose its limit,
    /// and make buckets without end.
    pub fn check_bucket(&self, policy: &str, key: &str) -> Result<(), Problem> {
        if self.bound_to().is_some() && Policy::rate_in_name(policy).is_some() {
            let detail = "this token is bound to one account, so it must name a stored policy instead of a rate";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        self.check_limit_key(key)
    }

    /// Checks that the caller may use limits with this key. With a bound token, the key must begin with the account's
    /// name.
    pub fn check_limit_key(&self, key: &str) -> Result<(), Problem> {
        let Some(account) = self.bound_to() else { return Ok(()) };
        let own = in_limit_keys(account);
        let is_own = key.strip_prefix(&own).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'));
        if is_own {
            return Ok(());
        }
        let detail =
            format!("this token is bound to one account: the keys of its limits are {own:?}, and all that begin with");
        Err(Problem::new(Code::Forbidden, format!("{detail} {:?}", format!("{own}:"))))
    }
}

/// An account's name as it is written in the keys of limits. A colon ends it, so that account `a` never gets at the
/// keys of account `a:b`.
fn in_limit_keys(account: &Account) -> String {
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
        Caller::with(Arc::new(Token::from(&settings)))
    }

    #[test]
    fn no_two_accounts_have_a_key_of_limits_in_common() {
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
