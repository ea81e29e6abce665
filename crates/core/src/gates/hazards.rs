//! Finds the settings with which a gate could run, but would lose an event, bill wrongly, expose a secret or leave a
//! route unprotected.

use super::{
    GateSpec, KeyTemplate, RouteSpec,
    bounds::ROUTES_MAX,
    key::{Filter, KeyPlaceholder},
};
use crate::limits::FieldError;

impl GateSpec {
    pub(super) fn hazards(&self) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut add = |field: String, message: String| errors.push(FieldError { field, message });
        let has_scheme = |slot: &KeyPlaceholder| slot.is_authorization() && slot.filters == [Filter::Hash];
        if self.account.iter().flat_map(KeyTemplate::placeholders).any(has_scheme) {
            let message = "differs for \"Bearer KEY\" and \"bearer KEY\"; write {header.authorization|credential|hash}, \
                           which keeps the accounts of the first spelling";
            add("account".to_owned(), message.to_owned());
        }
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
            for (number, limit) in route.limits.iter().enumerate() {
                if let Some(slot) = limit.key.placeholders().find(|slot| slot.is_secret() && !slot.is_hashed()) {
                    let message = format!("would store a secret, and show it to support; write {{{}|hash}}", slot.part);
                    add(format!("routes[{at}].limits[{number}].key"), message);
                }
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
