//! The stored row types of webhooks.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::{
    apps::{app::AppSpec, event_type::EventTypeSpec},
    command::WebhookReply,
    deliveries::{
        ordering::QueueId,
        outcome::{AttemptStatus, DeliveryStatus, ReceiverResponse},
    },
    endpoints::{
        endpoint::{EndpointSpec, Headers},
        secret::Secret,
    },
    receiving::{
        inbox::{DuplicateArrivals, QualifiedInboxName},
        inbox_subscriber::SubscriberIndexEntries,
    },
    restore::SequenceGap,
};
use crate::{
    id::{EndpointId, JobId, MessageId, Nonce},
    names::Name,
    time::ShardTime,
    trace::TraceContext,
};

/// SHA-256 of a message's content.
pub(crate) type Digest = [u8; 32];

/// The time and counter of the last id that this shard generated.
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
    /// Set if the application stores the events of this inbox, instead of belonging to an account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inbox: Option<QualifiedInboxName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndpointRow {
    pub uid: Option<Name>,
    pub spec: EndpointSpec,
    pub headers: Headers,
    pub secret: Secret,
    /// The previous signing secrets from rotations, newest first.
    pub previous_secrets: Vec<PreviousSecret>,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousSecret {
    pub secret: Secret,
    pub ends_at: ShardTime,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct EndpointState {
    /// The sequence number of the endpoint's newest message.
    pub sequence: u64,
    /// When the current run of exhausted deliveries began. A successful delivery clears it.
    pub failing: Option<FailingSince>,
    /// The redelivery jobs of this endpoint.
    pub jobs: Vec<JobId>,
    /// The number of messages that are waiting behind others in an ordering queue.
    pub queued: u64,
    /// For a polled endpoint, the highest sequence number that any consumer has committed.
    pub committed: u64,
    /// The ranges of sequence numbers that restores have skipped, in ascending order.
    #[serde(default)]
    pub skipped: Vec<SequenceGap>,
    /// The state for waking retries early. Only inboxes use it.
    #[serde(default)]
    pub waking: WakeState,
}

/// Omits trailing fields that have their default values.
impl Serialize for EndpointState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let EndpointState { sequence, failing, jobs, queued, committed, skipped, waking } = self;
        if *waking != WakeState::default() {
            (sequence, failing, jobs, queued, committed, skipped, waking).serialize(serializer)
        } else if !skipped.is_empty() {
            (sequence, failing, jobs, queued, committed, skipped).serialize(serializer)
        } else {
            (sequence, failing, jobs, queued, committed).serialize(serializer)
        }
    }
}

/// The state that decides whether a successful delivery wakes an inbox's other events for an early retry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WakeState {
    /// The last wake job that a successful delivery started.
    pub job: Option<JobId>,
    /// Whether a scheduled attempt has failed since that job started.
    pub has_failed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailingSince {
    pub since: ShardTime,
    /// The same moment by the wall clock, only for display.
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
    /// When the payload is removed, if the publisher asked for that to happen before the message expires.
    pub payload_expires_at: Option<ShardTime>,
    pub ordering_key: Option<String>,
    /// The size of the payload, or `None` once the payload has been removed.
    #[serde(default)]
    pub payload_bytes: Option<u32>,
    /// How the message was received, if it is an event in an inbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrivals: Option<DuplicateArrivals>,
    /// The subscriber under which an inbox indexed this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscriber_index: Option<SubscriberIndexEntries>,
}

/// The index row that maps an event id to its message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventIdRow {
    pub message: MessageId,
    /// The hash of the message's content. In an inbox, it is [`super::ReceiveEvent::digest`]. It is all zeros if that
    /// was missing, and in a subscriber's marker row.
    #[serde(with = "serde_bytes")]
    pub digest: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct DeliveryRow {
    pub sequence: u64,
    /// The number of recorded attempts, including manually requested ones, but not probes and postponements.
    pub tries: u16,
    pub status: DeliveryStatus,
    /// When the next attempt is due. It is `None` unless the delivery is pending and not queued behind another message.
    pub due: Option<DueTime>,
    /// The status before a manual resend was requested. It is set only until that attempt is recorded.
    pub status_before_resend: Option<DeliveryStatus>,
    /// The number of manual resends that have been requested.
    pub requested: u16,
    /// The delivery's position in an ordering queue. It is cleared once the next message of the queue may follow.
    pub queue_position: Option<QueuePosition>,
    /// The trace context of the request that published the message, if it was traced.
    #[serde(default)]
    pub trace: Option<TraceContext>,
    /// The attempts made outside the retry schedule.
    #[serde(default)]
    pub resends: ExtraAttempts,
    /// Set once a 429 has postponed the delivery, until it ends or is resent.
    #[serde(default)]
    pub postponed: Option<Postponement>,
    /// Whether the status is `Failed` because a person skipped the delivery.
    #[serde(default)]
    pub skipped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Postponement {
    /// When the delivery was first postponed.
    pub since: ShardTime,
    /// The nonce of the last outcome that postponed it, so that a duplicate report counts only once.
    pub nonce: Nonce,
}

/// Omits trailing fields that have their default values. A derived implementation would skip an empty `trace` even when
/// `resends` follows it.
impl Serialize for DeliveryRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let DeliveryRow {
            sequence,
            tries,
            status,
            due,
            status_before_resend,
            requested,
            queue_position,
            trace,
            resends,
            postponed,
            skipped,
        } = self;
        if *skipped {
            (
                sequence,
                tries,
                status,
                due,
                status_before_resend,
                requested,
                queue_position,
                trace,
                resends,
                postponed,
                skipped,
            )
                .serialize(serializer)
        } else if postponed.is_some() {
            (sequence, tries, status, due, status_before_resend, requested, queue_position, trace, resends, postponed)
                .serialize(serializer)
        } else if *resends != ExtraAttempts::default() {
            (sequence, tries, status, due, status_before_resend, requested, queue_position, trace, resends)
                .serialize(serializer)
        } else if trace.is_some() {
            (sequence, tries, status, due, status_before_resend, requested, queue_position, trace).serialize(serializer)
        } else {
            (sequence, tries, status, due, status_before_resend, requested, queue_position).serialize(serializer)
        }
    }
}

