//! Parses, stores and reads the resources of webhooks, one file per resource. Bodies and errors have the form of Svix's
//! API.
//!
//! An unknown field of a body is refused unless it is null. An endpoint belongs to an application or, if it is an
//! operational endpoint, to the cluster.

pub mod app;
pub mod batch;
pub mod confidential;
mod credentials;
pub mod endpoint;
pub mod endpoint_message;
pub mod event_type;
pub mod fields;
mod filter_names;
pub mod headers;
pub mod message;
pub mod options;
pub mod page;
pub mod portal_token;
pub mod problems;
pub mod request;
pub mod schemas;
mod second_signature;
pub mod secret;
pub mod token_renewal;
pub mod url_guard;
