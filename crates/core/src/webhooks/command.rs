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
    background::job::{ChangeJob, JobView, StartJob, Which},
    bounds::REQUEST_TTL_US,
    deliveries::{ordering::Skip, polling::MoveConsumer, resend::Resend},
    endpoints::{
        endpoint::{
            CreateEndpoint, DeleteEndpoint, EndpointView, PatchEndpoint, PutEndpoint, RotateSecret, SetHeaders,
        },
        options::OptionsRefusal,
    },
    messages::message::{ExpungeAttempt, ExpungeMessage, MessageView, NewMessage, Publish},
    receiving::{inbox, receive::Receive},
    rows::RequestRow,
    transaction::{WebhookTx, find_app_id},
};
use crate::{
    account::Key,
    codec::is_default,
    codec::keys,
    format::{Capability, Format},
    id::{Nonce, PortalTokenId, Stamp},
    names::{AppRef, Name},
    operation::answers,
    rows::{RowsError, read},
    stop::Stop,
    trace::TraceContext,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookCommand {
    pub action: Action,
    /// The request's `idempotency-key`, if it has one.
    pub request: Option<RequestKey>,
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
pub struct RequestKey {
    /// The key's namespace: keys of different scopes never collide. For a request within an application, the
    /// application's id is used instead.
    pub scope: String,
    pub key: Key,
    /// The SHA-256 of the request's method, path and body.
    #[serde(with = "serde_bytes")]
    pub fingerprint: [u8; 32],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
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
    Skip(Skip),
    MoveConsumer(MoveConsumer),
    StartJob(StartJob),
    ChangeJob(ChangeJob),
    CreatePortalToken(CreatePortalToken),
    DeletePortalToken {
        token: PortalTokenId,
    },
    /// Changes the catalogue of event types, which is on the system shard.
    EventType(EventTypeChange),
    Receive(Receive),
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
    Refused(Refusal),
}

answers! {
    WebhookReply:
    (AppView, bool) { WebhookReply::App { app, created } => (app, created) }
    (EndpointView, bool) { WebhookReply::Endpoint { endpoint, created } => (endpoint, created) }
    (EventTypeView, bool) { WebhookReply::EventType { event_type, created } => (event_type, created) }
    (MessageView, bool) { WebhookReply::Published { message, repeated } => (message, repeated) }
    JobView { WebhookReply::Job(job) => job }
    PortalTokenId { WebhookReply::PortalToken(token) => token }
    u64 { WebhookReply::Consumer { number } => number }
    () { WebhookReply::Done => () }
}

/// Why a webhook command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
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
    NotRisen,
    /// The application belongs to an inbox, so only the inbox's gate may configure it.
    OfInbox,
    Options(OptionsRefusal),
}

impl WebhookCommand {
    pub(crate) fn apply(&self, tx: &mut WebhookTx<'_>) -> Result<WebhookReply, RowsError> {
        let needed = self.action.format();
        if needed > Format::TWO && needed > tx.format()? {
            return Ok(WebhookReply::Refused(Refusal::NotRisen));
        }
        let Some(request) = &self.request else { return self.act(tx) };
        let row = keys::request(&self.scope(tx, request)?, request.key.as_str());
        if let Some(stored) = read::<RequestRow>(tx.rows, &row)?.filter(|stored| tx.now < stored.expires_at) {
            return Ok(if stored.fingerprint == request.fingerprint {
                stored.reply
            } else {
                WebhookReply::Refused(Refusal::RequestMismatch)
            });
        }
        let reply = self.act(tx)?;
        // A refused request changed nothing, so its reply is not stored, and it may be retried with the same key.
        if !matches!(reply, WebhookReply::Refused(_)) {
            let expires_at = tx.now.plus_us(REQUEST_TTL_US);
            tx.file(&row, expires_at);
            tx.put(row, &RequestRow { fingerprint: request.fingerprint, expires_at, reply: reply.clone() });
        }
        Ok(reply)
    }

    /// Returns the scope of the request's idempotency key. Requests within an application are scoped by its id, so a
    /// new application that reuses a uid never gets the old one's replies.
    fn scope(&self, tx: &WebhookTx<'_>, request: &RequestKey) -> Result<String, RowsError> {
        let within = match &self.action {
            Action::CreateEndpoint(CreateEndpoint { app, .. })
            | Action::RotateSecret(RotateSecret { app, .. })
            | Action::Resend(Resend { app, .. })
            | Action::Skip(Skip { app, .. })
            | Action::MoveConsumer(MoveConsumer { app, .. })
            | Action::StartJob(StartJob { app, .. })
            | Action::Publish(Publish { app, .. }) => find_app_id(tx.rows, app)?,
            _ => None,
        };
        Ok(within.map_or_else(|| request.scope.clone(), |app| app.to_string()))
    }

    fn act(&self, tx: &mut WebhookTx<'_>) -> Result<WebhookReply, RowsError> {
        let stamp = Stamp { nonce: self.nonce, wall_ms: self.wall_ms, trace: self.trace };
        let done = inbox::expect_allowed(tx, &self.action).and_then(|()| match &self.action {
            Action::CreateApp(create) => create.apply(tx, stamp),
            Action::PutApp(put) => put.apply(tx, stamp),
            Action::PatchApp(patch) => patch.apply(tx, stamp),
            Action::DeleteApp { app } => app::delete(tx, app),
            Action::CreateEndpoint(create) => create.apply(tx, stamp),
            Action::PutEndpoint(put) => put.apply(tx, stamp),
            Action::PatchEndpoint(patch) => patch.apply(tx, stamp),
            Action::DeleteEndpoint(delete) => delete.apply(tx, stamp),
            Action::SetHeaders(set) => set.apply(tx, stamp),
            Action::RotateSecret(rotate) => rotate.apply(tx, stamp),
            Action::Publish(publish) => publish.apply(tx, stamp),
            Action::ExpungeMessage(expunge) => expunge.apply(tx),
            Action::ExpungeAttempt(expunge) => expunge.apply(tx),
            Action::Resend(resend) => resend.apply(tx, stamp),
            Action::Skip(skip) => skip.apply(tx),
            Action::MoveConsumer(change) => change.apply(tx),
            Action::StartJob(start) => start.apply(tx, stamp),
            Action::ChangeJob(change) => change.apply(tx),
            Action::CreatePortalToken(create) => create.apply(tx, stamp),
            Action::DeletePortalToken { token } => portal::delete(tx, *token),
            Action::EventType(change) => change.apply(tx, stamp),
            Action::Receive(receive) => receive.apply(tx, stamp),
        });
        done.or_else(|stop| Ok(WebhookReply::Refused(stop.refusal()?)))
    }
}

impl Action {
    /// Returns the application that the action refers to. It is `None` for creating an application, changing event
    /// types or jobs, receiving into an inbox, and revoking a portal token.
    pub fn app(&self) -> Option<&AppRef> {
        Some(match self {
            Action::CreateApp(_)
            | Action::Receive(_)
            | Action::EventType(_)
            | Action::ChangeJob(_)
            | Action::DeletePortalToken { .. } => {
                return None;
            }
            Action::PutApp(PutApp { app, .. })
            | Action::PatchApp(PatchApp { app, .. })
            | Action::DeleteApp { app }
            | Action::CreateEndpoint(CreateEndpoint { app, .. })
            | Action::PutEndpoint(PutEndpoint { app, .. })
            | Action::PatchEndpoint(PatchEndpoint { app, .. })
            | Action::DeleteEndpoint(DeleteEndpoint { app, .. })
            | Action::SetHeaders(SetHeaders { app, .. })
            | Action::RotateSecret(RotateSecret { app, .. })
            | Action::Publish(Publish { app, .. })
            | Action::ExpungeMessage(ExpungeMessage { app, .. })
            | Action::ExpungeAttempt(ExpungeAttempt { app, .. })
            | Action::Resend(Resend { app, .. })
            | Action::Skip(Skip { app, .. })
            | Action::MoveConsumer(MoveConsumer { app, .. })
            | Action::StartJob(StartJob { app, .. })
            | Action::CreatePortalToken(CreatePortalToken { app, .. }) => app,
        })
    }

    /// The format that the cluster must have before the action is sent.
    pub fn format(&self) -> Format {
        let uid = match self {
            Action::StartJob(StartJob { which: Which::Chosen { .. }, .. }) => {
                return Capability::ChosenMessages.format();
            }
            Action::StartJob(StartJob { which: Which::Waiting(_), .. }) => return Capability::Waking.format(),
            Action::Receive(Receive { subscriber: Some(_), .. }) => return Capability::SubscriberSecrets.format(),
            Action::Receive(Receive { digest: Some(_), .. }) => return Capability::Subscribers.format(),
            Action::Receive(_) => return Capability::Inboxes.format(),
            Action::CreateEndpoint(CreateEndpoint { spec, .. }) | Action::PutEndpoint(PutEndpoint { spec, .. })
                if self.has_options() =>
            {
                return spec.options.needs();
            }
            Action::PatchEndpoint(PatchEndpoint { patch, .. }) if self.has_options() => return patch.options.needs(),
            Action::PutApp(PutApp { app: AppRef::Uid(uid), uid: None, .. }) => Some(uid),
            Action::CreateApp(CreateApp { uid, .. }) | Action::PutApp(PutApp { uid, .. }) => uid.as_ref(),
            Action::PatchApp(PatchApp { patch, .. }) => patch.uid.as_ref().and_then(Option::as_ref),
            Action::DeleteApp { .. }
            | Action::DeletePortalToken { .. }
            | Action::CreateEndpoint(_)
            | Action::PutEndpoint(_)
            | Action::PatchEndpoint(_)
            | Action::DeleteEndpoint(_)
            | Action::SetHeaders(_)
            | Action::RotateSecret(_)
            | Action::Publish(_)
            | Action::ExpungeMessage(_)
            | Action::ExpungeAttempt(_)
            | Action::Resend(_)
            | Action::Skip(_)
            | Action::MoveConsumer(_)
            | Action::StartJob(_)
            | Action::ChangeJob(_)
            | Action::CreatePortalToken(_)
            | Action::EventType(_) => None,
        };
        uid.map(Name::format_as_app_uid).max(self.app().map(AppRef::format)).unwrap_or_default()
    }

    /// Returns whether the action sets or removes an option of an endpoint.
    pub fn has_options(&self) -> bool {
        match self {
            Action::CreateEndpoint(CreateEndpoint { spec, .. }) | Action::PutEndpoint(PutEndpoint { spec, .. }) => {
                !is_default(&spec.options)
            }
            Action::PatchEndpoint(PatchEndpoint { patch, .. }) => !is_default(&patch.options),
            _ => false,
        }
    }

    /// Returns the message that the action stores, if any.
    pub fn message(&self) -> Option<&NewMessage> {
        match self {
            Action::Publish(Publish { message, .. }) | Action::Receive(Receive { message, .. }) => Some(message),
            _ => None,
        }
    }

    /// Compresses the payload of the action's message if it is large.
    pub fn compress(&mut self) {
        match self {
            Action::Publish(Publish { message, .. }) => message.compress(message.event_id.is_some()),
            Action::Receive(Receive { message, .. }) => message.compress(false),
            _ => {}
        }
    }

    /// Returns how many subscriber marker rows the action stores for an incoming webhook.
    pub(crate) fn marks(&self) -> usize {
        match self {
            Action::Receive(Receive { subscriber: Some(subscriber), .. }) => subscriber.marks(),
            _ => 0,
        }
    }

    /// Returns whether the action removes data.
    pub fn is_removal(&self) -> bool {
        matches!(
            self,
            Action::DeleteApp { .. }
                | Action::DeleteEndpoint(_)
                | Action::ExpungeMessage(_)
                | Action::ExpungeAttempt(_)
                | Action::Skip(_)
                | Action::DeletePortalToken { .. }
                | Action::EventType(EventTypeChange::Delete { .. })
        )
    }

    /// Returns whether the action is applied on the system shard.
    pub fn is_of_system(&self) -> bool {
        matches!(self, Action::EventType(_)) || self.app() == Some(&AppRef::Operational)
    }
}

/// The result of applying a webhook action: its reply, a refusal or a storage error.
pub(crate) type Changed<T = WebhookReply> = Result<T, Stop<Refusal>>;

impl From<Refusal> for Stop<Refusal> {
    fn from(refusal: Refusal) -> Self {
        Stop::Refused(refusal)
    }
}
