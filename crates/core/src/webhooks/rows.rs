//! The stored rows of webhooks.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::{
    apps::{app::AppSpec, event_type::EventTypeSpec},
    command::WebhookReply,
    deliveries::{
        ordering::QueueId,
        outcome::{AttemptStatus, DeliveryStatus, ReceiverAnswer},
    },
    endpoints::{
        endpoint::{EndpointSpec, Headers},
        secret::Secret,
    },
    receiving::{
        inbox::{Arrivals, Inbox},
        inbox_subscriber::Filing,
    },
    restore::Skipped,
};
use crate::{
    id::{EndpointId, JobId, MessageId},
    names::Name,
    time::ShardTime,
    trace::TraceContext,
};

/// SHA-256 of a message's content.
pub(crate) type Digest = [u8; 32];

/// The newest id of the shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastId {
    pub at: ShardTime,
    pub counter: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppRow {
    pub uid: Option<Name>,
    pub spec: AppSpec,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
    pub endpoints: u32,
    /// From format 4 on: it belongs to no account, and keeps the events of this inbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbox: Option<Inbox>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndpointRow {
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    pub headers: Headers,
    pub secret: Secret,
    /// The newest first.
    pub former: Vec<FormerSecret>,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerSecret {
    pub secret: Secret,
    pub ends_at: ShardTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct EndpointState {
    /// The number of the newest message.
    pub sequence: u64,
    /// Since when messages have been given up without a success in between.
    pub failing: Option<Failing>,
    /// The jobs that send its messages again.
    pub jobs: Vec<JobId>,
    /// Messages that wait behind others of their queue.
    pub queued: u64,
    /// If its receiver polls: the number up to which a consumer has committed.
    pub committed: u64,
    /// The numbers that restores have jumped over, in ascending order.
    #[serde(default)]
    pub skipped: Vec<Skipped>,
    /// From format 5 on, in inboxes.
    #[serde(default)]
    pub waking: Waking,
}

/// Leaves out the last fields while they have their defaults.
impl Serialize for EndpointState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let EndpointState { sequence, failing, jobs, queued, committed, skipped, waking } = self;
        if *waking != Waking::default() {
            (sequence, failing, jobs, queued, committed, skipped, waking).serialize(serializer)
        } else if !skipped.is_empty() {
            (sequence, failing, jobs, queued, committed, skipped).serialize(serializer)
        } else {
            (sequence, failing, jobs, queued, committed).serialize(serializer)
        }
    }
}

/// Says whether a success wakes the other events of an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waking {
    /// The last job that a success has started.
    pub job: Option<JobId>,
    /// An attempt of the schedule has failed since then.
    pub has_failed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failing {
    pub since: ShardTime,
    /// Display time.
    pub since_wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageRow {
    pub event_id: Option<Name>,
    pub event_type: Name,
    pub channels: Vec<String>,
    pub tags: Vec<String>,
    pub created_wall_ms: u64,
    pub expires_at: ShardTime,
    /// If the publisher asked for the payload to be removed earlier.
    pub payload_expires_at: Option<ShardTime>,
    pub ordering_key: Option<String>,
    /// The size of its payload. `None` once that is removed.
    #[serde(default)]
    pub payload_bytes: Option<u32>,
    /// From format 4 on: it is an event in an inbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrivals: Option<Arrivals>,
    /// From format 6 on, in inboxes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filing: Option<Filing>,
}

/// The message of an event id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventIdRow {
    pub message: MessageId,
    /// In an inbox, it is [`super::Receive::digest`]. It is zeros if that was missing, and in a mark.
    #[serde(with = "serde_bytes")]
    pub digest: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct DeliveryRow {
    pub sequence: u64,
    /// All recorded attempts, also those that people asked for.
    pub tries: u16,
    pub status: DeliveryStatus,
    /// `None` unless the delivery is pending and no other message must come first.
    pub due: Option<Due>,
    /// Set while the next attempt is one that a person asked for: what the status was before.
    pub asked_from: Option<DeliveryStatus>,
    /// How many attempts people have asked for.
    pub asked: u16,
    /// Its place in a queue, until the next message of the queue may follow.
    pub place: Option<QueuePosition>,
    /// The call that published the message, if it was traced.
    #[serde(default)]
    pub trace: Option<TraceContext>,
    /// From format 3 on.
    #[serde(default)]
    pub resends: Resends,
}

/// Leaves out the last fields while they have their defaults. A derived implementation would skip `trace` before
/// `resends`.
impl Serialize for DeliveryRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let DeliveryRow { sequence, tries, status, due, asked_from, asked, place, trace, resends } = self;
        if *resends != Resends::default() {
            (sequence, tries, status, due, asked_from, asked, place, trace, resends).serialize(serializer)
        } else if trace.is_some() {
            (sequence, tries, status, due, asked_from, asked, place, trace).serialize(serializer)
        } else {
            (sequence, tries, status, due, asked_from, asked, place).serialize(serializer)
        }
    }
}

