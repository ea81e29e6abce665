//! The command that carries every change made through the webhooks API, and its reply.
//!
//! The reply to a request with an `idempotency-key` is stored in the same log entry as its effects. A retry gets the
//! stored reply and changes nothing.

use serde::{Deserialize, Serialize};

use super::{
    apps::{
        app::{self, AppView, CreateApp, PatchApp, PutApp},
        event_type::{EventTypeChange, EventTypeView},
        portal::{self, CreatePortalToken},
    },
    background::job::{CancelOrResumeJob, JobSelection, JobView, StartJob},
    bounds::REQUEST_TTL_US,
    deliveries::{ordering::SkipDelivery, polling::SetConsumerPosition, resend::Resend},
    endpoints::{
        endpoint::{
            CreateEndpoint, DeleteEndpoint, EndpointView, PatchEndpoint, PutEndpoint, RotateSecret, SetHeaders,
        },
        options::OptionsRefusal,
    },
    messages::batch::{BatchOutcome, PublishBatch},
    messages::message::{ExpungeAttempt, ExpungeMessage, MessageView, NewMessage, Publish},
    receiving::{inbox, receive::ReceiveEvent},
    rows::StoredReplyRow,
    transaction::{WebhookTx, find_app_id},
};
use crate::{
    account::Key,
    codec::is_default,
    codec::keys,
    early_exit::EarlyExit,
    format::{Capability, Format},
    id::{CreationContext, Nonce, PortalTokenId},
    names::{AppRef, Name},
    operation::answers,
    replay::PastCapability,
    rows::{RowsError, read},
    trace::TraceContext,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookCommand {
    pub action: WebhookAction,
    /// The request's `idempotency-key`, if it has one.
    pub request: Option<RequestIdempotencyKey>,
    /// The random part of any id that the command creates.
    pub nonce: Nonce,
    /// The wall-clock time of the node that received the request, only for display.
    pub wall_ms: u64,
    /// The trace context of the request, if it is traced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<TraceContext>,
}

/// The idempotency key of a webhook API request, with the scope and fingerprint that identify a retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestIdempotencyKey {
    /// The key's namespace: keys of different scopes never collide. For a request within an application, the
    /// application's id is used instead.
    pub scope: String,
    pub key: Key,
    /// The SHA-256 of the request's method, path and body.
    #[serde(with = "serde_bytes")]
    pub fingerprint: [u8; 32],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookAction {
    CreateApp(CreateApp),
    PutApp(PutApp),
    PatchApp(PatchApp),
    DeleteApp {
        app: AppRef,
    },
    CreateEndpoint(CreateEndpoint),
    PutEndpoint(PutEndpoint),
    PatchEndpoint(PatchEndpoint),
    DeleteEndpoint(DeleteEndpoint),
    SetHeaders(SetHeaders),
    RotateSecret(RotateSecret),
    Publish(Publish),
    ExpungeMessage(ExpungeMessage),
    ExpungeAttempt(ExpungeAttempt),
    Resend(Resend),
    Skip(SkipDelivery),
    #[serde(rename = "MoveConsumer")]
    SetConsumerPosition(SetConsumerPosition),
    StartJob(StartJob),
    #[serde(rename = "ChangeJob")]
    CancelOrResumeJob(CancelOrResumeJob),
    CreatePortalToken(CreatePortalToken),
    DeletePortalToken {
        token: PortalTokenId,
    },
    /// Changes the catalogue of event types, which is on the system shard.
    EventType(EventTypeChange),
    Receive(ReceiveEvent),
    PublishBatch(PublishBatch),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookReply {
    /// The application after the change. `created` is true if it is new.
    App {
        app: AppView,
        created: bool,
    },
    Endpoint {
        endpoint: EndpointView,
        created: bool,
    },
    EventType {
        event_type: EventTypeView,
        created: bool,
    },
    /// The published message, without its payload. `repeated` is true if it was published before with the same content.
    Published {
        message: MessageView,
        repeated: bool,
    },
    Job(JobView),
    PortalToken(PortalTokenId),
    /// The sequence number after which the polling consumer continues.
    Consumer {
        number: u64,
    },
    /// The action succeeded and has no result, such as a deletion, a secret rotation, a skip or a resend.
    Done,
    Refused(WebhookRefusal),
    /// The outcomes of the first messages of a batch.
    PublishedBatch(Vec<BatchOutcome>),
}

answers! {
    WebhookReply:
    (AppView, bool) { WebhookReply::App { app, created } => (app, created) }
    (EndpointView, bool) { WebhookReply::Endpoint { endpoint, created } => (endpoint, created) }
    (EventTypeView, bool) { WebhookReply::EventType { event_type, created } => (event_type, created) }
    (MessageView, bool) { WebhookReply::Published { message, repeated } => (message, repeated) }
    Vec<BatchOutcome> { WebhookReply::PublishedBatch(outcomes) => outcomes }
    JobView { WebhookReply::Job(job) => job }
    PortalTokenId { WebhookReply::PortalToken(token) => token }
    u64 { WebhookReply::Consumer { number } => number }
    () { WebhookReply::Done => () }
}

/// Why a webhook command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookRefusal {
    NoApp,
    NoEndpoint,
    NoEventType,
    NoMessage,
    NoAttempt,
    NoJob,
    /// The message can't be sent, because its payload is no longer kept.
    NoPayload,
    /// The uid or name is already in use.
    Taken,
    /// An application's uid can't be changed.
    UidFixed,
    /// The limit for endpoints of an application, operational endpoints, event types or running jobs is reached.
    TooMany {
        max: u64,
    },
    /// The URL has a masked password, and there is no stored password to put in its place.
    PasswordHidden,
    /// The endpoint's messages are pushed over HTTP, so they can't be read by polling.
    NotPolled,
    /// The messages of a completion would create more than `max` deliveries in total.
    TooManyDeliveries {
        max: u64,
    },
    /// The headers exceed the number or the total size that an endpoint may have.
    HeadersTooLarge,
    /// Too many previous secrets are still valid.
    TooManySecrets,
    /// A message with this event id was already published with different content.
    EventIdTaken,
    /// The `idempotency-key` was already used for a different request.
    RequestMismatch,
    /// The endpoint would have credentials in its URL and an `Authorization` header. A delivery can carry only one of
    /// them.
    TwoCredentials,
    /// The request needs a storage format to which the shard has not been upgraded yet.
    #[serde(rename = "NotRisen")]
    FormatTooOld,
    /// The application belongs to an inbox, so only the inbox's gate may configure it.
    #[serde(rename = "OfInbox")]
    BelongsToInbox,
    Options(OptionsRefusal),
}

impl WebhookCommand {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<WebhookReply, RowsError> {
        let needed = self.action.required_format();
        if needed > Format::TWO && needed > tx.format()? {
            return Ok(WebhookReply::Refused(WebhookRefusal::FormatTooOld));
        }
        let Some(request) = &self.request else { return self.apply_action(tx) };
        let row = keys::stored_reply(&self.scope(tx, request)?, request.key.as_str());
        if let Some(stored) = read::<StoredReplyRow>(tx.rows, &row)?.filter(|stored| tx.now < stored.expires_at) {
            return Ok(if stored.fingerprint == request.fingerprint {
                stored.reply
            } else {
                WebhookReply::Refused(WebhookRefusal::RequestMismatch)
            });
        }
        let reply = self.apply_action(tx)?;
        // A refused request changed nothing, so its reply is not stored, and it may be retried with the same key.
        if !matches!(reply, WebhookReply::Refused(_)) {
            let expires_at = tx.now.plus_us(REQUEST_TTL_US);
            tx.schedule_expiry(&row, expires_at);
            tx.put(row, &StoredReplyRow { fingerprint: request.fingerprint, expires_at, reply: reply.clone() });
        }
        Ok(reply)
    }

    /// Returns the scope of the request's idempotency key. Requests within an application are scoped by its id, so a
    /// new application that reuses a uid never gets the old one's replies.
    fn scope(&self, tx: &WebhookTx<'_>, request: &RequestIdempotencyKey) -> Result<String, RowsError> {
        let within = match &self.action {
            WebhookAction::CreateEndpoint(CreateEndpoint { app, .. })
            | WebhookAction::RotateSecret(RotateSecret { app, .. })
            | WebhookAction::Resend(Resend { app, .. })
            | WebhookAction::Skip(SkipDelivery { app, .. })
            | WebhookAction::SetConsumerPosition(SetConsumerPosition { app, .. })
            | WebhookAction::StartJob(StartJob { app, .. })
            | WebhookAction::PublishBatch(PublishBatch { app, .. })
            | WebhookAction::Publish(Publish { app, .. }) => find_app_id(tx.rows, app)?,
            _ => None,
        };
        Ok(within.map_or_else(|| request.scope.clone(), |app| app.to_string()))
    }

    fn apply_action(&self, tx: &mut WebhookTx<'_>) -> Result<WebhookReply, RowsError> {
        let creation = CreationContext { nonce: self.nonce, wall_ms: self.wall_ms, trace: self.trace };
        let done = inbox::check_action_allowed(tx, &self.action).and_then(|()| match &self.action {
            WebhookAction::CreateApp(create) => create.apply(tx, creation),
            WebhookAction::PutApp(put) => put.apply(tx, creation),
            WebhookAction::PatchApp(patch) => patch.apply(tx, creation),
            WebhookAction::DeleteApp { app } => app::delete(tx, app),
            WebhookAction::CreateEndpoint(create) => create.apply(tx, creation),
            WebhookAction::PutEndpoint(put) => put.apply(tx, creation),
            WebhookAction::PatchEndpoint(patch) => patch.apply(tx, creation),
            WebhookAction::DeleteEndpoint(delete) => delete.apply(tx, creation),
            WebhookAction::SetHeaders(set) => set.apply(tx, creation),
            WebhookAction::RotateSecret(rotate) => rotate.apply(tx, creation),
            WebhookAction::Publish(publish) => publish.apply(tx, creation),
            WebhookAction::PublishBatch(batch) => batch.apply(tx, creation),
            WebhookAction::ExpungeMessage(expunge) => expunge.apply(tx),
            WebhookAction::ExpungeAttempt(expunge) => expunge.apply(tx),
            WebhookAction::Resend(resend) => resend.apply(tx, creation),
            WebhookAction::Skip(skip) => skip.apply(tx),
            WebhookAction::SetConsumerPosition(change) => change.apply(tx),
            WebhookAction::StartJob(start) => start.apply(tx, creation),
            WebhookAction::CancelOrResumeJob(change) => change.apply(tx),
            WebhookAction::CreatePortalToken(create) => create.apply(tx, creation),
            WebhookAction::DeletePortalToken { token } => portal::delete(tx, *token),
            WebhookAction::EventType(change) => change.apply(tx, creation),
            WebhookAction::Receive(receive) => receive.apply(tx, creation),
        });
        done.or_else(|exit| Ok(WebhookReply::Refused(exit.into_refusal()?)))
    }
}

impl WebhookAction {
    /// Returns the application that the action refers to. It is `None` for creating an application, changing event
    /// types or jobs, receiving into an inbox, and revoking a portal token.
    pub fn app(&self) -> Option<&AppRef> {
        Some(match self {
            WebhookAction::CreateApp(_)
            | WebhookAction::Receive(_)
            | WebhookAction::EventType(_)
            | WebhookAction::CancelOrResumeJob(_)
            | WebhookAction::DeletePortalToken { .. } => {
                return None;
            }
            WebhookAction::PutApp(PutApp { app, .. })
            | WebhookAction::PatchApp(PatchApp { app, .. })
            | WebhookAction::DeleteApp { app }
            | WebhookAction::CreateEndpoint(CreateEndpoint { app, .. })
            | WebhookAction::PutEndpoint(PutEndpoint { app, .. })
            | WebhookAction::PatchEndpoint(PatchEndpoint { app, .. })
            | WebhookAction::DeleteEndpoint(DeleteEndpoint { app, .. })
            | WebhookAction::SetHeaders(SetHeaders { app, .. })
            | WebhookAction::RotateSecret(RotateSecret { app, .. })
            | WebhookAction::PublishBatch(PublishBatch { app, .. })
            | WebhookAction::Publish(Publish { app, .. })
            | WebhookAction::ExpungeMessage(ExpungeMessage { app, .. })
            | WebhookAction::ExpungeAttempt(ExpungeAttempt { app, .. })
            | WebhookAction::Resend(Resend { app, .. })
            | WebhookAction::Skip(SkipDelivery { app, .. })
            | WebhookAction::SetConsumerPosition(SetConsumerPosition { app, .. })
            | WebhookAction::StartJob(StartJob { app, .. })
            | WebhookAction::CreatePortalToken(CreatePortalToken { app, .. }) => app,
        })
    }

    /// The format that the cluster must have before the action is sent.
    pub fn required_format(&self) -> Format {
        let uid = match self {
            WebhookAction::PublishBatch(_) => return Capability::MessageBatches.format(),
            _ if self.names_type_group() => return PastCapability::EventTypeGroups.format(),
            WebhookAction::StartJob(StartJob { which: JobSelection::Chosen { .. }, .. }) => {
                return PastCapability::ChosenMessages.format();
            }
            WebhookAction::StartJob(StartJob { which: JobSelection::Waiting(_), .. }) => {
                return PastCapability::Waking.format();
            }
            WebhookAction::StartJob(StartJob { which: JobSelection::Undelivered, .. }) => {
                return PastCapability::SkippedDeliveries.format();
            }
            WebhookAction::Receive(ReceiveEvent { subscriber: Some(_), .. }) => {
                return PastCapability::SubscriberSecrets.format();
            }
            WebhookAction::Receive(ReceiveEvent { digest: Some(_), .. }) => {
                return PastCapability::Subscribers.format();
            }
            WebhookAction::Receive(_) => return PastCapability::Inboxes.format(),
            WebhookAction::CreateEndpoint(CreateEndpoint { spec, .. })
            | WebhookAction::PutEndpoint(PutEndpoint { spec, .. })
                if self.changes_endpoint_options() =>
            {
                return spec.options.required_format();
            }
            WebhookAction::PatchEndpoint(PatchEndpoint { patch, .. }) if self.changes_endpoint_options() => {
                return patch.options.required_format();
            }
            WebhookAction::PutApp(PutApp { app: AppRef::Uid(uid), uid: None, .. }) => Some(uid),
            WebhookAction::CreateApp(CreateApp { uid, .. }) | WebhookAction::PutApp(PutApp { uid, .. }) => uid.as_ref(),
            WebhookAction::PatchApp(PatchApp { patch, .. }) => patch.uid.as_ref().and_then(Option::as_ref),
            WebhookAction::DeleteApp { .. }
            | WebhookAction::DeletePortalToken { .. }
            | WebhookAction::CreateEndpoint(_)
            | WebhookAction::PutEndpoint(_)
            | WebhookAction::PatchEndpoint(_)
            | WebhookAction::DeleteEndpoint(_)
            | WebhookAction::SetHeaders(_)
            | WebhookAction::RotateSecret(_)
            | WebhookAction::Publish(_)
            | WebhookAction::ExpungeMessage(_)
            | WebhookAction::ExpungeAttempt(_)
            | WebhookAction::Resend(_)
            | WebhookAction::Skip(_)
            | WebhookAction::SetConsumerPosition(_)
            | WebhookAction::StartJob(_)
            | WebhookAction::CancelOrResumeJob(_)
            | WebhookAction::CreatePortalToken(_)
            | WebhookAction::EventType(_) => None,
        };
        uid.map(Name::required_format_as_app_uid).max(self.app().map(AppRef::required_format)).unwrap_or_default()
    }

    /// Returns whether the action names a group of event types.
    fn names_type_group(&self) -> bool {
        match self {
            WebhookAction::CreateEndpoint(CreateEndpoint { spec, .. })
            | WebhookAction::PutEndpoint(PutEndpoint { spec, .. }) => {
                spec.event_types.iter().flatten().any(Name::is_group)
            }
            WebhookAction::PatchEndpoint(PatchEndpoint { patch, .. }) => {
                patch.event_types.iter().flatten().flatten().any(Name::is_group)
            }
            WebhookAction::StartJob(StartJob { filter, .. }) => filter.event_types.iter().flatten().any(Name::is_group),
            _ => false,
        }
    }

    /// Returns whether the action sets or removes an option of an endpoint.
    pub fn changes_endpoint_options(&self) -> bool {
        match self {
            WebhookAction::CreateEndpoint(CreateEndpoint { spec, .. })
            | WebhookAction::PutEndpoint(PutEndpoint { spec, .. }) => !is_default(&spec.options),
            WebhookAction::PatchEndpoint(PatchEndpoint { patch, .. }) => !is_default(&patch.options),
            _ => false,
        }
    }

    /// Returns the messages that the action stores.
    pub fn messages(&self) -> &[NewMessage] {
        match self {
            WebhookAction::Publish(Publish { message, .. }) | WebhookAction::Receive(ReceiveEvent { message, .. }) => {
                std::slice::from_ref(message)
            }
            WebhookAction::PublishBatch(batch) => &batch.messages,
            _ => &[],
        }
    }

    /// Compresses the payloads of the action's messages if they are large.
    pub fn compress(&mut self) {
        match self {
            WebhookAction::Publish(Publish { message, .. }) => message.compress(message.event_id.is_some()),
            WebhookAction::PublishBatch(batch) => {
                batch.messages.iter_mut().for_each(|message| message.compress(message.event_id.is_some()));
            }
            WebhookAction::Receive(ReceiveEvent { message, .. }) => message.compress(false),
            _ => {}
        }
    }

    /// Returns how many subscriber marker rows the action stores for an incoming webhook.
    pub(crate) fn marker_row_count(&self) -> usize {
        match self {
            WebhookAction::Receive(ReceiveEvent { subscriber: Some(subscriber), .. }) => subscriber.marker_count(),
            _ => 0,
        }
    }

    /// Returns whether the action removes data.
    pub fn is_removal(&self) -> bool {
        matches!(
            self,
            WebhookAction::DeleteApp { .. }
                | WebhookAction::DeleteEndpoint(_)
                | WebhookAction::ExpungeMessage(_)
                | WebhookAction::ExpungeAttempt(_)
                | WebhookAction::Skip(_)
                | WebhookAction::DeletePortalToken { .. }
                | WebhookAction::EventType(EventTypeChange::Delete { .. })
        )
    }

    /// Returns whether the action is applied on the system shard.
    pub fn is_for_system_shard(&self) -> bool {
        matches!(self, WebhookAction::EventType(_)) || self.app() == Some(&AppRef::Operational)
    }
}

/// The result of applying a webhook action: its reply, a refusal or a storage error.
pub(crate) type ActionResult<T = WebhookReply> = Result<T, EarlyExit<WebhookRefusal>>;

impl From<WebhookRefusal> for EarlyExit<WebhookRefusal> {
    fn from(refusal: WebhookRefusal) -> Self {
        EarlyExit::Refused(refusal)
    }
}
