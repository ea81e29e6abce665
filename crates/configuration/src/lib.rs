//! Compares a declarative configuration with the cluster's state, for `onceward diff` and `onceward apply`. The CLI
//! then makes each change through the ordinary API call, so that call's permission check and audit entry apply.
//!
//! - `diff`: the HTTP handler; `report`, `fields`: its response
//! - `policies`, `gates`, `event_types`, `domains`, `endpoints`: the sections of a configuration
//! - `owners`: which entries a run may prune
//! - [`schema`]: the JSON Schema of a configuration file

mod diff;
mod domains;
mod endpoints;
mod event_types;
mod fields;
mod gates;
mod owners;
mod policies;
mod report;
pub mod schema;

use std::sync::Arc;

use onceward_gates::Gateway;
use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::{AnyToken, Open},
    bounds::DOCUMENT_BYTES_MAX,
    routes,
};
use onceward_services::{Services, bounds::LIMITS_BODY_BYTES_MAX};

pub fn routes(services: &Services, gateway: &Arc<Gateway>) -> Routes {
    let diff = routes! { diff::DiffHandlerState { services: services.clone(), gateway: gateway.clone() };
        diff::diff_configuration => AnyToken, Unaudited, DOCUMENT_BYTES_MAX;
    };
    let owners =
        routes! { services; owners::put_owner => AnyToken, Change(AuditSection::Cluster), LIMITS_BODY_BYTES_MAX; };
    diff.merge(owners).merge(routes! { (); schema::get_schema => Open, Unaudited; })
}
