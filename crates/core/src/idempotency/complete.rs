//! The command that stores the response of an idempotency key, after its work is done. The first completion wins.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    record::{Completion, EffectiveRecordState, PublishedMessage},
    response::{Digest, UNHASHED},
    stored::StoredResponse,
    transaction::RecordLookup,
};
use crate::{
    cluster::ShardId,
    early_exit::EarlyExit,
    faults::{self, Fault},
    id::{CreationContext, Nonce},
    names::AppRef,
    rows::RowsError,
    sha256::Sha256,
    trace::TraceContext,
    webhooks::{
        EndpointCache, EventIdMatch, GateEvent, NewMessage, WebhookRefusal, WebhookTx,
        bounds::COMPLETION_DELIVERIES_MAX, endpoint_count,
    },
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteCommand {
    pub account: Account,
    pub key: Key,
    pub token: u64,
    pub response: StoredResponse,
    /// The wall-clock time of the node that received the call. It becomes the shown time of the completion, and the
    /// creation time of its messages. The record's expiry doesn't depend on it.
    pub wall_ms: u64,
    /// Webhook messages to publish atomically with the completion: either both happen, or neither does. The exception
    /// is a gate's event, whose refusal doesn't prevent the completion.
    #[serde(default)]
    pub publishing: Outbox,
    /// The OpenTelemetry context of the call, which the deliveries of its messages continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<TraceContext>,
}

/// The webhook messages that are published in the same log entry that completes an idempotency key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbox {
    /// The messages. They are published in the webhook application that belongs to the key's account.
    pub messages: Vec<NewMessage>,
    pub retention_us: u64,
    /// Randomness for the messages' ids. The receiving node draws it, so that all replicas derive the same ids.
    pub nonce: Nonce,
    /// An event that a gate's upstream has announced in its response. If it can't be published, that is reported to the
    /// operational endpoints, and the key is still completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<Box<GateEvent>>,
}

impl Outbox {
    /// Returns all messages to publish, including the one made from a gate's `event`.
    pub fn all_messages(&self) -> impl Iterator<Item = &NewMessage> {
        self.messages.iter().chain(self.event.as_ref().and_then(|event| event.message.as_ref().ok()))
    }

    pub fn is_empty(&self) -> bool {
        self.all_messages().next().is_none()
    }

    /// Compresses the messages' payloads that are large enough to gain from it.
    pub fn compress(&mut self) {
        let event_message = self.event.as_mut().and_then(|event| event.message.as_mut().ok());
        self.messages.iter_mut().chain(event_message).for_each(|message| message.compress(true));
    }

    /// Publishes all of `messages` or none, but not the gate's `event`. If one is refused, the error has its index.
    pub(super) fn publish(
        &self,
        tx: &mut WebhookTx<'_>,
        account: &Account,
        creation: CreationContext,
    ) -> Result<Vec<PublishedMessage>, EarlyExit<(u32, WebhookRefusal)>> {
        let messages = &self.messages;
        let refused = |index: usize, refusal| EarlyExit::Refused((index as u32, refusal));
        if messages.is_empty() || faults::active(Fault::CompleteWithoutMessages) {
            return Ok(Vec::new());
        }
        let app = tx.find_app_id_by_account(account.as_str())?.ok_or_else(|| refused(0, WebhookRefusal::NoApp))?;
        let endpoints = endpoint_count(tx.as_rows(), &AppRef::Id(app))?;
        if endpoints * messages.len() > COMPLETION_DELIVERIES_MAX {
            return Err(refused(0, WebhookRefusal::TooManyDeliveries { max: COMPLETION_DELIVERIES_MAX as u64 }));
        }
        for (index, message) in messages.iter().enumerate() {
            let differs = |other: &NewMessage| other.event_id == message.event_id && other.digest() != message.digest();
            let is_taken = message.event_id.is_some() && messages[..index].iter().any(differs);
            if is_taken || message.find_by_event_id(tx, app)? == EventIdMatch::Conflict {
                return Err(refused(index, WebhookRefusal::EventIdTaken));
            }
        }
        let mut published = Vec::with_capacity(messages.len());
        for (index, message) in messages.iter().enumerate() {
            match message.publish(tx, app, creation, self.retention_us, None) {
                Ok((view, _)) => published.push(PublishedMessage { id: view.id, event_id: view.event_id }),
                Err(exit) => return Err(refused(index, exit.into_refusal()?)),
            }
        }
        Ok(published)
    }

