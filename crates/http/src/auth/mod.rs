//! Authentication: bearer tokens, their permissions, and a rate limit on invalid tokens.
//!
//! The input is a request's headers and its client's address. The result is a [`Caller`] with its permissions, or an
//! error. Only hashes of secrets are kept, and they are compared in constant time.

mod caller;
pub mod customer;
mod local;
mod wrong_tokens;

use std::{net::IpAddr, sync::Arc, time::Instant};

use arc_swap::ArcSwapOption;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use caller::Token;
pub use caller::{AccessRequirement, Caller};
pub use local::cross_site_header;
use onceward_core::webhooks::PortalTokenId;
use onceward_settings::{AuthSettings, SecretHash, TokenExpiry};
use subtle::ConstantTimeEq;
use tracing::{Span, warn};
use wrong_tokens::AuthFailureLimiter;

use crate::problem::{Code, Problem};

/// The header in which a proxy sends its own API token, because `Authorization` belongs to its client.
pub const PROXY_TOKEN_HEADER: HeaderName = HeaderName::from_static("onceward-authorization");

/// Identifies the caller of every request. Its tokens can be replaced while the node runs.
pub struct Authenticator {
    /// The configured API tokens. If there are none, programs on this machine may do everything (see [`local`]).
    tokens: ArcSwapOption<Vec<Arc<Token>>>,
    wrong_tokens: AuthFailureLimiter,
}

impl Authenticator {
    pub fn new(settings: &AuthSettings) -> Authenticator {
        let authenticator =
            Authenticator { tokens: ArcSwapOption::empty(), wrong_tokens: AuthFailureLimiter::new(Instant::now()) };
        authenticator.reload(settings);
        authenticator
    }

    /// Replaces the tokens with those of validated settings, for all later requests. If the settings have none, the old
    /// ones stay and the result is false, because a half-written file must not open the node to everybody.
    pub fn reload(&self, settings: &AuthSettings) -> bool {
        if settings.tokens.is_empty() {
            return self.tokens.load().is_none();
        }
        let tokens = settings.tokens.iter().map(|token| Arc::new(Token::from(token)));
        self.tokens.store(Some(tokens.collect::<Vec<_>>().into()));
        true
    }

    /// Returns whether this is one of the configured API tokens.
    pub fn has_token(&self, token: &str) -> bool {
        self.tokens
            .load()
            .as_deref()
            .is_some_and(|tokens| find_token_by_hash(tokens, &SecretHash::from_secret(token.as_bytes())).is_some())
    }

    /// Identifies the caller of a request. Later log lines about the request include the token's name.
    pub fn identify(&self, headers: &HeaderMap, client: IpAddr) -> Result<Caller, Problem> {
        let tokens = self.tokens.load();
        let Some(tokens) = tokens.as_deref() else {
            return local::reject_browser_request(headers).map(|()| Caller::default());
        };
        let Some(presented) = bearer_token(headers) else {
            return Err(Problem::new(Code::Unauthorized, "this needs a token: Authorization: Bearer TOKEN"));
        };
        let Some(token) = find_token_by_hash(tokens, &SecretHash::from_secret(presented)) else {
            return Err(self.reject_invalid_token(client));
        };
        Span::current().record("token", &token.name);
        if token.expires_at.is_some_and(TokenExpiry::has_passed) {
            return Err(Problem::new(Code::Unauthorized, "the token has expired"));
        }
        Ok(Caller::from_token(token.clone()))
    }

    /// Counts an invalid token and returns the error for it. An address that keeps sending them gets a 429.
    pub fn reject_invalid_token(&self, client: IpAddr) -> Problem {
        let Err(throttled) = self.wrong_tokens.record_failure(client, Instant::now()) else {
            return Problem::new(Code::Unauthorized, "the token is wrong");
        };
        if throttled.should_warn {
            warn!(%client, "many wrong tokens come from this address");
        }
        let detail = "the token is wrong, and so were many others from this address: wait before you try another one";
        Problem { retry_after_ms: Some(throttled.wait.as_millis() as u64), ..Problem::new(Code::RateLimited, detail) }
    }
}

/// Returns the headers with which a proxy would have authenticated a request of its own. The headers that its client
/// sent say nothing about the proxy.
pub(crate) fn proxy_auth_headers(headers: &HeaderMap) -> HeaderMap {
    let own = |name: HeaderName, value: Option<&HeaderValue>| value.cloned().map(|value| (name, value));
    [own(header::AUTHORIZATION, headers.get(PROXY_TOKEN_HEADER)), own(header::HOST, headers.get(header::HOST))]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the bearer token if it has the prefix of a customer's portal token.
pub fn portal_token(headers: &HeaderMap) -> Option<&str> {
    str::from_utf8(bearer_token(headers)?).ok().filter(|token| token.starts_with(PortalTokenId::PREFIX))
}

/// Finds the token with this hash. It compares all tokens, even after a match, so that the timing reveals nothing.
fn find_token_by_hash<'a>(tokens: &'a [Arc<Token>], presented: &SecretHash) -> Option<&'a Arc<Token>> {
    tokens
        .iter()
        .fold(None, |found, token| if bool::from(token.hash.0.ct_eq(&presented.0)) { Some(token) } else { found })
}

