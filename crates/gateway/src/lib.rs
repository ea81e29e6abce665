//! The front ends that protect a user's own API, which is called the upstream.
//!
//! - [`proxy`] is the reverse proxy that runs gates.
//! - [`envoy`] is the rate limit service that Envoy calls over gRPC.
//! - [`api`] has the HTTP operations that configure both.
//!
//! The first two have their own listeners, and import neither each other nor `api`. What other front ends need too,
//! such as the definition of a gate and the plan of a request's checks, is in `onceward_gates`.

pub mod api;
pub mod bounds;
pub mod envoy;
pub mod proxy;