    /// Returns whether this is a retry of the stored completion, with the same response and the same messages.
    pub(super) fn is_retry_of(
        &self,
        tx: &RecordTx<'_>,
        (found, completion): (&RecordLookup, &Completion),
        response: &StoredResponse,
    ) -> Result<bool, RowsError> {
        if let Some(stored) = &completion.response {
            return Ok(stored.has_same_content(response) && completion.digest == self.digest(UNHASHED));
        }
        if !response.is_unhashed() && completion.digest == self.digest(response.digest()) {
            return Ok(true);
        }
        let stored = tx.separate_response(found)?;
        Ok(stored.is_some_and(|it| it.has_same_content(response) && completion.digest == self.digest(it.digest())))
    }

    /// Combines the hash of a response with those of the messages. The record stores the result to recognise a retry of
    /// the same completion.
    pub(super) fn digest(&self, response: Digest) -> Digest {
        if self.is_empty() {
            return response;
        }
        let mut hash = Sha256::default();
        hash.update(response);
        self.all_messages().for_each(|message| hash.update(message.digest()));
        hash.finalize()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompleteReply {
    /// The key is completed, by this call or by an earlier identical one. The times are wall-clock times for display,
    /// and the messages are in the order of the call.
    Completed {
        completed_wall_ms: u64,
        expires_wall_ms: u64,
        #[serde(default)]
        messages: Vec<PublishedMessage>,
    },
    /// There is no such record, or the token is not its latest, for example because another attempt has taken over.
    Fenced,
    /// The key has already been completed with a different response or different messages.
    AlreadyCompleted,
    /// The message at this index can't be published, so the key was not completed and nothing was published.
    MessageRefused { index: u32, refusal: WebhookRefusal },
}

impl CompleteCommand {
    pub(crate) fn apply(
        &self,
        tx: &mut RecordTx<'_>,
        shard: ShardId,
        endpoint_cache: &mut EndpointCache,
    ) -> Result<CompleteReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let Some((record, phase)) = found.live_record().filter(|(record, _)| record.is_owned_by(self.token)) else {
            return Ok(CompleteReply::Fenced);
        };
        if let (EffectiveRecordState::Completed, Some(completion)) = (phase, record.completion()) {
            return Ok(if self.publishing.is_retry_of(tx, (&found, completion), &self.response)? {
                CompleteReply::Completed {
                    completed_wall_ms: completion.completed_wall_ms,
                    expires_wall_ms: record.expires_wall_ms(completion.completed_wall_ms),
                    messages: completion.messages.clone(),
                }
            } else {
                CompleteReply::AlreadyCompleted
            });
        }
        let messages = match self.publishing.publish(
            &mut tx.webhook_tx(shard, endpoint_cache),
            &self.account,
            self.creation_context(),
        ) {
            Ok(messages) => messages,
            Err(exit) => {
                return exit.into_refusal().map(|(index, refusal)| CompleteReply::MessageRefused { index, refusal });
            }
        };
        if let Some(event) = &self.publishing.event {
            let mut tx = tx.webhook_tx(shard, endpoint_cache);
            event.publish(&mut tx, self, self.creation_context())?;
        }
        let expires_wall_ms = record.expires_wall_ms(self.wall_ms);
        tx.put_completed(found, &self.response, (&self.publishing, messages.clone()), self.wall_ms)?;
        Ok(CompleteReply::Completed { completed_wall_ms: self.wall_ms, expires_wall_ms, messages })
    }

    fn creation_context(&self) -> CreationContext {
        CreationContext { nonce: self.publishing.nonce, wall_ms: self.wall_ms, trace: self.trace }
    }
}
