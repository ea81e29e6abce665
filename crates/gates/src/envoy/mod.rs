//! The configuration of a domain of Envoy's rate limit service.
//!
//! - [`rules`]: the limits of a domain, and which one applies to a descriptor
//! - `yaml`: parses these limits
//! - [`definition`]: validates a domain that is written

pub mod definition;
pub mod rules;
mod yaml;
