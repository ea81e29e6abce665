//! The queries of webhooks and their answers.

use serde::{Deserialize, Serialize};

use crate::{
    gates::GateName,
    id::{DeliveryAttemptId, EndpointId, Id, JobId, MessageId, PortalTokenId},
    names::{AppRef, EndpointRef, MessageRef, Name},
    operation::answers,
    sealed::Sealed,
    webhooks::{
        apps::{app::AppView, event_type::EventTypeView, portal::PortalTokenView},
        background::job::JobView,
        deliveries::{
            outcome::{AttemptStatus, AttemptView, DeliveryStatus},
            polling::{PolledMessages, ReadFrom},
        },
        endpoints::{
            endpoint::{EndpointView, Headers},
            operational::CopyOperational,
            secret::Secret,
        },
        messages::message::MessageView,
        receiving::inbox::InboxView,
    },
};

/// The position, direction and size of a page of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageIn<Cursor = Id> {
    /// The page starts after this one, or ends before it with `backwards`. `None`: starts at the beginning.
    pub cursor: Option<Cursor>,
    /// Return the page before the cursor. Its items are still in the list's order.
    pub backwards: bool,
    pub descending: bool,
    pub limit: u32,
}

/// A page of a list. `done`: there is nothing more in this direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T, Cursor = Id> {
    pub items: Vec<T>,
    pub done: bool,
    /// The last row that was read. The next page starts after it, even if it isn't the last item.
    pub cursor: Option<Cursor>,
}

