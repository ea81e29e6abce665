//! The record of a key, and its phase at a given time.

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

/// A row of [`crate::codec::keys::Kind::Record`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The newest token. Its holder owns the key.
    pub(super) token: u64,
    pub(super) fingerprint: String,
    /// Display time.
    pub(super) created_wall_ms: u64,
    pub(super) ttl_us: u64,
    pub(super) state: StoredState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StoredState {
    InProgress(Attempt),
    /// The lease ended, and the work must not be repeated.
    Indeterminate(Attempt),
    Completed(Completion),
}

/// What happens to a key if the lease of its attempt ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnLeaseExpiry {
    /// The next `begin` gets it, with a greater token.
    Takeover,
    /// It stays blocked until a person settles it, or until its late owner completes it.
    Hold,
}

/// Identifies an attempt, so that it can repeat its `begin` if the answer was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptId {
    Given(String),
    /// Drawn by the node that received the call, so that this node can send the command again.
    Drawn(u128),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) id: AttemptId,
    pub(super) on_lease_expiry: OnLeaseExpiry,
    pub(super) lease_ends_at: ShardTime,
    /// Display time.
    pub(super) lease_ends_wall_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) request: Option<String>,
}

/// A message that was published by a completion, or before with the same content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedMessage {
    pub id: MessageId,
    pub event_id: Option<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Completion {
    pub(super) completed_at: ShardTime,
    /// Display time.
    pub(super) completed_wall_ms: u64,
    #[serde(with = "serde_bytes")]
    pub(super) digest: Digest,
    /// The size of the response, which has its own row.
    pub(super) response_bytes: u32,
    /// The messages that were published with it.
    #[serde(default)]
    pub(super) messages: Vec<PublishedMessage>,
}

/// How long an attempt owns its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Display time.
    pub expires_wall_ms: u64,
    /// Counted from the entry's stamp; 0 when the lease is over.
    pub remaining_us: u64,
}

/// The phase of a record at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Its attempt has the lease.
    Leased,
    /// The lease is over, and the next attempt may take over.
    Lapsed,
    Indeterminate,
    Completed,
    /// It has expired and counts as absent.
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
        let response_bytes = u32::try_from(response.plain_bytes()).unwrap_or(u32::MAX);
        Completion { completed_at, completed_wall_ms, digest, response_bytes, messages }
    }
}

/// No attempt gets this token. It marks a record that was settled without a `begin`, and so has no fingerprint.
const NEVER_BEGUN: u64 = 0;

impl Record {
    /// Returns the record of a key whose own record was lost in a restore.
    pub(super) fn never_begun(completion: Completion) -> Record {
        Record {
            token: NEVER_BEGUN,
            fingerprint: String::new(),
            created_wall_ms: completion.completed_wall_ms,
            ttl_us: TTL_MS_DEFAULT * 1_000,
            state: StoredState::Completed(completion),
        }
    }

    /// Whether it belongs to the request with this fingerprint.
    pub(super) fn is_for(&self, fingerprint: &str) -> bool {
        self.fingerprint == fingerprint || self.token == NEVER_BEGUN
    }

    pub(super) fn completed(&self, completion: Completion) -> Record {
        Record {
            token: self.token,
            fingerprint: self.fingerprint.clone(),
            created_wall_ms: self.created_wall_ms,
            ttl_us: self.ttl_us,
            state: StoredState::Completed(completion),
        }
    }

    /// Whether this is the newest token. Only its holder may change the record.
    pub(super) fn is_of(&self, token: u64) -> bool {
        self.token == token || faults::active(Fault::ForgetToken)
    }

    pub(super) fn phase(&self, now: ShardTime) -> Phase {
        match &self.state {
            StoredState::Completed(completion) if now < completion.completed_at.plus_us(self.ttl_us) => {
                Phase::Completed
            }
            StoredState::Completed(_) => Phase::Gone,
            StoredState::Indeterminate(_) => Phase::Indeterminate,
            StoredState::InProgress(attempt) if now < attempt.lease_ends_at => Phase::Leased,
            StoredState::InProgress(attempt) => match attempt.on_lease_expiry {
                OnLeaseExpiry::Hold => Phase::Indeterminate,
                OnLeaseExpiry::Takeover if now < attempt.lease_ends_at.plus_us(self.ttl_us) => Phase::Lapsed,
                OnLeaseExpiry::Takeover => Phase::Gone,
            },
        }
    }

    /// When the record must be checked again; `None`: never.
    pub(super) fn due(&self, now: ShardTime) -> Option<ShardTime> {
        match &self.state {
            StoredState::Completed(completion) => Some(completion.completed_at.plus_us(self.ttl_us)),
            StoredState::Indeterminate(_) => None,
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
            StoredState::Completed(_) => None,
        }
    }

    pub(super) fn completion(&self) -> Option<&Completion> {
        match &self.state {
            StoredState::Completed(completion) => Some(completion),
            StoredState::InProgress(_) | StoredState::Indeterminate(_) => None,
        }
    }

    pub(super) fn expires_wall_ms(&self, completion: &Completion) -> u64 {
        completion.completed_wall_ms.saturating_add(self.ttl_us / 1_000)
    }
}

impl Attempt {
    pub(super) fn lease(&self, now: ShardTime) -> Lease {
        Lease { expires_wall_ms: self.lease_ends_wall_ms, remaining_us: self.lease_ends_at.since_us(now) }
    }
}

/// The state of a record in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    /// In progress, or its lease is over and no other attempt took over yet.
    InProgress,
    Completed,
    Indeterminate,
}

/// A record in the API. It never contains the token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordView {
    pub state: RecordState,
    pub created_wall_ms: u64,
    /// `None` for a completed record.
    pub lease_expires_wall_ms: Option<u64>,
    /// Only for a completed record, like the next two.
    pub completed_wall_ms: Option<u64>,
    pub expires_wall_ms: Option<u64>,
    pub response: Option<Response>,
}

impl Record {
    /// The record for the API, without its response; `None` if it has expired.
    pub(super) fn view(&self, now: ShardTime) -> Option<RecordView> {
        let completion = self.completion();
        Some(RecordView {
            state: self.state_shown(now)?,
            created_wall_ms: self.created_wall_ms,
            lease_expires_wall_ms: self.attempt().map(|attempt| attempt.lease_ends_wall_ms),
            completed_wall_ms: completion.map(|completion| completion.completed_wall_ms),
            expires_wall_ms: completion.map(|completion| self.expires_wall_ms(completion)),
            response: None,
        })
    }

    /// `None` if the record has expired.
    pub(super) fn state_shown(&self, now: ShardTime) -> Option<RecordState> {
        match self.phase(now) {
            Phase::Leased | Phase::Lapsed => Some(RecordState::InProgress),
            Phase::Indeterminate => Some(RecordState::Indeterminate),
            Phase::Completed => Some(RecordState::Completed),
            Phase::Gone => None,
        }
    }
}

/// The stored response, for a repeated request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    pub response: Response,
    /// Display time.
    pub completed_wall_ms: u64,
}
