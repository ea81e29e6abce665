//! One attempt at a payment, from the rate limit to the response. `RECIPE.md` explains what happens if it dies at any
//! of its steps.
//!
//! Onceward decides which attempt may work on a key, and stores the response. The ledger makes sure that a late or
//! second attempt doesn't pay again. A client gets a final response only if Onceward has stored it.

use std::{sync::Arc, time::Duration};

use onceward_client::{Begin, Begun, Ended, Error, OnLeaseExpiry, Onceward, StoredResponse};

use crate::{
    demo::{Faults, Rehearsal, Step},
    event,
    idempotency_key::IdempotencyKey,
    ledger::{Attempt, Ledger, Order, Settlement},
    problem::Problem,
};

pub struct Service {
    pub onceward: Onceward,
    pub ledger: Arc<Ledger>,
    pub settings: CallSettings,
    /// Deliberate failures for demonstrations. `None` in real use.
    pub rehearsal: Option<Rehearsal>,
}

/// The parameters of this service's calls to Onceward.
pub struct CallSettings {
    pub policy: String,
    pub lease_ms: u64,
    pub ttl_ms: u64,
}

/// A request for a payment.
pub struct Call {
    pub account: String,
    pub key: IdempotencyKey,
    pub fingerprint: String,
    /// Identifies this HTTP request, and stays the same when a call is retried on other nodes.
    pub attempt_id: String,
    pub order: Order,
    pub faults: Faults,
}

pub struct Answer {
    pub response: StoredResponse,
    /// Whether an earlier attempt made the response.
    pub replayed: bool,
}

impl Service {
    /// Counts the request against the rate limit of its account.
    pub async fn admit(&self, account: &str, attempt_id: &str) -> Result<(), Problem> {
        match self.onceward.check_request(&self.settings.policy, account, attempt_id).await {
            Ok(decision) if decision.allowed => Ok(()),
            Ok(decision) => Err(Problem::rate_limited(decision.headers)),
            Err(error) => Err(did_not_pay(error)),
        }
    }

    pub async fn pay(&self, call: Call) -> Result<Answer, Problem> {
        let token = match self.begin(&call).await {
            Ok(Begun::Started { token }) => token,
            Ok(Begun::Completed(response)) => return Ok(Answer { response, replayed: true }),
            Ok(Begun::InProgress { retry_after }) => return Err(Problem::in_progress(retry_after)),
            Ok(Begun::OtherRequest) => return Err(Problem::other_request()),
            Ok(Begun::Indeterminate) => {
                tracing::error!("a key is indeterminate, although this service lets the next attempt take over");
                return Err(Problem::internal());
            }
            // Without Onceward, we can't know whether another attempt is running, so we don't pay.
            Err(error) => return Err(did_not_pay(error)),
        };
        call.faults.reached(Step::Begun).await;

        let Call { account, key, fingerprint, order, faults, .. } = call;
        let attempt = Attempt { account, key: key.as_str().to_owned(), token, fingerprint };
        let settlement = self.write(attempt.clone(), order, faults.clone()).await;
        let answer = match settlement {
            Some(Settlement::Settled(response)) => Answer { response, replayed: false },
            // An earlier attempt died between its commit and its `complete`. We finish its work.
            Some(Settlement::Found(response)) => Answer { response, replayed: true },
            Some(Settlement::Withdrawn) => return Err(self.give_up(&attempt, &key).await),
            Some(Settlement::Outrun) => return Err(Problem::superseded()),
            Some(Settlement::OtherRequest) => return Err(self.refuse_other_request(&attempt, &key).await),
            // It is unknown whether the payment was committed. Once the lease has expired, the next attempt checks the
            // fence.
            None => return Err(Problem::outcome_unknown()),
        };
        faults.reached(Step::Committed).await;

        let message = event::for_response(&answer.response);
        match self.onceward.complete(&attempt.account, &key.quoted(), token, &answer.response, message).await {
            Ok(Ended::Done) => {}
            // A newer attempt finds our response in the ledger and completes the key with it.
            Ok(Ended::Fenced) => return Err(Problem::superseded()),
            Err(error) => {
                tracing::error!(%error, "the payment is committed, but Onceward did not answer");
                return Err(Problem::outcome_unknown());
            }
        }
        faults.reached(Step::Completed).await;
        Ok(answer)
    }

    async fn begin(&self, call: &Call) -> Result<Begun, Error> {
        let begin = Begin {
            account: &call.account,
            key: &call.key.quoted(),
            fingerprint: &call.fingerprint,
            attempt_id: &call.attempt_id,
            lease: Duration::from_millis(self.settings.lease_ms),
            ttl: Duration::from_millis(self.settings.ttl_ms),
            on_lease_expiry: OnLeaseExpiry::Takeover,
        };
        self.onceward.begin(&begin).await
    }

    /// Writes the payment and its fence. `None` if the database fails.
    async fn write(&self, attempt: Attempt, order: Order, faults: Faults) -> Option<Settlement> {
        let ledger = self.ledger.clone();
        let written = tokio::task::spawn_blocking(move || {
            if bank_answers(&order) {
                ledger.settle(&attempt, &order, || faults.reached_blocking(Step::Inserted))
            } else {
                ledger.withdraw(&attempt)
            }
        });
        match written.await {
            Ok(Ok(settlement)) => Some(settlement),
            Ok(Err(error)) => {
                tracing::error!(%error, "the ledger failed");
                None
            }
            Err(error) => {
                tracing::error!(%error, "the ledger panicked");
                None
            }
        }
    }

    /// Frees the key after [`Settlement::Withdrawn`], so that the client need not wait for the lease to expire. Only a
    /// success proves that this was still the newest attempt, and so that no attempt has paid.
    async fn give_up(&self, attempt: &Attempt, key: &IdempotencyKey) -> Problem {
        match self.onceward.abandon(&attempt.account, &key.quoted(), attempt.token).await {
            Ok(Ended::Done) => Problem::bank_offline(),
            Ok(Ended::Fenced) => Problem::superseded(),
            Err(error) => did_not_pay(error),
        }
    }

    /// Rejects a request whose key the ledger has for another request. Onceward had forgotten the key and let us begin
    /// it, so we free it again. If that fails, the key is freed when the lease expires.
    async fn refuse_other_request(&self, attempt: &Attempt, key: &IdempotencyKey) -> Problem {
        if let Err(error) = self.onceward.abandon(&attempt.account, &key.quoted(), attempt.token).await {
            tracing::warn!(%error, "the key stays held until its lease ends");
        }
        Problem::other_request()
    }
}

/// Simulates a temporary failure: the bank of recipients called `offline-…` doesn't respond.
fn bank_answers(order: &Order) -> bool {
    !order.to.starts_with("offline-")
}

/// Returns the error response for a request that has certainly paid nothing.
fn did_not_pay(error: Error) -> Problem {
    match error {
        Error::Unavailable(_) => {
            tracing::warn!(%error, "Onceward is unavailable");
            Problem::unavailable()
        }
        Error::Refused { .. } | Error::Client(_) => {
            tracing::error!(%error, "Onceward gave an unexpected answer");
            Problem::internal()
        }
    }
}
