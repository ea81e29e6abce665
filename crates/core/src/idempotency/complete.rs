//! Complete: stores the response of a key's work, once.

use serde::{Deserialize, Serialize};

use super::{
    Account, Key, RecordTx,
    record::{Completion, Phase, PublishedMessage},
    response::Digest,
    stored::StoredResponse,
    transaction::RecordSlot,
};
use crate::{
    cluster::ShardId,
    faults::{self, Fault},
    id::{Nonce, Stamp},
    names::AppRef,
    rows::RowsError,
    sha256::Sha256,
    stop::Stop,
    trace::TraceContext,
    webhooks::{
        Earlier, GateEvent, NewMessage, Refusal, Subscribers, WebhookTx, bounds::COMPLETION_DELIVERIES_MAX,
        endpoints_of,
    },
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteCommand {
    pub account: Account,
    pub key: Key,
    pub token: u64,
    pub response: StoredResponse,
    /// Display time, set by the node that received the call.
    pub wall_ms: u64,
    /// Published in the same entry, or not at all.
    #[serde(default)]
    pub publishing: Publishing,
    /// The call, if it is traced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<TraceContext>,
}

/// Messages that are published with a completion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publishing {
    /// The account is the application that publishes them.
    pub messages: Vec<NewMessage>,
    pub retention_us: u64,
    /// The random part of their ids.
    pub nonce: Nonce,
    /// What the API behind a gate announces with its answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<Box<GateEvent>>,
}

impl Publishing {
    /// All messages, also that of an event.
    pub fn all(&self) -> impl Iterator<Item = &NewMessage> {
        self.messages.iter().chain(self.event.as_ref().and_then(|event| event.message.as_ref().ok()))
    }

    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    /// Compresses the large payloads.
    pub fn compress(&mut self) {
        let of_event = self.event.as_mut().and_then(|event| event.message.as_mut().ok());
        self.messages.iter_mut().chain(of_event).for_each(|message| message.compress(true));
    }

    /// Publishes all messages, or changes nothing and returns the index of the one that is refused.
    pub(super) fn publish(
        &self,
        tx: &mut WebhookTx<'_>,
        account: &Account,
        stamp: Stamp,
    ) -> Result<Vec<PublishedMessage>, Stop<(u32, Refusal)>> {
        let messages = &self.messages;
        let refused = |index: usize, refusal| Stop::Refused((index as u32, refusal));
        if messages.is_empty() || faults::active(Fault::CompleteWithoutMessages) {
            return Ok(Vec::new());
        }
        let app = tx.find_account(account.as_str())?.ok_or_else(|| refused(0, Refusal::NoApp))?;
        let endpoints = endpoints_of(tx.reads(), &AppRef::Id(app))?;
        if endpoints * messages.len() > COMPLETION_DELIVERIES_MAX {
            return Err(refused(0, Refusal::TooManyDeliveries { max: COMPLETION_DELIVERIES_MAX as u64 }));
        }
        for (index, message) in messages.iter().enumerate() {
            let differs = |other: &NewMessage| other.event_id == message.event_id && other.digest() != message.digest();
            let is_taken = message.event_id.is_some() && messages[..index].iter().any(differs);
            if is_taken || message.earlier(tx, app)? == Earlier::Other {
                return Err(refused(index, Refusal::EventIdTaken));
            }
        }
        let mut published = Vec::with_capacity(messages.len());
        for (index, message) in messages.iter().enumerate() {
            match message.publish(tx, app, stamp, self.retention_us, None) {
                Ok((view, _)) => published.push(PublishedMessage { id: view.id, event_id: view.event_id }),
                Err(stop) => return Err(refused(index, stop.refusal()?)),
            }
        }
        Ok(published)
    }

    /// Returns whether these messages and `response` are what the record was completed with.
    pub(super) fn repeats(
        &self,
        tx: &RecordTx<'_>,
        (found, completion): (&RecordSlot, &Completion),
        response: &StoredResponse,
    ) -> Result<bool, RowsError> {
        if !response.is_unhashed() && completion.digest == self.digest(response) {
            return Ok(true);
        }
        let stored = tx.response(found)?;
        Ok(stored.is_some_and(|stored| stored.has_content_of(response) && completion.digest == self.digest(&stored)))
    }

    /// What a completion keeps to recognise a repeated one.
    pub(super) fn digest(&self, response: &StoredResponse) -> Digest {
        let response = response.digest();
        if self.is_empty() {
            return response;
        }
        let mut hash = Sha256::default();
        hash.update(response);
        self.all().for_each(|message| hash.update(message.digest()));
        hash.finalize()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompleteReply {
    /// Completed, now or by the same call before. The times are display times. The messages are in the order of the
    /// call.
    Completed {
        completed_wall_ms: u64,
        expires_wall_ms: u64,
        #[serde(default)]
        messages: Vec<PublishedMessage>,
    },
    /// The token is not the newest, or there is no such record.
    Fenced,
    /// It was completed with other content.
    AlreadyCompleted,
    /// The message at this index can't be published. Nothing was changed.
    MessageRefused { index: u32, refusal: Refusal },
}

impl CompleteCommand {
    pub(crate) fn apply(
        &self,
        tx: &mut RecordTx<'_>,
        shard: ShardId,
        subscribers: &mut Subscribers,
    ) -> Result<CompleteReply, RowsError> {
        let found = tx.find(&self.account, &self.key)?;
        let Some((record, phase)) = found.present().filter(|(record, _)| record.is_of(self.token)) else {
            return Ok(CompleteReply::Fenced);
        };
        if let (Phase::Completed, Some(completion)) = (phase, record.completion()) {
            return Ok(if self.publishing.repeats(tx, (&found, completion), &self.response)? {
                CompleteReply::Completed {
                    completed_wall_ms: completion.completed_wall_ms,
                    expires_wall_ms: record.expires_wall_ms(completion),
                    messages: completion.messages.clone(),
                }
            } else {
                CompleteReply::AlreadyCompleted
            });
        }
        let messages = match self.publishing.publish(&mut tx.webhooks(shard, subscribers), &self.account, self.stamp())
        {
            Ok(messages) => messages,
            Err(stop) => {
                return stop.refusal().map(|(index, refusal)| CompleteReply::MessageRefused { index, refusal });
            }
        };
        if let Some(event) = &self.publishing.event {
            let mut tx = tx.webhooks(shard, subscribers);
            event.publish(&mut tx, self.account.as_str(), self.stamp(), self.publishing.retention_us)?;
        }
        let digest = self.publishing.digest(&self.response);
        let completion = Completion::new(tx.now, self.wall_ms, digest, &self.response, messages.clone());
        let reply = CompleteReply::Completed {
            completed_wall_ms: self.wall_ms,
            expires_wall_ms: record.expires_wall_ms(&completion),
            messages,
        };
        let record = record.completed(completion);
        tx.put_completed(found, &record, &self.response);
        Ok(reply)
    }

    fn stamp(&self) -> Stamp {
        Stamp { nonce: self.publishing.nonce, wall_ms: self.wall_ms, trace: self.trace }
    }
}
