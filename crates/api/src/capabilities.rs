//! Names the part of a request that needs a format which the cluster doesn't have yet. The router can only refuse the
//! whole command, and never sees what is checked without being stored.

use onceward_core::format::{Capability, Format};
use onceward_http::problem::Problem;

use crate::App;

/// Refuses what older nodes in the cluster would not understand.
pub(crate) fn check_format(app: &App, what: &str, needed: Format) -> Result<(), Problem> {
    if needed <= Format::TWO {
        return Ok(());
    }
    let format = app.service.format();
    if format >= needed {
        return Ok(());
    }
    // A node that has not caught up may not know yet that the cluster has risen.
    let readiness = app.service.readiness();
    Err(match readiness.ready {
        true => Problem::needs_upgrade(what, needed, format),
        false => Problem::unavailable(format!("not applied: {}", readiness.detail)),
    })
}

/// Refuses plans, quotas, slots and leases while the cluster has not finished its upgrade.
pub(crate) fn expect_plans(app: &App, what: &str) -> Result<(), Problem> {
    check_format(app, what, Capability::Plans.format())
}
