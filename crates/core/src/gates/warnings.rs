//! Warnings about gate settings that are valid, but probably not what their owner intended.

use super::{
    CostSource, GateSpec, KeyPart, KeyTemplate, RouteSpec,
    key::{Filter, KeyPlaceholder},
};

impl GateSpec {
    /// Returns a sentence for each setting that is valid, but probably not intended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(KeyPlaceholder { part, .. }) = self.account_placeholder().filter(|it| it.needs_trusted_proxy()) {
            warnings.push(format!(
                "account counts only from the proxies in http.trusted_proxies, and all other requests get 401; if it is the client's \
                 API key, write {{{part}|hash}}"
            ));
        }
        let has_scheme = |slot: &KeyPlaceholder| slot.is_authorization() && slot.filters == [Filter::Hash];
        if self.account.iter().flat_map(KeyTemplate::placeholders).any(has_scheme) {
            warnings.push(
                "account differs for \"Bearer KEY\" and \"bearer KEY\"; write {header.authorization|credential|hash}, which keeps the \
                 accounts of the first spelling"
                    .to_owned(),
            );
        }
        if self.jwt.as_ref().is_some_and(|jwt| jwt.audience.is_none()) {
            warnings.push(
                "jwt has no audience, so this gate also accepts tokens that were made for other services".to_owned(),
            );
        }
        warnings.extend(self.unused_credentials_warning());
        if self.options.key_header.is_some() && self.routes.iter().all(|route| route.idempotency.is_none()) {
            warnings.push("key_header has no effect, because no route has idempotency".to_owned());
        }
        if self.options.refusal.is_some() && self.options.identify.is_none() && self.limits().next().is_none() {
            warnings.push("refusal has no effect, because no route has limits".to_owned());
        }
        for (at, route) in self.routes.iter().enumerate() {
            if let Some(earlier) = self.routes[..at].iter().position(|earlier| earlier.makes_unreachable(route)) {
                warnings.push(format!("routes[{at}] never counts, because routes[{earlier}] fits all its requests"));
            }
            warnings.extend(route.parameter_notation_error().map(|problem| format!("routes[{at}].path {problem}")));
            for (number, limit) in route.limits.iter().enumerate() {
                warnings.extend(limit.key.placeholders().find(|slot| slot.is_secret() && !slot.is_hashed()).map(|KeyPlaceholder { part, .. }| {
                    format!(
                        "routes[{at}].limits[{number}].key is stored and shown to support as it is; if it is a secret, write \
                         {{{part}|hash}}"
                    )
                }));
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
            if route.idempotency.as_ref().is_some_and(|keyed| !keyed.events.is_empty() && !keyed.required) {
                warnings.push(format!(
                    "routes[{at}].idempotency.events are not published for a request without an {}; set \
                     required to true",
                    self.key_header()
                ));
            }
        }
        warnings
    }

    /// Returns a warning if `jwt` or `account` is configured but never used. A gate reads credentials only for the
    /// routes that need them.
    fn unused_credentials_warning(&self) -> Option<String> {
        const REMEDY: &str = "give a route idempotency, or a limit with {account} in its key";
        let needs_account = self.routes.iter().any(RouteSpec::needs_account);
        let of_limits = self.limits().flat_map(|limit| limit.templates()).flat_map(KeyTemplate::placeholders);
        let mut read = of_limits.chain(self.account_placeholder().filter(|_| needs_account));
        if self.jwt.is_some() && !read.any(|slot| matches!(slot.part, KeyPart::Claim(_))) {
            return Some(format!(
                "jwt verifies no token, because no route needs a claim; let account be {{claim.sub}}, and {REMEDY}"
            ));
        }
        (self.account.is_some() && !needs_account)
            .then(|| format!("account is never read, so requests without credentials pass; {REMEDY}"))
    }
}

impl RouteSpec {
    /// Returns whether this route matches every request that `later` matches.
    fn makes_unreachable(&self, later: &RouteSpec) -> bool {
        let has_methods = !later.methods.is_empty() && later.methods.iter().all(|method| self.methods.contains(method));
        (self.methods.is_empty() || has_methods) && self.path.covers(&later.path)
    }
}