/// Returns the token in `Authorization: Bearer TOKEN`. If the header occurs twice, both are ignored.
fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let value = values.next()?.as_bytes();
    if values.next().is_some() {
        return None;
    }
    let (scheme, token) = value.split_at_checked("Bearer ".len())?;
    let token = token.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"Bearer ") && !token.is_empty()).then_some(token)
}

#[cfg(test)]
mod tests {
    use onceward_settings::{Permission, Role, Secret, TokenSettings};

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn token(name: &str, role: Role) -> TokenSettings {
        TokenSettings {
            name: name.to_owned(),
            secret: Some(Secret::new(format!("secret-of-{name}"))),
            role: Some(role),
            ..TokenSettings::default()
        }
    }

    fn authenticator() -> Authenticator {
        Authenticator::new(&AuthSettings { tokens: vec![token("admin", Role::Admin), token("service", Role::Service)] })
    }

    fn with(authorization: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, HeaderValue::from_str(authorization).expect("valid"));
        headers
    }

    fn code<T>(result: Result<T, Problem>) -> Option<Code> {
        result.err().map(|problem| problem.code)
    }

    #[test]
    fn a_missing_or_wrong_token_is_unauthorized() {
        let authenticator = authenticator();
        let wrong = [
            "Bearer ",
            "Bearer",
            "Basic c2VjcmV0",
            "Bearer secret-of-admi",
            "Bearer secret-of-adminn",
            "secret-of-admin",
        ];
        for authorization in wrong {
            let result = authenticator.identify(&with(authorization), CLIENT);
            assert_eq!(code(result), Some(Code::Unauthorized), "{authorization}");
        }
        assert_eq!(code(authenticator.identify(&HeaderMap::new(), CLIENT)), Some(Code::Unauthorized));
        let mut twice = with("Bearer secret-of-admin");
        twice.append(header::AUTHORIZATION, HeaderValue::from_static("Bearer secret-of-admin"));
        assert_eq!(code(authenticator.identify(&twice, CLIENT)), Some(Code::Unauthorized));
    }

    #[test]
    fn token_configured_by_hash_is_accepted_until_it_expires() {
        let expiring = |name: &str, at: &str| TokenSettings {
            secret: None,
            secret_sha256: Some(SecretHash::from_secret(format!("secret-of-{name}").as_bytes())),
            expires_at: Some(TokenExpiry::parse(at).expect("valid")),
            ..token(name, Role::Service)
        };
        let tokens = vec![expiring("old", "2026-01-01T00:00:00Z"), expiring("new", "9999-01-01T00:00:00Z")];
        let authenticator = Authenticator::new(&AuthSettings { tokens });
        let old = authenticator.identify(&with("Bearer secret-of-old"), CLIENT).expect_err("it has expired");
        assert_eq!((old.code, old.detail.as_str()), (Code::Unauthorized, "the token has expired"));
        assert_eq!(code(authenticator.identify(&with("Bearer secret-of-new"), CLIENT)), None);
    }

    #[test]
    fn everything_is_allowed_until_a_reload_adds_tokens() {
        let authenticator = Authenticator::new(&AuthSettings::default());
        let anybody = authenticator.identify(&HeaderMap::new(), CLIENT).expect("no token is asked for");
        assert!(
            Permission::ALL
                .iter()
                .all(|permission| anybody.check_access(AccessRequirement::Unbound(*permission)).is_ok())
        );
        assert!(authenticator.reload(&AuthSettings { tokens: vec![token("admin", Role::Admin)] }));
        assert_eq!(code(authenticator.identify(&HeaderMap::new(), CLIENT)), Some(Code::Unauthorized));
        // A reload without tokens changes nothing.
        assert!(!authenticator.reload(&AuthSettings::default()));
        assert_eq!(code(authenticator.identify(&HeaderMap::new(), CLIENT)), Some(Code::Unauthorized));
        assert_eq!(code(authenticator.identify(&with("bearer secret-of-admin"), CLIENT)), None);
    }

    #[test]
    fn invalid_tokens_are_rate_limited_but_a_valid_one_always_passes() {
        let authenticator = authenticator();
        let codes = (0..200).map(|_| code(authenticator.identify(&with("Bearer guess-guess"), CLIENT)));
        assert_eq!(codes.last(), Some(Some(Code::RateLimited)));
        // A valid token that the node hasn't seen yet still passes, although it comes from the same address.
        assert_eq!(code(authenticator.identify(&with("Bearer secret-of-service"), CLIENT)), None);
        assert_eq!(code(authenticator.identify(&HeaderMap::new(), CLIENT)), Some(Code::Unauthorized));
    }
}
