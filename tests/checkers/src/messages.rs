//! What a history says about each message: which calls may have published it, since when it certainly existed, and its
//! ids.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::{
    history::{ClientCall, History, Message, Operation, Reply},
    record_model::KeyName,
};

/// An application, and the event id of one of its messages.
pub(crate) type Event<'a> = (&'a str, &'a str);

#[derive(Debug, Clone)]
pub(crate) struct MessageHistory<'a> {
    /// When the first call that may have published the message began. `u64::MAX` if there was none.
    pub first_us: u64,
    /// The time by which the message was certainly published, because it had been acknowledged, read or delivered.
    pub accepted_us: Option<u64>,
    /// When the latest read that did not find the message began.
    pub absent_us: Option<u64>,
    /// The payloads that were acknowledged.
    pub accepted: BTreeSet<&'a str>,
    /// The payloads that may have been published.
    pub digests: BTreeSet<&'a str>,
    /// The ids that publishers and readers got.
    pub ids: BTreeSet<&'a str>,
    /// Whether a call that carried the message was refused.
    pub refused: bool,
}

pub(crate) fn published(history: &History) -> BTreeMap<Event<'_>, MessageHistory<'_>> {
    let mut messages = Messages { all: BTreeMap::new(), of_completions: HashMap::new() };
    history.operations.iter().for_each(|operation| messages.record_request(operation));
    history.operations.iter().for_each(|operation| messages.record_reply(operation));
    for delivery in &history.deliveries {
        messages.entry((&delivery.app, &delivery.event_id)).accept(delivery.at_us);
    }
    messages.all
}

struct Messages<'a> {
    all: BTreeMap<Event<'a>, MessageHistory<'a>>,
    of_completions: HashMap<(KeyName<'a>, &'a str), &'a [Message]>,
}

impl<'a> Messages<'a> {
    fn entry(&mut self, event: Event<'a>) -> &mut MessageHistory<'a> {
        self.all.entry(event).or_insert_with(|| MessageHistory {
            first_us: u64::MAX,
            accepted_us: None,
            absent_us: None,
            accepted: BTreeSet::new(),
            digests: BTreeSet::new(),
            ids: BTreeSet::new(),
            refused: false,
        })
    }

    fn record_request(&mut self, operation: &'a Operation) {
        let messages = match &operation.call {
            ClientCall::Publish { message, .. } => std::slice::from_ref(message),
            ClientCall::Complete { account, key, body, messages, .. } => {
                if operation.may_have_applied() {
                    self.of_completions.insert(((account, key), body), messages);
                }
                messages
            }
            _ => return,
        };
        let possible = match operation.reply() {
            Some(Reply::Message { .. } | Reply::Completed { .. }) => true,
            Some(_) => false,
            None => operation.may_have_applied(),
        };
        for message in messages {
            let known = self.entry((&message.app, &message.event_id));
            known.refused |= !operation.may_have_applied();
            if operation.reply().is_some() && possible {
                known.accepted.insert(&message.digest);
            }
            if possible {
                known.first_us = known.first_us.min(operation.invoked_us);
                known.digests.insert(&message.digest);
            }
        }
    }

    fn record_reply(&mut self, operation: &'a Operation) {
        let at_us = operation.returned_us;
        match (&operation.call, operation.reply()) {
            (ClientCall::Publish { message, .. }, Some(Reply::Message { id, .. })) => {
                self.entry((&message.app, &message.event_id)).accept(at_us).ids.insert(id);
            }
            (ClientCall::GetMessage { app, event_id }, Some(Reply::Message { id, .. })) => {
                self.entry((app, event_id)).accept(at_us).ids.insert(id);
            }
            (ClientCall::GetMessage { app, event_id }, Some(Reply::NotFound)) => {
                if let Some(known) = self.all.get_mut(&(app.as_str(), event_id.as_str())) {
                    known.absent_us = known.absent_us.max(Some(operation.invoked_us));
                }
            }
            (ClientCall::Complete { messages, .. }, Some(Reply::Completed { messages: ids })) => {
                for (place, message) in messages.iter().enumerate() {
                    let known = self.entry((&message.app, &message.event_id)).accept(at_us);
                    known.ids.extend(ids.get(place).map(String::as_str));
                }
            }
            (ClientCall::Begin { account, key, .. }, Some(Reply::Replayed { body, .. }))
            | (ClientCall::GetRecord { account, key }, Some(Reply::Record { body: Some(body), .. })) => {
                let messages = self.of_completions.get(&((account, key), body)).copied().unwrap_or_default();
                for message in messages {
                    self.entry((&message.app, &message.event_id)).accept(at_us);
                }
            }
            _ => {}
        }
    }
}

impl MessageHistory<'_> {
    fn accept(&mut self, at_us: u64) -> &mut Self {
        self.accepted_us = Some(self.accepted_us.map_or(at_us, |known| known.min(at_us)));
        self
    }

    /// Returns whether any call may have published the message.
    pub(crate) fn may_be_published(&self) -> bool {
        self.first_us != u64::MAX
    }
}
