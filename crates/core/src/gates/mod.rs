//! The rules of gates, the reverse proxies that decide what happens to a request before it reaches the upstream.
//!
//! A gate has an ordered list of routes. The first route that matches a request says which limits the request counts
//! against, whether it has an idempotency key, or whether it is a webhook to be stored. This module doesn't depend on
//! HTTP: the server passes the parts of a request as text.

mod account;
pub mod bounds;
mod callers;
mod gate;
mod guess;
mod hazards;
mod identify;
mod key;
mod limit;
mod path;
mod pattern;
mod policies;
mod receive;
mod refusal;
mod request_plan;
mod request_values;
mod route_match;
mod unmatched_keys;
mod validation;
mod warnings;

/// A gate's name. The same names are allowed as for policies.
pub type GateName = crate::limits::PolicyName;

/// The name of an inbox within its gate. The same names are allowed as for policies.
pub type InboxName = crate::limits::PolicyName;

pub use callers::Anonymous;
pub use gate::{
    ANY_HOST, ANY_ORIGIN, DEFAULT_KEY_HEADER, GateOptions, GateSpec, HostHeader, IdempotencySpec, JwtKeys, JwtSpec,
    RouteSpec, RouteTimeouts,
};
pub use identify::{IdentifySpec, Identity};
pub use key::{DuplicatePart, HashSecret, KeyPart, KeyTemplate, RequestPartLookup, TemplateError};
pub use limit::{CostEstimate, CostSource, LimitOptions, LimitSpec, TokenOptions};
pub use path::{PathError, PathMatching};
pub use pattern::{PathPattern, PatternError};
pub use policies::PolicyMismatches;
pub use receive::{ReceiveSpec, SecretSuccession, SignedBy, SuccessorCandidates};
pub use refusal::{RefusalTemplate, RefusalValues};
pub use request_plan::{PlanError, RequestPlan};
pub use request_values::{cookie_value, field_name_matches, form_value, json_value, json_values};
pub use route_match::{RouteMatch, ShadowLookup};
pub use unmatched_keys::{EnteredKey, unmatched_key_warning};
