//! Converts missing objects, the refusals of shards and invalid fields to error responses.

use onceward_core::{
    limits::FieldError,
    webhooks::{MissingObject, WebhookRefusal},
};
use onceward_http::problem::{Code, Problem, RequestPart};

use super::{credentials, fields, options, request};

/// Returns the 404 error for an object that a query did not find.
pub fn not_found_problem(missing: MissingObject) -> Problem {
    Problem::not_found(match missing {
        MissingObject::App => "there is no such application",
        MissingObject::Endpoint => "there is no such endpoint",
        MissingObject::PolledEndpoint => {
            "the messages of this endpoint are sent; create one with `polling` to read them"
        }
        MissingObject::Message => "there is no such message",
        MissingObject::Attempt => "there is no such attempt",
        MissingObject::EventType => "there is no such event type",
        MissingObject::Job => "there is no such task",
        MissingObject::PortalToken => "there is no such token",
    })
}

/// Converts a shard's rejection of a command to an error response.
pub fn refusal_problem(refusal: WebhookRefusal) -> Problem {
    match refusal {
        WebhookRefusal::NoApp => not_found_problem(MissingObject::App),
        WebhookRefusal::NoEndpoint => not_found_problem(MissingObject::Endpoint),
        WebhookRefusal::NoEventType => not_found_problem(MissingObject::EventType),
        WebhookRefusal::NoMessage => not_found_problem(MissingObject::Message),
        WebhookRefusal::NoAttempt => not_found_problem(MissingObject::Attempt),
        WebhookRefusal::NoJob => not_found_problem(MissingObject::Job),
        WebhookRefusal::NoPayload => {
            Problem::new(Code::MissingPayload, "the payload of this message is no longer kept")
        }
        WebhookRefusal::Taken => Problem::new(Code::Conflict, "this id or uid is taken"),
        WebhookRefusal::UidFixed => invalid_field_problem(
            RequestPart::Body,
            "uid",
            "cannot be changed: an application's uid is the name of its account, which never changes",
        ),
        WebhookRefusal::TooMany { max } => {
            Problem::new(Code::LimitReached, format!("at most {max} of these are allowed; nothing was stored"))
        }
        WebhookRefusal::PasswordHidden => invalid_field_problem(
            RequestPart::Body,
            "url",
            "has **** instead of its password; write the password again",
        ),
        WebhookRefusal::NotPolled => not_found_problem(MissingObject::PolledEndpoint),
        WebhookRefusal::TooManyDeliveries { max } => {
            Problem::new(Code::LimitReached, format!("the messages would go to more than {max} endpoints in all"))
        }
        WebhookRefusal::HeadersTooLarge => invalid_field_problem(RequestPart::Body, "headers", fields::HEADERS_ALLOWED),
        WebhookRefusal::TooManySecrets => Problem::new(
            Code::LimitReached,
            "too many former secrets are still valid; wait until their grace periods end",
        ),
        WebhookRefusal::EventIdTaken => {
            Problem::new(Code::Conflict, "this eventId was published with other content, which stays as it is")
        }
        WebhookRefusal::TwoCredentials => credentials::conflict_problem("url"),
        WebhookRefusal::BelongsToInbox => Problem::new(
            Code::Forbidden,
            "this application is the inbox of a gate: its events come only from their provider, and go only to the gate's upstream",
        ),
        WebhookRefusal::Options(refusal) => options::options_problem(refusal),
        WebhookRefusal::FormatTooOld => Problem::unavailable("not applied: the upgrade has not reached this shard yet"),
        WebhookRefusal::RequestMismatch => {
            let message = "was used for another request; repeat that one, or choose a new key";
            let errors = vec![FieldError { field: request::IDEMPOTENCY_KEY.to_string(), message: message.to_owned() }];
            let detail = format!("this idempotency-key {message}");
            Problem { errors, ..Problem::new(Code::FingerprintMismatch, detail) }.with_request_part(RequestPart::Header)
        }
    }
}

/// Returns a validation error for a single field.
pub fn invalid_field_problem(part: RequestPart, field: &str, message: impl Into<String>) -> Problem {
    Problem::invalid_fields(vec![FieldError { field: field.to_owned(), message: message.into() }])
        .with_request_part(part)
}
