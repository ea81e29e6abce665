//! The HTTP handlers for webhooks, compatible with Svix's API at `/api/v1`, one file per resource. They validate
//! requests and write responses, but make no decisions about webhooks.
//!
//! An unknown field of a body is refused unless it is null. An endpoint belongs to an application or, if it is an
//! operational endpoint, to the cluster. Both kinds have the same operations, under different paths.

pub mod app;
mod app_filter;
mod attempt;
mod delivery;
mod endpoint;
mod endpoint_message;
pub mod event_type;
mod event_type_import;
pub mod headers;
mod health;
mod job;
pub mod message;
mod message_batch;
mod openapi_types;
mod poller;
pub mod portal_access;
mod request;
mod routes;
pub mod secret;

pub(crate) use routes::routes;
