//! Warnings about gate settings that do no harm, but are probably not what their owner intended.

use super::{CostSource, GateSpec, key::KeyPlaceholder};

impl GateSpec {
    /// Returns a sentence for each setting that is probably not intended. If an earlier release has stored the gate,
    /// they begin with the reasons for which a write of it would be refused.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings =
            Vec::from_iter(self.check().iter().map(|error| format!("{} {}", error.field, error.message)));
        warnings.extend(self.credential_hazards());
        if let Some(KeyPlaceholder { part, .. }) = self.account_placeholder().filter(|it| it.needs_trusted_proxy()) {
            warnings.push(format!(
                "account counts only from the proxies in http.trusted_proxies, and all other requests get 401; if it is the client's \
                 API key, write {{{part}|hash}}"
            ));
        }
        if self.jwt.as_ref().is_some_and(|jwt| jwt.audience.is_none()) {
            warnings.push("jwt has no audience, so each token that has an aud gets 401".to_owned());
        }
        warnings.extend(self.unused_credentials_warning());
        if self.options.refusal.is_some() && self.options.identify.is_none() && self.limits().next().is_none() {
            warnings.push("refusal has no effect, because no route has limits".to_owned());
        }
        for (at, route) in self.routes.iter().enumerate() {
            if let Some(earlier) = self.earlier_route_that_covers(at).filter(|_| route.exempt) {
                warnings.push(format!("routes[{at}] never counts, because routes[{earlier}] fits all its requests"));
            }
            let is_silent = route.limits.iter().all(|limit| limit.options.tokens.background.is_none());
            let of_openai = route.limits.iter().position(|limit| limit.options.settle == Some(CostSource::OpenAi));
            warnings.extend(of_openai.filter(|_| is_silent).map(|number| {
                format!(
                    "routes[{at}].limits[{number}] lacks background: a call with \"background\": true reports no usage, \
                     and pays only cost; set it to false to refuse such calls, or to true to allow them"
                )
            }));
            if route.idempotency.as_ref().is_some_and(|keyed| !keyed.frees.contains(&429)) {
                warnings.push(format!(
                    "routes[{at}].idempotency.frees lacks 429, so a 429 of the upstream is stored, and every retry gets it"
                ));
            }
        }
        warnings
    }

    /// Returns a warning if `jwt` or `account` is configured but never used. A gate reads credentials only for the
    /// routes that need them.
    fn unused_credentials_warning(&self) -> Option<String> {
        const REMEDY: &str = "give a route idempotency, or a limit with {account} in its key";
        if self.jwt.is_some() && !self.routes.iter().any(|route| self.needs_claims_for(route)) {
            return Some(format!(
                "jwt verifies no token, because no route needs a claim; let account be {{claim.sub}}, and {REMEDY}"
            ));
        }
        (self.account.is_some() && !self.routes.iter().any(|route| route.reads_account()))
            .then(|| format!("account is never read, because all routes are open; {REMEDY}"))
    }
}
