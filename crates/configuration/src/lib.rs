//! Compares a configuration with what the cluster has, for `onceward diff` and `onceward apply`. Nothing here writes:
//! the command makes each change with the usual call, so rights and the audit log are those of that call.
//!
//! - `diff`: the operation; `report`, `fields`: its answer
//! - `policies`, `gates`, `event_types`, `domains`, `endpoints`: the sections of a configuration
//! - [`schema`]: the JSON Schema of a file

mod diff;
mod domains;
mod endpoints;
mod event_types;
mod fields;
mod gates;
mod policies;
mod report;
pub mod schema;

use std::sync::Arc;

use onceward_api::App;
use onceward_gateway::Gateway;
use onceward_http::{
    Routes,
    audit::Audited::Unaudited,
    auth::Access::{AnyToken, Open},
    bounds::DOCUMENT_BYTES_MAX,
    routes,
};

pub fn routes(app: &App, gateway: &Arc<Gateway>) -> Routes {
    let diff = routes! { diff::Doors { app: app.clone(), gateway: gateway.clone() };
        diff::diff_configuration => AnyToken, Unaudited, DOCUMENT_BYTES_MAX;
    };
    diff.merge(routes! { (); schema::get_schema => Open, Unaudited; })
}
