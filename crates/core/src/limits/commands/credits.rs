//! Adds prepaid units to a key, once for each id.

use serde::{Deserialize, Serialize};

use crate::faults::{self, Fault};
use crate::limits::counter::NEVER_MS;
use crate::limits::results::{CreditsRefusal, Refusal};
use crate::limits::tx::{LimitsTx, Stop};
use crate::rows::{RowsError, read};
use crate::{codec::keys, format::Capability};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCredits {
    pub policy: String,
    pub key: String,
    /// The id is remembered for as long as the policy exists.
    pub id: String,
    pub units: u64,
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CreditsReply {
    /// The key has so many credits now. Unless `is_new`, the id had added these before.
    Added {
        credits: u64,
        is_new: bool,
    },
    NotAdded(CreditsRefusal),
    Refused(Refusal),
}

impl CreditsReply {
    pub fn refusal(&self) -> Option<&Refusal> {
        if let CreditsReply::Refused(refusal) = self { Some(refusal) } else { None }
    }
}

impl AddCredits {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, RowsError> {
        self.add(tx).or_else(|stop| stop.refusal().map(CreditsReply::Refused))
    }

    fn add(&self, tx: &mut LimitsTx<'_>) -> Result<CreditsReply, Stop> {
        let of = &tx.own_subject(&self.policy, &self.key)?;
        let mut found = tx.view().counter(of)?;
        found.value.expect_current(of)?;
        let limit = of.terms(found.value.plan()).limit();
        let (Some(quota), Some(calendar)) = (found.value.quota(), of.spec().kind.calendar()) else {
            return Ok(CreditsReply::NotAdded(CreditsRefusal::NoQuota));
        };
        if !tx.view().format()?.has(Capability::Billing) {
            return Err(Refusal::NoDate { time_zone: calendar.time_zone.clone() }.into());
        }
        let (row, given) =
            (keys::credits_id(of.policy, of.chain.created_revision, of.key, &self.id), (self.units, self.expires_ms));
        match read::<(u64, Option<u64>)>(tx.rows, &row)?.filter(|_| !faults::active(Fault::AddCreditsTwice)) {
            Some(earlier) if earlier == given => {
                return Ok(CreditsReply::Added { credits: quota.credits(), is_new: false });
            }
            Some(_) => return Ok(CreditsReply::NotAdded(CreditsRefusal::IdReused)),
            None => {}
        }
        if let Err(refusal) = quota.add_credits(limit, self.units, self.expires_ms.unwrap_or(NEVER_MS)) {
            return Ok(CreditsReply::NotAdded(refusal));
        }
        let credits = quota.credits();
        tx.put(row, &given);
        tx.put_counter(of, found)?;
        Ok(CreditsReply::Added { credits, is_new: true })
    }
}
