//! Envoy's rate limit service: Envoys ask over gRPC whether a request may pass. It takes the place of
//! envoyproxy/ratelimit.
//!
//! An Envoy that gets an error lets the request pass. So nothing that an Envoy's client can cause is answered with an
//! error. A request that can't be counted is over the limit.
//!
//! - `front`: reads the calls of the listener
//! - `decide`: counts the descriptors of a call
//! - [`rules`]: the limits of a domain, and the one that holds for a descriptor
//! - `yaml`, `format2`: the text of these limits, as this build and as the release of format 2 read it
//! - [`domains`], `files`: where the limits come from
//! - [`proto`]: the messages

mod decide;
pub mod domains;
mod files;
pub(crate) mod format2;
mod front;
pub mod rules;
mod yaml;

pub use front::RateLimiter;

/// The messages and services of `proto/`.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod proto {
    tonic::include_proto!("envoy.service.ratelimit.v3");

    pub mod health {
        tonic::include_proto!("grpc.health.v1");
    }
}
