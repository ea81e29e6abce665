//! The command that claims an idempotency key before the request's work is done. If the key is free, the caller gets a
//! lease and a fencing token.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    record::{Attempt, AttemptId, EffectiveRecordState, Lease, OnLeaseExpiry, Record, StoredState},
};
use crate::{format::Format, rows::RowsError};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginCommand {
    pub account: Account,
    pub key: Key,
    /// The caller's hash of its request. It tells a retry from a different request that reuses the key.
    pub fingerprint: String,
    /// How long the record and its response are kept after the key is completed.
    pub ttl_us: u64,
    pub lease_us: u64,
    pub on_lease_expiry: OnLeaseExpiry,
    pub attempt: AttemptId,
    /// The wall-clock time of the node that received the call. It is only shown to users, and decides nothing.
    pub wall_ms: u64,
    /// The HTTP method and path, if the request came through a gate. They help a person who must later find out whether
    /// its work was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BeginReply {
    /// The caller owns the key until the lease ends, and should now do the work.
    Started {
        token: u64,
        lease: Lease,
    },
    /// Another attempt owns the key. The node uses that attempt's `token` to wait for its end, and never reveals it to
    /// the caller.
    InProgress {
        token: u64,
        lease_remaining_us: u64,
    },
    /// The work has been done. [`crate::query::Query::Replay`] reads the stored response.
    Completed,
    Indeterminate,
    FingerprintMismatch,
    /// This attempt has already abandoned the key and retired its id, so it can't acquire the key again.
    Retired,
}

impl BeginCommand {
    pub(crate) fn apply(&self, tx: &mut RecordTx<'_>) -> Result<BeginReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        if let Some((record, phase)) = found.live_record() {
            if !record.matches_fingerprint(&self.fingerprint) {
                return Ok(BeginReply::FingerprintMismatch);
            }
            match (phase, record.attempt()) {
                (EffectiveRecordState::Leased, Some(attempt)) => {
                    let lease = attempt.lease(tx.now);
                    return Ok(if attempt.id == self.attempt {
                        BeginReply::Started { token: record.token, lease }
                    } else {
                        BeginReply::InProgress { token: record.token, lease_remaining_us: lease.remaining_us }
                    });
                }
                (EffectiveRecordState::LeaseExpired, _) if self.may_take_over(tx)? => {
                    // Start a new attempt with a new token, even if the caller repeats its old `attempt_id`.
                }
                (EffectiveRecordState::Indeterminate | EffectiveRecordState::LeaseExpired, Some(attempt)) => {
                    if matches!(record.state, StoredState::InProgress(_)) {
                        let record = Record { state: StoredState::Indeterminate(attempt.clone()), ..record.clone() };
                        tx.put(found, &record);
                    }
                    return Ok(BeginReply::Indeterminate);
                }
                // A live record without an attempt is completed.
                _ => return Ok(BeginReply::Completed),
            }
        } else if !found.is_released() && tx.unknown_keys_are_indeterminate()? {
            return Ok(BeginReply::Indeterminate);
        }
        if found.retired_attempts().contains(&self.attempt) {
            return Ok(BeginReply::Retired);
        }
        let created_wall_ms = found.live_record().map_or(self.wall_ms, |(record, _)| record.created_wall_ms);
        let attempt = Attempt {
            id: self.attempt.clone(),
            on_lease_expiry: self.on_lease_expiry,
            lease_ends_at: tx.now.plus_us(self.lease_us),
            lease_ends_wall_ms: self.wall_ms.saturating_add(self.lease_us / 1_000),
            request: self.request.clone(),
        };
        let (token, lease) = (tx.next_token()?, attempt.lease(tx.now));
        let record = Record {
            token,
            fingerprint: self.fingerprint.clone(),
            created_wall_ms,
            ttl_us: self.ttl_us,
            state: StoredState::InProgress(attempt),
            retired: found.retired_attempts().to_vec(),
        };
        tx.put(found, &record);
        Ok(BeginReply::Started { token, lease })
    }

    /// Returns whether this caller may repeat the work of a lapsed attempt, which may have been done.
    fn may_take_over(&self, tx: &RecordTx<'_>) -> Result<bool, RowsError> {
        Ok(self.on_lease_expiry == OnLeaseExpiry::Takeover || Format::load(tx.rows)?.lets_hold_take_over())
    }
}