/// The state that preserves a delivery's retry schedule while manual resends and wakes add extra attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtraAttempts {
    /// How many of the delivery's attempts were outside the schedule.
    pub tries: u16,
    /// The time of the next scheduled attempt, saved while an extra attempt is due.
    pub scheduled: Option<DueTime>,
    /// When the delivery was last woken, if no scheduled attempt was made since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub woken_at: Option<ShardTime>,
}

impl DeliveryRow {
    /// Creates a delivery with no attempts.
    pub(crate) fn new(sequence: u64, status: DeliveryStatus) -> DeliveryRow {
        let (trace, resends) = (None, ExtraAttempts::default());
        DeliveryRow {
            sequence,
            tries: 0,
            status,
            due: None,
            status_before_resend: None,
            requested: 0,
            queue_position: None,
            trace,
            resends,
            postponed: None,
            skipped: false,
        }
    }

    /// Returns the delivery with any pending attempt cancelled, because it was skipped or because its endpoint or
    /// payload was removed.
    pub(crate) fn into_cancelled(self) -> DeliveryRow {
        let status = match self.due.is_some() || self.status == DeliveryStatus::Pending {
            true => self.final_status_before_resend().unwrap_or(DeliveryStatus::Failed),
            false => self.status,
        };
        DeliveryRow {
            due: None,
            status_before_resend: None,
            queue_position: None,
            status,
            resends: ExtraAttempts::default(),
            postponed: None,
            ..self
        }
    }

    /// Returns whether the delivery was withheld, has failed for good or waits for a retry, and was not skipped.
    pub(crate) fn is_recoverable(&self) -> bool {
        match self.status {
            DeliveryStatus::Failed | DeliveryStatus::Withheld => !self.skipped,
            DeliveryStatus::Pending => {
                let has_succeeded = self.status_before_resend == Some(DeliveryStatus::Succeeded);
                self.postponed.is_some() || (self.tries > 0 && !has_succeeded)
            }
            DeliveryStatus::Succeeded | DeliveryStatus::Offered => false,
        }
    }

    /// Returns whether this delivery blocks its ordering queue until a person intervenes.
    pub(crate) fn blocks(&self) -> bool {
        self.queue_position.is_some_and(|queue_position| queue_position.blocks)
    }

    /// Returns the final status that the delivery had before a manual resend was requested. Returns `None` if it had
    /// not succeeded or been exhausted by then.
    pub(crate) fn final_status_before_resend(&self) -> Option<DeliveryStatus> {
        self.status_before_resend.filter(|status| matches!(status, DeliveryStatus::Succeeded | DeliveryStatus::Failed))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DueTime {
    pub at: ShardTime,
    /// The same moment by the wall clock, only for display.
    pub wall_ms: u64,
}

/// The position of a delivery in one of its endpoint's ordering queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuePosition {
    #[serde(with = "serde_bytes")]
    pub queue: QueueId,
    pub ticket: u64,
    /// Whether the delivery is exhausted, so that the messages behind it wait until a person intervenes.
    pub blocks: bool,
}

/// The head and tail of an ordering queue: the ticket numbers of its first message and of the last one added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueRow {
    pub first: u64,
    pub last: u64,
    /// The first message, if its retries were exhausted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<MessageId>,
}

/// A message that is waiting behind others in an ordering queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueuedMessageRow {
    pub message: MessageId,
    pub payload_bytes: u32,
    pub since: DueTime,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptRow {
    pub endpoint: EndpointId,
    pub status: AttemptStatus,
    /// Whether the attempt was requested manually.
    pub is_resend: bool,
    pub response: ReceiverResponse,
}

/// The cursor of a bulk deletion: the rows up to and including this key have been deleted. It is `None` if no position
/// is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletionCursor(pub Option<Bytes>);

/// The stored reply to a request with an `idempotency-key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredReplyRow {
    #[serde(with = "serde_bytes")]
    pub fingerprint: [u8; 32],
    pub expires_at: ShardTime,
    pub reply: WebhookReply,
}

/// The number of event types, and a revision that counts the changes to any of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventTypeTotalsRow {
    pub number: u64,
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EventTypeRow {
    pub spec: EventTypeSpec,
    pub created_wall_ms: u64,
    pub updated_wall_ms: u64,
}