/// Keeps the retry schedule of a delivery apart from the attempts that resends and wakes add while it runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resends {
    /// How many of the delivery's tries were such attempts.
    pub tries: u16,
    /// While such an attempt is due: when the next attempt of the schedule is.
    pub scheduled: Option<Due>,
    /// From format 5 on: when it was last woken, if no attempt of the schedule was made since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub woken_at: Option<ShardTime>,
}

impl DeliveryRow {
    /// A delivery that was not tried.
    pub(crate) fn new(sequence: u64, status: DeliveryStatus) -> DeliveryRow {
        let (trace, resends) = (None, Resends::default());
        DeliveryRow { sequence, tries: 0, status, due: None, asked_from: None, asked: 0, place: None, trace, resends }
    }

    /// The delivery after it was skipped, or after its endpoint or its payload was removed.
    pub(crate) fn given_up(self) -> DeliveryRow {
        let status = match self.due.is_some() || self.status == DeliveryStatus::Pending {
            true => self.settled_before().unwrap_or(DeliveryStatus::Failed),
            false => self.status,
        };
        DeliveryRow { due: None, asked_from: None, place: None, status, resends: Resends::default(), ..self }
    }

    /// Whether the messages behind it wait for a person.
    pub(crate) fn blocks(&self) -> bool {
        self.place.is_some_and(|place| place.blocks)
    }

    /// What had become of it before a person asked for one more attempt. `None` if its schedule isn't over.
    pub(crate) fn settled_before(&self) -> Option<DeliveryStatus> {
        self.asked_from.filter(|status| matches!(status, DeliveryStatus::Succeeded | DeliveryStatus::Failed))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Due {
    pub at: ShardTime,
    /// Display time.
    pub wall_ms: u64,
}

/// The place of a delivery in a queue of its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuePosition {
    #[serde(with = "serde_bytes")]
    pub queue: QueueId,
    pub ticket: u64,
    /// It was given up, and the messages behind it wait for a person.
    pub blocks: bool,
}

/// The tickets of the first message of a queue, and of the last one that came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    pub first: u64,
    pub last: u64,
}

/// A message that waits behind others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuedRow {
    pub message: MessageId,
    pub payload_bytes: u32,
    pub since: Due,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptRow {
    pub endpoint: EndpointId,
    pub status: AttemptStatus,
    /// A person asked for it.
    pub is_asked: bool,
    pub answer: ReceiverAnswer,
}

/// The progress of a removal: the rows up to and including this key are gone. `None`: unknown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClearedTo(pub Option<Bytes>);

/// The stored reply to a call with an `idempotency-key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestRow {
    #[serde(with = "serde_bytes")]
    pub fingerprint: [u8; 32],
    pub expires_at: ShardTime,
    pub reply: WebhookReply,
}

/// The number of event types, and how often any of them was changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventTypesRow {
    pub number: u64,
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventTypeRow {
    pub spec: EventTypeSpec,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}
