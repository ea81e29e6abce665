//! Validates the configuration of an Envoy domain that is written, and finds its parts that would have no effect.

use std::sync::Arc;

use onceward_core::gates::bounds::SPEC_BYTES_MAX;
use onceward_http::problem::Problem;
use onceward_services::Services;
use onceward_shard::GateTable;

use super::rules::DomainConfig;

/// The largest configuration text of a domain.
pub const DOMAIN_BODY_BYTES_MAX: usize = SPEC_BYTES_MAX;

pub fn local_gate_table(services: &Services) -> Result<Arc<GateTable>, Problem> {
    let gates = services.node.local_gates();
    gates.ok_or_else(|| Problem::unavailable("this node doesn't know the domains yet"))
}

/// Parses and validates the configuration text of a domain.
pub fn parse_domain_config(domain: &str, text: &str) -> Result<DomainConfig, Problem> {
    let read = DomainConfig::parse(text).map_err(|error| Problem::invalid(error.to_string()))?;
    if read.name != domain {
        return Err(Problem::invalid(format!("the domain in the body must be that of the path, {domain:?}")));
    }
    Ok(read)
}

/// Returns whether a configuration has more parts without effect than the stored one of its domain. Their warnings
/// can't be compared, because they name lines.
pub fn adds_idle_parts(services: &Services, config: &DomainConfig) -> bool {
    let gates = services.node.local_gates();
    let stored = gates.iter().flat_map(|gates| &gates.domains).find(|domain| domain.name == config.name);
    let stored = stored.and_then(|domain| DomainConfig::parse(&domain.text).ok());
    config.warnings.len() > stored.map_or(0, |stored| stored.warnings.len())
}
