//! The stored record of an idempotency key, and the state that it is in at a given time.

use serde::{Deserialize, Serialize};

use super::{
    StoredResponse,
    bounds::TTL_MS_DEFAULT,
    response::{Digest, Response},
};
use crate::{
    faults::{self, Fault},
    id::MessageId,
    names::Name,
    time::ShardTime,
};

/// The stored state of one idempotency key. A large response has a separate row, so that this one stays small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The fencing token of the latest attempt. Only a command with this token may complete, extend or abandon the key.
    pub(super) token: u64,
    pub(super) fingerprint: String,
    /// When the key was first begun, by the wall clock. It is only for display.
    pub(super) created_wall_ms: u64,
    pub(super) ttl_us: u64,
    pub(super) state: StoredState,
    /// The ids of the attempts that may not acquire this key again, oldest first. They are stored in this row, so that
    /// a `begin` needs no second read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) retired: Vec<AttemptId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StoredState {
    InProgress(Attempt),
    /// The lease ended without an outcome. The work may have been done, so no retry may start.
    Indeterminate(Attempt),
    Completed(Completion),
    /// The key is free. Its row is kept until this time, only to remember the ids of its retired attempts.
    Freed(ShardTime),
    /// The key was freed while unknown keys are doubted. Its row is kept for as long as they are, and is looked at again
    /// at this time.
    Released(ShardTime),
}

/// What happens to a key whose attempt is neither completed nor abandoned before its lease ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnLeaseExpiry {
    /// The next `begin` starts a new attempt, with a greater fencing token, if it also has `Takeover`.
    Takeover,
    /// Retries are refused until the late attempt completes or abandons the key, or a person settles or releases it.
    Hold,
}

/// Identifies an attempt. While its lease lasts, a repeated `begin` with the same id gets the same token again, so a
/// lost reply does no harm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptId {
    Given(String),
    /// A random id from the node that received a call without an `attempt_id`. It makes the node's own retries safe.
    #[serde(rename = "Drawn")]
    Random(u128),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) on_lease_expiry: OnLeaseExpiry,
    pub(super) lease_ends_at: ShardTime,
    /// The end of the lease by the wall clock, only for display. `lease_ends_at` decides.
    pub(super) lease_ends_wall_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) request: Option<String>,
}

/// The ids of a webhook message that a completion has published. If its `event_id` was published before with the same
/// content, these are the ids of that earlier message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedMessage {
    pub id: MessageId,
    pub event_id: Option<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Completion {
    pub(super) completed_at: ShardTime,
    /// The time of completion by the wall clock, only for display. `completed_at` decides when the record expires.
    pub(super) completed_wall_ms: u64,
    #[serde(with = "serde_bytes")]
    pub(super) digest: Digest,
    /// The approximate uncompressed size of the stored response, so that it is known without reading the response's
    /// row.
    pub(super) response_bytes: u32,
    /// The webhook messages that were published with the completion. A retry of the completion gets the same list.
    #[serde(default)]
    pub(super) messages: Vec<PublishedMessage>,
    /// The response, unless it has a row of its own. `digest` then covers only the messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) response: Option<StoredResponse>,
}

/// The remaining time for which an attempt owns its idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The end of the lease by the wall clock, only for display.
    pub expires_wall_ms: u64,
    /// The time left when the command was applied, or 0 if the lease has ended.
    pub remaining_us: u64,
}

/// The effective state of a record at a given time. Unlike the stored state, it reflects the end of the lease and the
/// record's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EffectiveRecordState {
    /// An attempt is running, and its lease is valid.
    Leased,
    /// The attempt's lease has ended, and the next `begin` may take the key over.
    LeaseExpired,
    Indeterminate,
    Completed,
    /// The record has expired or was freed. It is treated as absent, although its row may not be deleted yet.
    Gone,
}

impl Completion {
    pub(super) fn new(
        completed_at: ShardTime,
        completed_wall_ms: u64,
        digest: Digest,
        response: &StoredResponse,
        messages: Vec<PublishedMessage>,
    ) -> Completion {
        let response_bytes = u32::try_from(response.uncompressed_size()).unwrap_or(u32::MAX);
        Completion { completed_at, completed_wall_ms, digest, response_bytes, messages, response: None }
    }
}

/// The fencing token of a record that was completed without a `begin`, after a restore had lost the original. Real
/// tokens start at 1.
const NEVER_BEGUN: u64 = 0;

impl Record {
    /// Builds a completed record for a key whose original record was lost in a restore. Its fingerprint is unknown, so
    /// it matches any request.
    pub(super) fn completed_without_begin(completion: Completion) -> Record {
        Record {
            token: NEVER_BEGUN,
            fingerprint: String::new(),
            created_wall_ms: completion.completed_wall_ms,
            ttl_us: TTL_MS_DEFAULT * 1_000,
            state: StoredState::Completed(completion),
            retired: Vec::new(),
        }
    }

    /// Builds the row of a free key, which only remembers its retired attempts until `until`.
    pub(super) fn freed(until: ShardTime, retired: Vec<AttemptId>) -> Record {
        let state = StoredState::Freed(until);
        Record { token: NEVER_BEGUN, fingerprint: String::new(), created_wall_ms: 0, ttl_us: 0, state, retired }
    }

    /// Returns whether a request with this fingerprint is a retry of the record's request. A record that was rebuilt
    /// after a restore matches every fingerprint.
    pub(super) fn matches_fingerprint(&self, fingerprint: &str) -> bool {
        self.fingerprint == fingerprint || self.token == NEVER_BEGUN
    }

