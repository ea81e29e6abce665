//! Finds the settings with which a gate could run, but would lose an event, bill wrongly, expose a secret or leave a
//! route unprotected.

use super::{
    GateSpec, KeyTemplate, RouteSpec,
    bounds::ROUTES_MAX,
    key::{Filter, KeyPlaceholder},
};
use crate::limits::FieldError;

impl GateSpec {
    /// Returns a sentence for each template that mishandles a credential. The remedy may give customers new keys,
    /// without their plans and credits, so a gate that has such a template can still be edited.
    pub fn credential_hazards(&self) -> Vec<String> {
        let mut hazards = Vec::new();
        let has_scheme = |slot: &&KeyPlaceholder| slot.is_authorization() && slot.filters == [Filter::Hash];
        hazards.extend(self.account_placeholder().filter(has_scheme).map(|_| {
            "account differs for \"Bearer KEY\" and \"bearer KEY\"; write {header.authorization|credential|hash}, which \
             keeps the accounts of the first spelling"
                .to_owned()
        }));
        let keys = self.account.iter().chain(self.limits().map(|limit| &limit.key));
        for slot in keys.flat_map(KeyTemplate::placeholders).filter(|slot| slot.is_secret() && !slot.is_hashed()) {
            let part = &slot.part;
            let hazard = format!(
                "{{{part}}} is stored and shown to support as it is; write {{{part}|hash}}, whose keys start without \
                 plans and credits"
            );
            if !hazards.contains(&hazard) {
                hazards.push(hazard);
            }
        }
        hazards
    }

    /// Returns a sentence for each route that had methods in `before` and has none now, if that takes requests from the
    /// limits of a later route.
    pub fn widened_route_hazards(&self, before: &GateSpec) -> Vec<String> {
        let hazard = |(at, route): (usize, &RouteSpec)| {
            let was_narrower =
                before.routes.iter().filter(|it| it.path == route.path).map(|it| !it.methods.is_empty()).min()?;
            let is_widened = was_narrower && route.methods.is_empty() && route.idempotency.is_some();
            let rest = if is_widened { &self.routes[at + 1..] } else { &[] };
            // The requests with other methods went no further than to the first route that takes them all.
            let last = rest.iter().position(|it| it.methods.is_empty() && it.path.covers(&route.path));
            let later = rest.iter().take(last.map_or(rest.len(), |last| last + 1)).find(|later| {
                (later.methods.is_empty() || later.methods.iter().any(|it| it != "POST" && it != "PATCH"))
                    && later.path.overlaps(&route.path)
                    && later.limits.iter().any(|limit| !route.limits.contains(limit))
            })?;
            Some(format!(
                "the route {} has no methods, so it takes GET, PUT and DELETE from the limits of {}; give it methods: \
                 [POST, PATCH], or those limits",
                route.path, later.path
            ))
        };
        self.routes.iter().enumerate().filter_map(hazard).collect()
    }

    /// Returns the hazards that have a harmless remedy, and so are always refused.
    pub(super) fn hazards(&self) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut add = |field: String, message: String| errors.push(FieldError { field, message });
        if self.options.key_header.is_some() && self.routes.iter().all(|route| route.idempotency.is_none()) {
            add("key_header".to_owned(), "protects no request; give a route idempotency, or leave it out".to_owned());
        }
        for (at, route) in self.routes.iter().enumerate().take(ROUTES_MAX) {
            if let Some(earlier) = self.earlier_route_that_covers(at).filter(|_| !route.exempt) {
                let message = format!(
                    "never counts, because routes[{earlier}] fits all its requests; swap them, or give that one methods"
                );
                add(format!("routes[{at}]"), message);
            }
            if route.idempotency.as_ref().is_some_and(|keyed| !keyed.events.is_empty() && !keyed.required) {
                let message =
                    format!("would be lost for a request without an {}; set required to true", self.key_header());
                add(format!("routes[{at}].idempotency.events"), message);
            }
        }
        errors
    }

    /// Returns the index of the first route that leaves no request for the route at `later`.
    pub(super) fn earlier_route_that_covers(&self, later: usize) -> Option<usize> {
        self.routes[..later].iter().position(|earlier| earlier.makes_unreachable(&self.routes[later]))
    }
}

impl RouteSpec {
    /// Returns whether this route matches every request that `later` matches.
    fn makes_unreachable(&self, later: &RouteSpec) -> bool {
        let has_methods = !later.methods.is_empty() && later.methods.iter().all(|method| self.methods.contains(method));
        (self.methods.is_empty() || has_methods) && self.path.covers(&later.path)
    }
}
