//! The types of webhook queries and their answers.

use serde::{Deserialize, Serialize};

use crate::{
    codec::is_default,
    gates::GateName,
    id::{DeliveryAttemptId, EndpointId, Id, JobId, MessageId, PortalTokenId},
    names::{AppRef, EndpointRef, MessageRef, Name},
    operation::answers,
    sealed::SealedSecret,
    webhooks::{
        apps::{app::AppView, event_type::EventTypeView, portal::PortalTokenView},
        background::job::JobView,
        deliveries::{
            outcome::{AttemptStatus, AttemptView, DeliveryStatus},
            polling::{PollStart, PolledMessages},
        },
        endpoints::{
            endpoint::{EndpointView, Headers},
            operational::CopyOperationalEndpoints,
            secret::Secret,
        },
        messages::message::MessageView,
        receiving::inbox::InboxView,
    },
};

/// A request for one page of a list: its position, direction and size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest<Cursor = Id> {
    /// The page starts after this cursor, or ends before it with `backwards`. `None` starts at the beginning.
    pub cursor: Option<Cursor>,
    /// Whether to return the page before the cursor. Its items are still in the list's order.
    pub backwards: bool,
    pub descending: bool,
    pub limit: u32,
}

/// One page of a list. `done` is true if there are no more items in this direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPage<T, Cursor = Id> {
    pub items: Vec<T>,
    pub done: bool,
    /// The last row that was read. The next page starts after it, even if it isn't the last item.
    pub cursor: Option<Cursor>,
}