    pub(super) fn with_completion(&self, completion: Completion) -> Record {
        Record {
            token: self.token,
            fingerprint: self.fingerprint.clone(),
            created_wall_ms: self.created_wall_ms,
            ttl_us: self.ttl_us,
            state: StoredState::Completed(completion),
            retired: Vec::new(),
        }
    }

    /// Returns whether `token` is the fencing token of the latest attempt, which alone may complete, extend or abandon
    /// the key.
    pub(super) fn is_owned_by(&self, token: u64) -> bool {
        self.token == token || faults::active(Fault::ForgetToken)
    }

    pub(super) fn effective_state(&self, now: ShardTime) -> EffectiveRecordState {
        match &self.state {
            StoredState::Completed(completion) if now < completion.completed_at.plus_us(self.ttl_us) => {
                EffectiveRecordState::Completed
            }
            StoredState::Completed(_) | StoredState::Freed(_) | StoredState::Released(_) => EffectiveRecordState::Gone,
            StoredState::Indeterminate(_) => EffectiveRecordState::Indeterminate,
            StoredState::InProgress(attempt) if now < attempt.lease_ends_at => EffectiveRecordState::Leased,
            StoredState::InProgress(attempt) => match attempt.on_lease_expiry {
                OnLeaseExpiry::Hold => EffectiveRecordState::Indeterminate,
                OnLeaseExpiry::Takeover if now < attempt.lease_ends_at.plus_us(self.ttl_us) => {
                    EffectiveRecordState::LeaseExpired
                }
                OnLeaseExpiry::Takeover => EffectiveRecordState::Gone,
            },
        }
    }

    /// Returns when the record must be checked again, because its lease ends or it expires. That time may have passed.
    /// Returns `None` once the record is stored as indeterminate, because it then never expires.
    pub(super) fn next_deadline(&self, now: ShardTime) -> Option<ShardTime> {
        match &self.state {
            StoredState::Completed(completion) => Some(completion.completed_at.plus_us(self.ttl_us)),
            StoredState::Indeterminate(_) => None,
            StoredState::Freed(until) | StoredState::Released(until) => Some(*until),
            StoredState::InProgress(attempt) if now < attempt.lease_ends_at => Some(attempt.lease_ends_at),
            StoredState::InProgress(attempt) => match attempt.on_lease_expiry {
                OnLeaseExpiry::Hold => Some(attempt.lease_ends_at),
                OnLeaseExpiry::Takeover => Some(attempt.lease_ends_at.plus_us(self.ttl_us)),
            },
        }
    }

    pub(super) fn attempt(&self) -> Option<&Attempt> {
        match &self.state {
            StoredState::InProgress(attempt) | StoredState::Indeterminate(attempt) => Some(attempt),
            StoredState::Completed(_) | StoredState::Freed(_) | StoredState::Released(_) => None,
        }
    }

    pub(super) fn completion(&self) -> Option<&Completion> {
        match &self.state {
            StoredState::Completed(completion) => Some(completion),
            StoredState::InProgress(_)
            | StoredState::Indeterminate(_)
            | StoredState::Freed(_)
            | StoredState::Released(_) => None,
        }
    }

    pub(super) fn has_separate_response(&self) -> bool {
        self.completion().is_some_and(|completion| completion.response.is_none())
    }

    pub(super) fn expires_wall_ms(&self, completed_wall_ms: u64) -> u64 {
        completed_wall_ms.saturating_add(self.ttl_us / 1_000)
    }
}

impl Attempt {
    pub(super) fn lease(&self, now: ShardTime) -> Lease {
        Lease { expires_wall_ms: self.lease_ends_wall_ms, remaining_us: self.lease_ends_at.since_us(now) }
    }
}

/// The state of a record as the HTTP API reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    /// An attempt is running, or its lease has ended and no retry has taken the key over yet.
    InProgress,
    Completed,
    Indeterminate,
}

/// A record as the HTTP API shows it. It omits the fencing token, which would let a reader complete the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordView {
    pub state: RecordState,
    pub created_wall_ms: u64,
    /// When the attempt's lease ends, by the wall clock. `None` for a completed record.
    pub lease_expires_wall_ms: Option<u64>,
    /// When the key was completed, by the wall clock. This, the expiry time and the response are `None` until then.
    pub completed_wall_ms: Option<u64>,
    pub expires_wall_ms: Option<u64>,
    pub response: Option<Response>,
}

impl Record {
    /// Returns the record as the HTTP API shows it, without its response, or `None` if it has expired.
    pub(super) fn view(&self, now: ShardTime) -> Option<RecordView> {
        let completion = self.completion();
        Some(RecordView {
            state: self.public_state(now)?,
            created_wall_ms: self.created_wall_ms,
            lease_expires_wall_ms: self.attempt().map(|attempt| attempt.lease_ends_wall_ms),
            completed_wall_ms: completion.map(|completion| completion.completed_wall_ms),
            expires_wall_ms: completion.map(|completion| self.expires_wall_ms(completion.completed_wall_ms)),
            response: None,
        })
    }

    /// Returns the state that the HTTP API reports, or `None` if the record has expired.
    pub(super) fn public_state(&self, now: ShardTime) -> Option<RecordState> {
        match self.effective_state(now) {
            EffectiveRecordState::Leased | EffectiveRecordState::LeaseExpired => Some(RecordState::InProgress),
            EffectiveRecordState::Indeterminate => Some(RecordState::Indeterminate),
            EffectiveRecordState::Completed => Some(RecordState::Completed),
            EffectiveRecordState::Gone => None,
        }
    }
}

/// The stored response of a completed key, as a retry gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    pub response: Response,
    /// When the key was completed, by the wall clock. It is only for display.
    pub completed_wall_ms: u64,
}
