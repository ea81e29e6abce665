//! The HTTP layer that all front ends of a node share: listeners, TLS, authentication, errors, JSON and metrics.
//!
//! This crate defines no operations. Each front end declares its own with [`routes!`], and the [`HttpService`] serves
//! them.
//!
//! - [`Listener`], [`RequestHandler`], [`tls`]: accepting connections within limits, and graceful shutdown
//! - [`HttpService`], [`Routes`], [`PageRouter`], [`call`]: routing a request to its handler, and the handler's extractors
//! - [`FrontendState`]: the state that all listeners share
//! - [`auth`], [`client`]: the caller's identity and address
//! - [`audit`]: the log of calls that change the configuration or read a secret
//! - [`json`]: parsing and validating bodies
//! - [`problem`], [`svix`]: errors, in our format and in Svix's
//! - [`openapi`], [`metrics`]: the API description and the Prometheus metrics

pub mod arriving_bodies;
pub mod audit;
pub mod auth;
pub mod bounds;
pub mod call;
pub mod client;
mod connection;
mod connection_activity;
mod connection_slots;
mod cors;
mod edge;
mod frontend;
pub mod json;
mod large_responses;
pub mod listener;
mod metered_stream;
pub mod metrics;
pub mod openapi;
mod pages;
pub mod problem;
mod request_body;
mod request_id;
mod routes;
mod sampling;
mod snake_case;
pub mod svix;
pub mod tls;
mod write_timeout;

pub use connection::RequestHandler;
pub use edge::{HttpService, REPLAYED, check_host, set_host_from_absolute_uri};
pub use frontend::FrontendState;
pub use listener::{Listener, ServeError};
pub use pages::PageRouter;
pub use request_body::RequestBody;
pub use request_id::{REQUEST_ID, TRACEPARENT, from_headers as request_id_of};
pub use routes::{Operation, Routes};
