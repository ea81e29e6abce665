//! Parses the webhook messages that `complete` and `settle` publish atomically with an outcome.

use onceward_core::{
    idempotency::{Account, Outbox, PublishedMessage},
    limits::FieldError,
    webhooks::{
        NewMessage, WebhookRefusal,
        bounds::{COMPLETION_MESSAGES_MAX, COMPLETION_PAYLOAD_BYTES_MAX},
    },
};
use onceward_http::{
    auth::Caller,
    json::{BoundedList, Field, Object, Validator},
    problem::{Code, Problem},
};
use onceward_settings::Permission;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::{
    Services,
    webhooks::{
        app::{self, AppBody},
        message::{self, MessageBody},
    },
};

pub type MessagesIn = BoundedList<Object<MessageBody>, COMPLETION_MESSAGES_MAX>;

/// The first `application` field among the messages. It is validated only if the account has no application yet.
pub struct InlineApplication {
    field: Field<Object<AppBody>>,
    /// The JSON path of the message that has the field, ending in a dot.
    at: String,
}

impl InlineApplication {
    /// Creates the application, as the publish call does. The rejected command has applied nothing, so it can be
    /// submitted again afterwards.
    pub async fn create(
        self,
        services: &Services,
        caller: &Caller,
        account: &Account,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let (InlineApplication { field, at }, mut validator) = (self, Validator::default());
        let create = app::parse_inline_app(&mut validator, field, &at);
        if create.as_ref().is_some_and(|it| it.uid.as_ref().is_none_or(|uid| uid.as_str() != account.as_str())) {
            validator.reject(format!("{at}application.uid"), "must be the account");
        }
        message::create_application(services, caller, validator.finish(create)?, deadline).await
    }
}

pub fn parse_outbox(
    validator: &mut Validator,
    caller: &Caller,
    field: Field<MessagesIn>,
    retention_us: u64,
) -> Result<(Outbox, Option<InlineApplication>), Problem> {
    if matches!(&field, Field::Given(messages) if messages.count > 0) {
        caller.check_permission(Permission::Publish)?;
    }
    let mut application = None;
    let messages = parse_messages(validator, field, retention_us, &mut application);
    Ok((Outbox { messages, retention_us, ..Outbox::default() }, application))
}

fn parse_messages(
    validator: &mut Validator,
    field: Field<MessagesIn>,
    retention_us: u64,
    application: &mut Option<InlineApplication>,
) -> Vec<NewMessage> {
    const _: () = assert!(COMPLETION_MESSAGES_MAX == 16 && COMPLETION_PAYLOAD_BYTES_MAX == 1_048_576);
    let allowed = "a list of at most 16 messages";
    let list = validator.optional(field, || "messages".to_owned(), allowed).unwrap_or_default();
    let count = list.count;
    let Some(list) = list.into_vec_if_within_limit() else {
        validator.reject("messages", format!("must be {allowed}, not of {count}"));
        return Vec::new();
    };
    let mut messages = Vec::with_capacity(list.len());
    for (at, message) in list.into_iter().enumerate() {
        let path = format!("messages[{at}]");
        let Some(message) = validator.required(message, || path.clone(), "an object with eventType and payload") else {
            continue;
        };
        let at = format!("{path}.");
        let mut message = validator.object_allowing_nulls(message, &at);
        if let Some(field) = message.take_application() {
            if let Field::Given(object) = &field {
                validator.reject_extra_unless_null(object, &format!("{at}application."));
            }
            application.get_or_insert(InlineApplication { field, at: at.clone() });
        }
        messages.extend(message::parse_message(validator, message, &at, retention_us));
    }
    let bytes: usize = messages.iter().map(|message| message.payload.len()).sum();
    if bytes > COMPLETION_PAYLOAD_BYTES_MAX {
        validator.reject_too_large(
            "messages",
            format!("have payloads of {bytes} bytes in all; at most 1048576 are allowed"),
        );
    }
    messages
}

pub fn check_schemas(services: &Services, publishing: &Outbox) -> Result<(), Problem> {
    for (at, message) in publishing.messages.iter().enumerate() {
        let wrong = |why| FieldError { field: format!("messages[{at}].payload"), message: why };
        services
            .schemas
            .check(services.node.as_ref(), message)
            .map_err(|why| Problem::invalid_fields(vec![wrong(why)]))?;
    }
    Ok(())
}

/// A message published by this call or an earlier identical one.
#[derive(Serialize, ToSchema)]
#[schema(as = PublishedMessage)]
#[serde(rename_all = "camelCase")]
pub struct PublishedOut {
    id: String,
    event_id: Option<String>,
}

pub fn published_body(message: PublishedMessage) -> PublishedOut {
    PublishedOut { id: message.id.to_string(), event_id: message.event_id.map(|id| id.as_str().to_owned()) }
}

pub fn message_problem(index: u32, refusal: &WebhookRefusal) -> Problem {
    let (code, why) = match refusal {
        WebhookRefusal::NoApp => {
            (Code::NotFound, "the account has no application; create it, or name it in the message's application")
        }
        WebhookRefusal::EventIdTaken => (Code::Conflict, "its eventId was published with other content"),
        WebhookRefusal::TooManyDeliveries { .. } => (
            Code::Conflict,
            "all messages together would go to more than 4000 endpoints; publish some of them separately",
        ),
        _ => (Code::Conflict, "it cannot be published"),
    };
    let field = format!("messages[{index}]");
    let detail = format!("{field}: {why}; nothing was done, and the key stays held");
    Problem { errors: vec![FieldError { field, message: why.to_owned() }], ..Problem::new(code, detail) }
}
