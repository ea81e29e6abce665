//! Rejects requests that need a newer format than the cluster has, with an error that names the feature. The router
//! can't do that: it only rejects whole commands, and never sees fields that are validated but not stored.

use onceward_core::format::Format;
use onceward_http::problem::Problem;

use crate::Services;

/// Returns an error if the cluster's format is older than `needed`. `what` names the feature in the message.
pub(crate) fn require_cluster_format(services: &Services, what: &str, needed: Format) -> Result<(), Problem> {
    let format = services.node.format();
    if format >= needed {
        return Ok(());
    }
    // A node that has not caught up may not know yet that the format has been upgraded.
    let readiness = services.node.readiness();
    Err(match readiness.ready {
        true => Problem::needs_upgrade(what, needed, format),
        false => Problem::unavailable(format!("not applied: {}", readiness.detail)),
    })
}