/// A filter for messages, or for attempts by their message. Times are wall-clock times in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageFilter {
    /// Event types and groups of them.
    pub event_types: Option<Vec<Name>>,
    pub channel: Option<String>,
    pub tag: Option<String>,
    pub before_wall_ms: Option<u64>,
    pub after_wall_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFilter {
    pub message: MessageFilter,
    /// The wanted attempt status. `Failed` includes attempts that will be retried.
    pub status: Option<AttemptStatus>,
    /// The first digit of the wanted status code, 1 to 5, or 0 for attempts without a response.
    pub status_code_class: Option<u8>,
    pub endpoint: Option<EndpointRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookQuery {
    App {
        app: AppRef,
    },
    /// Lists the applications of this shard in order of creation.
    Apps {
        page: PageRequest,
    },
    Endpoint {
        app: AppRef,
        endpoint: EndpointRef,
    },
    Endpoints {
        app: AppRef,
        page: PageRequest,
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
        page: PageRequest,
    },
    AttemptsOfMessage {
        app: AppRef,
        message: MessageRef,
        filter: AttemptFilter,
        page: PageRequest,
    },
    AttemptsOfEndpoint {
        app: AppRef,
        endpoint: EndpointRef,
        filter: AttemptFilter,
        page: PageRequest,
    },
    Attempt {
        app: AppRef,
        message: MessageRef,
        attempt: DeliveryAttemptId,
    },
    /// Lists the delivery status of a message for each endpoint that it matched.
    Deliveries {
        app: AppRef,
        message: MessageRef,
        page: PageRequest,
    },
    /// Lists the messages that an endpoint matched.
    MessagesOfEndpoint {
        app: AppRef,
        endpoint: EndpointRef,
        filter: MessageFilter,
        /// The wanted delivery status. `Failed` includes deliveries that were withheld.
        status: Option<DeliveryStatus>,
        with_payload: bool,
        page: PageRequest,
    },
    /// Counts an endpoint's deliveries by status within a time range. Repeat the query with the answer's `next` as
    /// `before`, until that is `None`.
    Tally {
        app: AppRef,
        endpoint: EndpointRef,
        since_wall_ms: u64,
        until_wall_ms: u64,
        before: Option<MessageId>,
    },
    /// Reads the next messages of a polled endpoint.
    Poll {
        app: AppRef,
        endpoint: EndpointRef,
        from: PollStart,
        filter: MessageFilter,
        limit: u32,
    },
    Job {
        job: JobId,
    },
    /// Lists the jobs of this shard in order of creation.
    Jobs {
        page: PageRequest,
    },
    PortalToken {
        token: PortalTokenId,
    },
    /// Reads one event type from the system shard.
    EventType {
        name: Name,
    },
    /// Lists the system shard's event types in name order, after or before `cursor`.
    EventTypes {
        cursor: Option<Name>,
        backwards: bool,
        descending: bool,
        include_archived: bool,
        limit: u32,
    },
    /// Asks the system shard which of these event types don't exist.
    UnknownEventTypes {
        names: Vec<Name>,
    },
    /// Reads all operational endpoints from the system shard, to copy them to data shards.
    #[serde(rename = "Operational")]
    OperationalEndpoints,
    /// Reads the revision of the operational endpoints on any shard.
    OperationalRevision,
    /// Lists the inboxes of a gate that are on this shard.
    Inboxes {
        gate: GateName,
    },
    /// Reads the secret of an endpoint's OAuth client, to compare it with the one in a configuration file.
    ClientSecret {
        app: AppRef,
        endpoint: EndpointRef,
    },
    /// The exhausted messages that block an endpoint's ordering queues.
    BlockingMessages {
        app: AppRef,
        endpoint: EndpointRef,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookAnswer {
    App(AppView),
    Apps(ListPage<AppView>),
    Endpoint(EndpointView),
    Endpoints(ListPage<EndpointView>),
    Secret(Secret),
    Headers(Headers),
    Message(MessageView),
    Messages(ListPage<MessageView>),
    Attempt(AttemptView),
    Attempts(ListPage<AttemptView>),
    Deliveries(ListPage<DeliveryView>),
    MessagesOfEndpoint(ListPage<EndpointMessageView>),
    Tally(Tally),
    Polled(PolledMessages),
    Job(JobView),
    Jobs(ListPage<JobView>),
    PortalToken(PortalTokenView),
    EventType(EventTypeView),
    EventTypes(ListPage<EventTypeView, Name>),
    UnknownEventTypes(Vec<Name>),
    #[serde(rename = "Operational")]
    OperationalEndpoints(CopyOperationalEndpoints),
    OperationalRevision(u64),
    NotFound(MissingObject),
    Inboxes(Vec<InboxView>),
    ClientSecret(Option<SealedSecret>),
    BlockingMessages(Vec<MessageId>),
}

answers! {
    WebhookAnswer:
    AppView { WebhookAnswer::App(app) => app }
    ListPage<AppView> { WebhookAnswer::Apps(page) => page }
    EndpointView { WebhookAnswer::Endpoint(endpoint) => endpoint }
    ListPage<EndpointView> { WebhookAnswer::Endpoints(page) => page }
    Secret { WebhookAnswer::Secret(secret) => secret }
    Headers { WebhookAnswer::Headers(headers) => headers }
    MessageView { WebhookAnswer::Message(message) => message }
    ListPage<MessageView> { WebhookAnswer::Messages(page) => page }
    AttemptView { WebhookAnswer::Attempt(attempt) => attempt }
    ListPage<AttemptView> { WebhookAnswer::Attempts(page) => page }
    ListPage<DeliveryView> { WebhookAnswer::Deliveries(page) => page }
    ListPage<EndpointMessageView> { WebhookAnswer::MessagesOfEndpoint(page) => page }
    Tally { WebhookAnswer::Tally(tally) => tally }
    PolledMessages { WebhookAnswer::Polled(polled) => polled }
    JobView { WebhookAnswer::Job(job) => job }
    ListPage<JobView> { WebhookAnswer::Jobs(page) => page }
    PortalTokenView { WebhookAnswer::PortalToken(token) => token }
    EventTypeView { WebhookAnswer::EventType(event_type) => event_type }
    ListPage<EventTypeView, Name> { WebhookAnswer::EventTypes(page) => page }
    Vec<Name> { WebhookAnswer::UnknownEventTypes(names) => names }
    CopyOperationalEndpoints { WebhookAnswer::OperationalEndpoints(copy) => copy }
    Vec<InboxView> { WebhookAnswer::Inboxes(inboxes) => inboxes }
    Option<SealedSecret> { WebhookAnswer::ClientSecret(secret) => secret }
    Vec<MessageId> { WebhookAnswer::BlockingMessages(messages) => messages }
    u64 { WebhookAnswer::OperationalRevision(revision) => revision }
}

/// The kind of object that a query didn't find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MissingObject {
    App,
    Endpoint,
    /// The endpoint exists, but is not a polled endpoint.
    PolledEndpoint,
    Message,
    Attempt,
    EventType,
    Job,
    PortalToken,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryView {
    /// The endpoint, or `None` if it was deleted so long ago that it is no longer kept.
    pub endpoint: Option<EndpointView>,
    pub endpoint_id: EndpointId,
    pub status: DeliveryStatus,
    /// The wall-clock time of the next attempt, for display. It is set only for a pending delivery whose endpoint is
    /// enabled.
    pub next_attempt_wall_ms: Option<u64>,
    /// Whether this delivery blocks its ordering queue until a person skips or resends it.
    pub blocks: bool,
    /// Whether the status is `Failed` because a person skipped the delivery.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped: bool,
}

/// A message with its delivery status for one endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointMessageView {
    pub message: MessageView,
    pub status: DeliveryStatus,
    /// The wall-clock time of the next attempt, for display. It is set only for a pending delivery whose endpoint is
    /// enabled.
    pub next_attempt_wall_ms: Option<u64>,
    /// Whether this delivery blocks its ordering queue until a person skips or resends it.
    pub blocks: bool,
    /// Whether the status is `Failed` because a person skipped the delivery.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped: bool,
}

/// How many messages of an endpoint have each [`DeliveryStatus`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub succeeded: u64,
    pub pending: u64,
    pub failed: u64,
    pub withheld: u64,
    /// If set, older messages have not been counted yet. Pass it as `before` in the next query.
    pub next: Option<MessageId>,
}
