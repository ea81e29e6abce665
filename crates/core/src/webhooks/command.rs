//! The command for all changes of webhooks, and its reply.
//!
//! The reply to a call with an `idempotency-key` is stored in the same entry as its effects. A repeated call gets the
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
    /// The call's `idempotency-key`.
    pub request: Option<RequestKey>,
    /// The random part of the id that it creates.
    pub nonce: Nonce,
    /// Display time, set by the node that received the call.
    pub wall_ms: u64,
    /// The call, if it is traced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<TraceContext>,
}

/// Identifies a repeated call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// Keys of different scopes never collide. For a call within an application, the application's id is used instead.
    pub scope: String,
    pub key: Key,
    /// SHA-256 of the call: method, path and body.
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
    /// On the system shard.
    EventType(EventTypeChange),
    Receive(Receive),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookReply {
    /// `created`: it is new.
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
    /// The message, without its payload. `repeated`: it was published before, with the same content.
    Published {
        message: MessageView,
        repeated: bool,
    },
    Job(JobView),
    PortalToken(PortalTokenId),
    /// The number behind which the consumer goes on.
    Consumer {
        number: u64,
    },
    /// Something was deleted, set, rotated, skipped or sent again.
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

/// Why a call changed nothing.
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
    /// The password in the URL is hidden, and it isn't known.
    PasswordHidden,
    /// The endpoint's messages are sent, so they can't be read by polling.
    NotPolled,
    /// The messages of a completion would go to more endpoints than this, in all.
    TooManyDeliveries {
        max: u64,
    },
    /// More headers, or larger ones, than an endpoint may have.
    HeadersTooLarge,
    /// Too many former secrets are still valid.
    TooManySecrets,
    /// The event id was published with other content.
    EventIdTaken,
    /// The `idempotency-key` was used for another call.
    RequestMismatch,
    /// The endpoint would have credentials in its URL and an `Authorization` header. A delivery can carry only one of
    /// them.
    TwoCredentials,
    /// The call needs a format to which the shard has not risen yet.
    NotRisen,
    /// The application is that of an inbox, which only its gate configures.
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
        if let Some(known) = read::<RequestRow>(tx.rows, &row)?.filter(|known| tx.now < known.expires_at) {
            return Ok(if known.fingerprint == request.fingerprint {
                known.reply
            } else {
                WebhookReply::Refused(Refusal::RequestMismatch)
            });
        }
        let reply = self.act(tx)?;
        // A refused call changed nothing, so it may be tried again with the same key.
        if !matches!(reply, WebhookReply::Refused(_)) {
            let expires_at = tx.now.plus_us(REQUEST_TTL_US);
            tx.file(&row, expires_at);
            tx.put(row, &RequestRow { fingerprint: request.fingerprint, expires_at, reply: reply.clone() });
        }
        Ok(reply)
    }

    /// Calls within an application are scoped by the application's id, so a reused uid never sees old answers.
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
    /// The application that it names; `None` for event types, jobs, inboxes, tokens that are withdrawn, and a new
    /// application.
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

    /// Returns whether it sets or removes an option of an endpoint.
    pub fn has_options(&self) -> bool {
        match self {
            Action::CreateEndpoint(CreateEndpoint { spec, .. }) | Action::PutEndpoint(PutEndpoint { spec, .. }) => {
                !is_default(&spec.options)
            }
            Action::PatchEndpoint(PatchEndpoint { patch, .. }) => !is_default(&patch.options),
            _ => false,
        }
    }

    /// The message that it stores.
    pub fn message(&self) -> Option<&NewMessage> {
        match self {
            Action::Publish(Publish { message, .. }) | Action::Receive(Receive { message, .. }) => Some(message),
            _ => None,
        }
    }

    /// Compresses the payload of that message if it is large.
    pub fn compress(&mut self) {
        match self {
            Action::Publish(Publish { message, .. }) => message.compress(message.event_id.is_some()),
            Action::Receive(Receive { message, .. }) => message.compress(false),
            _ => {}
        }
    }

    /// Returns how many marks it stores for a received event.
    pub(crate) fn marks(&self) -> usize {
        match self {
            Action::Receive(Receive { subscriber: Some(subscriber), .. }) => subscriber.marks(),
            _ => 0,
        }
    }

    /// Whether it removes data.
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

    /// Whether it belongs on the system shard.
    pub fn is_of_system(&self) -> bool {
        matches!(self, Action::EventType(_)) || self.app() == Some(&AppRef::Operational)
    }
}

/// The result of a change, or why it was refused.
pub(crate) type Changed<T = WebhookReply> = Result<T, Stop<Refusal>>;

impl From<Refusal> for Stop<Refusal> {
    fn from(refusal: Refusal) -> Self {
        Stop::Refused(refusal)
    }
}
