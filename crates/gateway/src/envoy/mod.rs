//! Envoy's rate limit service, which Envoy calls over gRPC to check whether a request may pass. It replaces
//! envoyproxy/ratelimit.
//!
//! Envoy fails open when it gets an error. So nothing that a client of Envoy can cause results in an error: a request
//! that can't be counted is reported as over the limit.
//!
//! - `grpc`: reads and authenticates the calls on the listener
//! - `decide`: counts the descriptors of a call
//! - [`domains`], `files`: load the limits, which [`onceward_gates::envoy`] defines, from the cluster and from files
//! - [`proto`]: the protobuf messages

mod decide;
pub mod domains;
mod files;
mod grpc;

pub use grpc::EnvoyService;

/// The messages and services of `proto/`.
#[allow(missing_docs, clippy::all, clippy::unwrap_used)]
pub mod proto {
    tonic::include_proto!("envoy.service.ratelimit.v3");

    pub mod health {
        tonic::include_proto!("grpc.health.v1");
    }
}