/// A filter for messages, or for attempts by their message. Times are display times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageFilter {
    pub event_types: Option<Vec<Name>>,
    pub channel: Option<String>,
    pub tag: Option<String>,
    pub before_wall_ms: Option<u64>,
    pub after_wall_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFilter {
    pub message: MessageFilter,
    /// `Failed` includes attempts that will be repeated.
    pub status: Option<AttemptStatus>,
    /// 1 to 5; 0 if there was no answer.
    pub status_code_class: Option<u8>,
    pub endpoint: Option<EndpointRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookQuery {
    App {
        app: AppRef,
    },
    /// The applications of this shard, by age.
    Apps {
        page: PageIn,
    },
    Endpoint {
        app: AppRef,
        endpoint: EndpointRef,
    },
    Endpoints {
        app: AppRef,
        page: PageIn,
    },
    Secret {
        app: AppRef,
        endpoint: EndpointRef,
    },
    Headers {
        app: AppRef,
        endpoint: EndpointRef,
    },
    Message {
        app: AppRef,
        message: MessageRef,
        with_payload: bool,
    },
    Messages {
        app: AppRef,
        filter: MessageFilter,
        with_payload: bool,
        page: PageIn,
    },
    AttemptsOfMessage {
        app: AppRef,
        message: MessageRef,
        filter: AttemptFilter,
        page: PageIn,
    },
    AttemptsOfEndpoint {
        app: AppRef,
        endpoint: EndpointRef,
        filter: AttemptFilter,
        page: PageIn,
    },
    Attempt {
        app: AppRef,
        message: MessageRef,
        attempt: DeliveryAttemptId,
    },
    /// The delivery status of a message, for each endpoint that it matched.
    Deliveries {
        app: AppRef,
        message: MessageRef,
        page: PageIn,
    },
    /// The messages that an endpoint matched.
    MessagesOfEndpoint {
        app: AppRef,
        endpoint: EndpointRef,
        filter: MessageFilter,
        /// `Failed` includes those that were withheld.
        status: Option<DeliveryStatus>,
        with_payload: bool,
        page: PageIn,
    },
    /// What became of an endpoint's messages of a time. Ask again with `before` until there is nothing next.
    Tally {
        app: AppRef,
        endpoint: EndpointRef,
        since_wall_ms: u64,
        until_wall_ms: u64,
        before: Option<MessageId>,
    },
    /// The next messages of an endpoint whose receiver polls.
    Poll {
        app: AppRef,
        endpoint: EndpointRef,
        from: ReadFrom,
        filter: MessageFilter,
        limit: u32,
    },
    Job {
        job: JobId,
    },
    /// The jobs of this shard, by age.
    Jobs {
        page: PageIn,
    },
    PortalToken {
        token: PortalTokenId,
    },
    /// System shard.
    EventType {
        name: Name,
    },
    /// System shard: event types by name, after or before `cursor`.
    EventTypes {
        cursor: Option<Name>,
        backwards: bool,
        descending: bool,
        include_archived: bool,
        limit: u32,
    },
    /// System shard: which of these event types don't exist.
    UnknownEventTypes {
        names: Vec<Name>,
    },
    /// System shard: all operational endpoints, for copying.
    Operational,
    /// Any shard: the revision of its operational endpoints.
    OperationalRevision,
    /// The inboxes of a gate that are on this shard.
    Inboxes {
        gate: GateName,
    },
    /// The secret of an endpoint's OAuth client, to compare it with that of a configuration file.
    ClientSecret {
        app: AppRef,
        endpoint: EndpointRef,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookAnswer {
    App(AppView),
    Apps(Page<AppView>),
    Endpoint(EndpointView),
    Endpoints(Page<EndpointView>),
    Secret(Secret),
    Headers(Headers),
    Message(MessageView),
    Messages(Page<MessageView>),
    Attempt(AttemptView),
    Attempts(Page<AttemptView>),
    Deliveries(Page<DeliveryView>),
    MessagesOfEndpoint(Page<EndpointMessageView>),
    Tally(Tally),
    Polled(PolledMessages),
    Job(JobView),
    Jobs(Page<JobView>),
    PortalToken(PortalTokenView),
    EventType(EventTypeView),
    EventTypes(Page<EventTypeView, Name>),
    UnknownEventTypes(Vec<Name>),
    Operational(CopyOperational),
    OperationalRevision(u64),
    NotFound(Missing),
    Inboxes(Vec<InboxView>),
    ClientSecret(Option<Sealed>),
}

answers! {
    WebhookAnswer:
    AppView { WebhookAnswer::App(app) => app }
    Page<AppView> { WebhookAnswer::Apps(page) => page }
    EndpointView { WebhookAnswer::Endpoint(endpoint) => endpoint }
    Page<EndpointView> { WebhookAnswer::Endpoints(page) => page }
    Secret { WebhookAnswer::Secret(secret) => secret }
    Headers { WebhookAnswer::Headers(headers) => headers }
    MessageView { WebhookAnswer::Message(message) => message }
    Page<MessageView> { WebhookAnswer::Messages(page) => page }
    AttemptView { WebhookAnswer::Attempt(attempt) => attempt }
    Page<AttemptView> { WebhookAnswer::Attempts(page) => page }
    Page<DeliveryView> { WebhookAnswer::Deliveries(page) => page }
    Page<EndpointMessageView> { WebhookAnswer::MessagesOfEndpoint(page) => page }
    Tally { WebhookAnswer::Tally(tally) => tally }
    PolledMessages { WebhookAnswer::Polled(polled) => polled }
    JobView { WebhookAnswer::Job(job) => job }
    Page<JobView> { WebhookAnswer::Jobs(page) => page }
    PortalTokenView { WebhookAnswer::PortalToken(token) => token }
    EventTypeView { WebhookAnswer::EventType(event_type) => event_type }
    Page<EventTypeView, Name> { WebhookAnswer::EventTypes(page) => page }
    Vec<Name> { WebhookAnswer::UnknownEventTypes(names) => names }
    CopyOperational { WebhookAnswer::Operational(copy) => copy }
    Vec<InboxView> { WebhookAnswer::Inboxes(inboxes) => inboxes }
    Option<Sealed> { WebhookAnswer::ClientSecret(secret) => secret }
    u64 { WebhookAnswer::OperationalRevision(revision) => revision }
}

/// What was not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    App,
    Endpoint,
    /// The endpoint is there, but its messages are sent.
    PolledEndpoint,
    Message,
    Attempt,
    EventType,
    Job,
    PortalToken,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryView {
    /// `None` if it was deleted long ago.
    pub endpoint: Option<EndpointView>,
    pub endpoint_id: EndpointId,
    pub status: DeliveryStatus,
    /// Display time. Only for a pending delivery whose endpoint is enabled.
    pub next_attempt_wall_ms: Option<u64>,
    /// Other messages wait until a person skips this one or sends it again.
    pub blocks: bool,
}

/// A message, and what became of it for an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointMessageView {
    pub message: MessageView,
    pub status: DeliveryStatus,
    /// Display time. Only for a pending delivery whose endpoint is enabled.
    pub next_attempt_wall_ms: Option<u64>,
    /// Other messages wait until a person skips this one or sends it again.
    pub blocks: bool,
}

/// How many messages of an endpoint have each [`DeliveryStatus`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub succeeded: u64,
    pub pending: u64,
    pub failed: u64,
    pub withheld: u64,
    /// Older messages are not counted yet. Go on before this one.
    pub next: Option<MessageId>,
}
