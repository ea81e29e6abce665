//! The operations on the node's HTTP port that configure [`gates`] and the [`domains`] of Envoy's rate limit service.

pub mod domains;
pub mod gates;

use std::sync::Arc;

use onceward_core::cluster::NodeId;
use onceward_gates::{Gateway, envoy::definition};
use onceward_http::{
    Routes,
    audit::{
        AuditMode::{Change, Unaudited},
        AuditSection,
    },
    auth::AccessRequirement::{Either, Proxy, Unbound},
    routes,
};
use onceward_services::bounds::{LIMITS_BODY_BYTES_MAX, POLICY_BODY_BYTES_MAX};
use onceward_settings::Permission;

use crate::bounds::EXPLAIN_BODY_BYTES_MAX;

pub fn routes(gateway: &Arc<Gateway>) -> Routes {
    let gates = routes! { gateway;
        gates::list_gates => Unbound(Permission::Gates), Unaudited;
        gates::get_gate => Unbound(Permission::Gates), Unaudited;
        gates::put_gate => Unbound(Permission::Gates), Change(AuditSection::Cluster), POLICY_BODY_BYTES_MAX;
        gates::delete_gate => Unbound(Permission::Gates), Change(AuditSection::Cluster);
        gates::explain::explain => Unbound(Permission::Gates), Unaudited, EXPLAIN_BODY_BYTES_MAX;
        gates::account::name_account => Either(Permission::Limits, Permission::Gates), Unaudited, LIMITS_BODY_BYTES_MAX;
        gates::inboxes::list_inboxes => Unbound(Permission::Gates), Unaudited;
        gates::auth::auth => Proxy(Permission::Limits), Unaudited;
    };
    gates.merge(routes! { gateway.services;
        domains::list_domains => Either(Permission::Limits, Permission::Policies), Unaudited;
        domains::get_domain => Either(Permission::Limits, Permission::Policies), Unaudited;
        domains::put_domain => Unbound(Permission::Policies), Change(AuditSection::Cluster), definition::DOMAIN_BODY_BYTES_MAX;
        domains::delete_domain => Unbound(Permission::Policies), Change(AuditSection::Cluster);
    })
}

fn node_numbers(nodes: Vec<NodeId>) -> Vec<u16> {
    nodes.into_iter().map(|node| node.0).collect()
}
