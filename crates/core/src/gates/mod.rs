//! The rules of gates, the reverse proxies that decide what happens to a request before it reaches the upstream.
//!
//! A gate has an ordered list of routes. The first route that matches a request says which limits the request counts
//! against, whether it has an idempotency key, or whether it is a webhook to be stored. This module doesn't depend on
//! HTTP: the server passes the parts of a request as text.

mod account;
pub mod bounds;
mod check;
mod gate;
mod guess;
mod identify;
mod key;
mod limit;
mod named_keys;
mod path;
mod pattern;
mod plan;
mod policies;
mod receive;
mod refusal;
mod route_match;
mod values;
mod warnings;

/// A gate's name. The same names are allowed as for policies.
pub type GateName = crate::limits::PolicyName;

/// The name of an inbox within its gate. The same names are allowed as for policies.
pub type InboxName = crate::limits::PolicyName;

pub use gate::{
    ANY_HOST, ANY_ORIGIN, DEFAULT_KEY_HEADER, GateOptions, GateSpec, HostHeader, JwtKeys, JwtSpec, KeyedSpec,
    RouteSpec, Timeouts,
};
pub use identify::{IdentifySpec, Identity};
pub use key::{HashSecret, KeyTemplate, Part, Parts, TemplateError, Twice};
pub use limit::{CostSource, Estimate, LimitOptions, LimitSpec, TokenOptions};
pub use named_keys::{Named, never_met};
pub use path::{PathError, Spelling};
pub use pattern::{Pattern, PatternError};
pub use plan::{Plan, PlanError};
pub use policies::Mismatches;
pub use receive::{Candidates, ReceiveSpec, SignedBy, Succession};
pub use refusal::{RefusalTemplate, RefusalValues};
pub use route_match::{RouteMatch, Shadows};
pub use values::{cookie_value, form_value, is_field, json_value, json_values};
