//! The tags of a received event, which name its route and the fingerprints of the secrets that verified it.
//!
//! The stored request has both too, but queries return it without them. An event of an earlier release has no tags.

use onceward_core::{gates::PathPattern, webhooks::RouteAtArrival};

const ROUTE: &str = "route:";
const SECRETS: &str = "secrets:";

pub fn of_route(route: &RouteAtArrival) -> Vec<String> {
    let secrets = Vec::from_iter(route.verified_by.iter().map(|secret| format!("{secret:08x}")));
    vec![format!("{ROUTE}{}", route.path), format!("{SECRETS}{}", secrets.join(","))]
}

/// Returns the route that the tags name, without its other secrets.
pub fn parse(tags: &[String]) -> Option<RouteAtArrival> {
    let value = |name: &str| tags.iter().find_map(|tag| tag.strip_prefix(name));
    let verified_by = value(SECRETS)?.split(',').map(|secret| u32::from_str_radix(secret, 16).ok());
    let path = PathPattern::parse(value(ROUTE)?).ok()?;
    Some(RouteAtArrival { path, secrets: Vec::new(), verified_by: verified_by.collect::<Option<_>>()? })
}
