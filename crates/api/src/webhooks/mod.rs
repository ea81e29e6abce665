//! The HTTP handlers for webhooks, compatible with Svix's API at `/api/v1`, one file per resource. They validate
//! requests and write responses, but make no decisions about webhooks.
//!
//! Bodies that describe an object may have unknown fields, because other SDK versions send more of them. Filters are
//! parsed strictly, because ignoring a filter would select too much. An endpoint belongs to an application or, if it is
//! an operational endpoint, to the cluster. Both kinds have the same operations, under different paths.

pub mod app;
mod app_filter;
pub mod attempt;
pub mod confidential;
mod credentials;
pub mod delivery;
pub mod endpoint;
pub mod endpoint_message;
pub mod event_type;
pub mod event_type_import;
mod fields;
mod filter_names;
pub mod headers;
pub mod health;
pub mod job;
pub mod message;
mod openapi_types;
pub mod options;
mod page;
pub mod poller;
pub mod portal_access;
pub mod portal_token;
pub mod request;
mod routes;
pub mod schemas;
mod second_signature;
pub mod secret;
pub mod token_renewal;
mod url_guard;

use onceward_core::{
    limits::FieldError,
    webhooks::{Missing, Refusal},
};
use onceward_http::problem::{Code, Problem, RequestPart};
pub(crate) use routes::routes;
pub use url_guard::UrlGuard;

/// Returns the 404 error for an object that a query did not find.
fn missing(missing: Missing) -> Problem {
    Problem::not_found(match missing {
        Missing::App => "there is no such application",
        Missing::Endpoint => "there is no such endpoint",
        Missing::PolledEndpoint => "the messages of this endpoint are sent; create one with `polling` to read them",
        Missing::Message => "there is no such message",
        Missing::Attempt => "there is no such attempt",
        Missing::EventType => "there is no such event type",
        Missing::Job => "there is no such task",
        Missing::PortalToken => "there is no such token",
    })
}

/// Converts a shard's rejection of a command to an error response.
fn refusal_problem(refusal: Refusal) -> Problem {
    match refusal {
        Refusal::NoApp => missing(Missing::App),
        Refusal::NoEndpoint => missing(Missing::Endpoint),
        Refusal::NoEventType => missing(Missing::EventType),
        Refusal::NoMessage => missing(Missing::Message),
        Refusal::NoAttempt => missing(Missing::Attempt),
        Refusal::NoJob => missing(Missing::Job),
        Refusal::NoPayload => Problem::new(Code::MissingPayload, "the payload of this message is no longer kept"),
        Refusal::Taken => Problem::new(Code::Conflict, "this id or uid is taken"),
        Refusal::UidFixed => unprocessable(
            RequestPart::Body,
            "uid",
            "cannot be changed: an application's uid is the name of its account, which never changes",
        ),
        Refusal::TooMany { max } => {
            Problem::new(Code::LimitReached, format!("at most {max} of these are allowed; nothing was stored"))
        }
        Refusal::PasswordHidden => {
            unprocessable(RequestPart::Body, "url", "has **** instead of its password; write the password again")
        }
        Refusal::NotPolled => missing(Missing::PolledEndpoint),
        Refusal::TooManyDeliveries { max } => {
            Problem::new(Code::LimitReached, format!("the messages would go to more than {max} endpoints in all"))
        }
        Refusal::HeadersTooLarge => unprocessable(RequestPart::Body, "headers", fields::HEADERS_ALLOWED),
        Refusal::TooManySecrets => Problem::new(
            Code::LimitReached,
            "too many former secrets are still valid; wait until their grace periods end",
        ),
        Refusal::EventIdTaken => {
            Problem::new(Code::Conflict, "this eventId was published with other content, which stays as it is")
        }
        Refusal::TwoCredentials => credentials::conflict_problem("url"),
        Refusal::OfInbox => Problem::new(
            Code::Forbidden,
            "this application is the inbox of a gate: its events come only from their provider, and go only to the gate's upstream",
        ),
        Refusal::Options(refusal) => options::options_problem(refusal),
        Refusal::NotRisen => Problem::unavailable("not applied: the upgrade has not reached this shard yet"),
        Refusal::RequestMismatch => {
            let message = "was used for another request; repeat that one, or choose a new key";
            let errors = vec![FieldError { field: request::IDEMPOTENCY_KEY.to_string(), message: message.to_owned() }];
            let detail = format!("this idempotency-key {message}");
            Problem { errors, ..Problem::new(Code::FingerprintMismatch, detail) }.in_part(RequestPart::Header)
        }
    }
}

/// Returns a validation error for a single field.
fn unprocessable(part: RequestPart, field: &str, message: impl Into<String>) -> Problem {
    Problem::invalid_fields(vec![FieldError { field: field.to_owned(), message: message.into() }]).in_part(part)
}
