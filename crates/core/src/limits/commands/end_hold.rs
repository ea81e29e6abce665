//! Ends a hold, spent or not. A commit by any attempt that holds it is final; an abort gives nothing back while
//! another attempt may have been admitted by the same hold. Every abort leaves a tombstone, so that a hold that arrives
//! after its abort takes nothing.

use serde::{Deserialize, Serialize};

use crate::{
    limits::{
        counter::{Counter, Subject},
        items::HoldId,
        tx::{
            Found, LimitsTx,
            holds::{Held, Tentative},
        },
    },
    rows::RowsError,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndHold {
    pub id: HoldId,
    pub attempt: u128,
    /// true: the held cost was spent (and a request_id is remembered as admitted); false: it goes back.
    pub spent: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndHoldReply {
    /// Whether this command ended the hold; false when it was unknown, lapsed or settled before, and for an abort also
    /// when another attempt holds it still.
    pub settled: bool,
}

impl EndHold {
    pub(crate) fn apply(&self, tx: &mut LimitsTx<'_>) -> Result<EndHoldReply, RowsError> {
        let found = tx.view().hold(self.id)?;
        let mut row = found.value.unwrap_or_default();
        let held = if self.spent {
            row.take_spent(self.attempt, tx.now)
        } else {
            row.note_aborted(self.attempt, tx.now);
            row.take_aborted(tx.now)
        };
        if held.is_none() && self.spent {
            return Ok(EndHoldReply { settled: false });
        }
        let due = row.due();
        tx.put_expiring(Found { row: found.row, exists: found.exists, value: row }, due);
        if let Some(held) = &held {
            self.settle(tx, held)?;
        }
        Ok(EndHoldReply { settled: held.is_some() })
    }

    fn settle(&self, tx: &mut LimitsTx<'_>, held: &Held) -> Result<(), RowsError> {
        for (at, item) in held.items.iter().enumerate() {
            if held.items[..at].iter().any(|other| other.is_on_bucket_of(item)) {
                continue;
            }
            let Some(chain) = tx.chain(&item.policy)? else { continue };
            let of = Subject { chain: &chain, policy: &item.policy, key: &item.key };
            let mut counter = tx.view().counter(of)?;
            let tentative = held.tentative.iter().find(|tentative| tentative.place as usize == at);
            let epoch = tentative.map_or(counter.value.epoch(), |tentative| tentative.epoch);
            if let Some(tentative) = tentative {
                self.end(tx, of, &mut counter.value, tentative, held)?;
            } else if let Counter::Bucket(bucket) = &mut counter.value {
                bucket.settle(self.id, held.attempt, self.spent);
            }
            // Without a row nothing is held either: it was spent, or the policy is another one by now.
            if counter.exists {
                tx.put_counter(of, counter);
            }
            let is_admitted = self.spent && held.took_for(at) && !tentative.is_some_and(|it| it.is_leased);
            if let Some(request_id) = held.request_id.as_deref().filter(|_| is_admitted)
                && let Some(result) = held.decision.results.get(at)
            {
                let found = tx.view().admitted_id(&item.policy, &item.key, request_id)?;
                if !found.value.as_ref().is_some_and(|earlier| earlier.is_admitted(&chain, tx.now)) {
                    tx.remember(found, &chain, epoch, held.cost_on_bucket_of(item), result.clone());
                }
            }
        }
        Ok(())
    }

    /// Makes a tentative cost final, or gives it back.
    fn end(
        &self,
        tx: &mut LimitsTx<'_>,
        of: Subject<'_>,
        counter: &mut Counter,
        tentative: &Tentative,
        held: &Held,
    ) -> Result<(), RowsError> {
        let cost = held.cost_on_bucket_of(&held.items[tentative.place as usize]);
        if counter.epoch() == tentative.epoch {
            counter.ledger().holds(tentative.is_leased).remove(tentative.until, cost);
        }
        let comes_back = match held.request_id.as_deref().filter(|_| tentative.is_leased) {
            _ if self.spent => false,
            Some(request_id) => tx.cancel_lease(of, request_id, counter)?,
            None => true,
        };
        if comes_back {
            counter.give_back(tentative.epoch, tentative.taken_at, cost);
        }
        Ok(())
    }
}
