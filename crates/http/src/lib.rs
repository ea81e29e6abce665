//! What all front doors of a node share: listeners, TLS, authentication, errors, JSON and metrics.
//!
//! This crate knows no operation. A door states its own with [`routes!`], and the [`Edge`] serves them.
//!
//! - [`Listener`], [`Front`], [`tls`]: connections within limits, and a stop that answers the requests in flight
//! - [`Edge`], [`Routes`], [`Pages`], [`call`]: the way of a request to its handler, and what the handler reads of it
//! - [`Frontend`]: the state that all listeners have in common
//! - [`auth`], [`client`]: who calls, and from where
//! - [`audit`]: the record of calls that change the configuration or read a secret
//! - [`json`]: reading and checking bodies
//! - [`problem`], [`svix`]: errors, in our format and in Svix's
//! - [`openapi`], [`metrics`]: what a node tells about its operations

pub mod audit;
pub mod auth;
pub mod bounds;
pub mod call;
pub mod client;
mod connection;
mod connection_slots;
mod edge;
mod frontend;
pub mod json;
mod large;
pub mod listener;
pub mod metrics;
pub mod openapi;
mod pages;
pub mod problem;
mod request_id;
mod routes;
mod sampling;
mod snake_case;
mod stall;
pub mod svix;
pub mod tls;

pub use connection::{Front, RequestBody};
pub use edge::{Edge, REPLAYED, check_host, take_host};
pub use frontend::Frontend;
pub use listener::{Listener, ServeError};
pub use pages::Pages;
pub use request_id::{REQUEST_ID, TRACEPARENT, of_request as request_id_of};
pub use routes::{InnerCall, Operation, Routes};
