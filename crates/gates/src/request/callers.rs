//! Finds out who sends a request: it verifies the JWT or looks up the API key, as far as the route needs them.

use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, TRANSFER_ENCODING};
use onceward_core::{
    gates::{KeyPart, PathPattern, RequestPartLookup, RouteMatch},
    idempotency::Account,
};
use onceward_http::problem::Problem;
use url::Url;

use super::{
    context::{RequestContext, with_parser_guess_hint},
    cors,
    parts::RequestParts,
};

impl RequestContext<'_> {
    /// Returns the caller's account, regardless of the route, or `None` if the credentials are missing or invalid.
    pub async fn account(&self) -> Result<Option<Account>, Problem> {
        let (spec, secret) = (&self.gate.spec, self.hash_secret());
        let mut parts = RequestParts::new(self.head, self.sender, &[]);
        if let Some(jwt) = spec.jwt.as_ref().filter(|_| matches!(spec.credential_part(), Some(KeyPart::Claim(_)))) {
            parts.claims = self.gateway.tokens.verified_claims(jwt, &self.head.headers).await?;
        }
        if let Ok(Some((identify, credential))) = spec.credential(&parts, secret) {
            parts.identity = self.gateway.identities.identify(self, identify, credential, false).await?;
        }
        Ok(spec.account(&parts, secret).ok())
    }

    /// Adds the caller's identity and claims to `parts`. Wrong credentials add nothing, and fail the plan later.
    /// `refreshes` asks `identify` again, although its result is cached.
    pub(super) async fn authenticate(
        &self,
        matched: &RouteMatch<'_, '_>,
        parts: &mut RequestParts<'_>,
        refreshes: bool,
    ) -> Result<(), Problem> {
        let spec = &self.gate.spec;
        parts.is_anonymous = self.passes_as_anonymous(matched, parts);
        if parts.is_anonymous {
            return Ok(());
        }
        if let Some(jwt) = spec.jwt.as_ref().filter(|_| matched.reads_claims()) {
            parts.claims = Box::pin(self.gateway.tokens.verified_claims(jwt, &self.head.headers))
                .await
                .map_err(|problem| with_parser_guess_hint(!matched.without_guesses().reads_claims(), problem))?;
        }
        if matched.needs_account()
            && let Ok(Some((identify, credential))) = spec.credential(parts, self.hash_secret())
        {
            let blame = |problem| with_parser_guess_hint(!matched.without_guesses().needs_account(), problem);
            let identities = &self.gateway.identities;
            let identity = Box::pin(identities.identify(self, identify, credential, refreshes)).await;
            // Unknown API keys are limited by address.
            if !matches!(identity, Ok(Some(_))) {
                self.sender.require_known_client()?;
            }
            parts.identity = identity.map_err(blame)?;
            if let Some(identity) = parts.identity.as_ref().filter(|_| spec.jwt.is_none() && matched.reads_claims()) {
                parts.claims = Some(identities.claims_of(self, identify, identity).map_err(blame)?);
            }
        }
        Ok(())
    }

    /// Returns whether the request has none of the credentials that its route reads, and may pass without them.
    fn passes_as_anonymous(&self, matched: &RouteMatch<'_, '_>, parts: &RequestParts<'_>) -> bool {
        let (spec, headers) = (&self.gate.spec, &self.head.headers);
        if !matched.admits_anonymous_callers() {
            return false;
        }
        let has_token = spec.jwt.is_some()
            && matched.reads_claims()
            && headers.get_all(AUTHORIZATION).iter().any(|it| !it.is_empty());
        let has_account =
            matched.needs_account() && spec.credential_part().is_some_and(|part| parts.value(part) != Ok(None));
        // An idempotency key belongs to an account.
        let uses_key =
            matched.idempotency().is_some_and(|keyed| keyed.required || headers.contains_key(spec.key_header()));
        !has_token && !has_account && !uses_key && cors::preflight_method(self.head).is_none()
    }

    /// Returns whether the request would reach the gate's own `identify` URL, which tells whose an API key is. A server
    /// may have several host names, so an explicit port that matches is enough to count as the same server.
    pub(super) fn would_call_identify(&self, matched: &RouteMatch<'_, '_>) -> bool {
        let (spec, headers) = (&self.gate.spec, &self.head.headers);
        // The API key is in the body, which some handlers read under any method.
        let has_body =
            || headers.contains_key(TRANSFER_ENCODING) || headers.get(CONTENT_LENGTH).is_some_and(|it| it != "0");
        let identify = spec.options.identify.as_ref().filter(|_| has_body());
        let Some(url) = identify.and_then(|identify| Url::parse(&identify.url).ok()) else { return false };
        let is_same =
            |server: Url| server.port() == url.port() && (url.port().is_some() || server.host() == url.host());
        matched.route.receive.is_none()
            && PathPattern::parse(url.path()).is_ok_and(|path| matched.may_mean_path(&path))
            && spec.upstream_urls().flat_map(Url::parse).any(is_same)
    }
}
