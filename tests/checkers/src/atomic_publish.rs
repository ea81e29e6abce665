//! G4: completing a key and publishing its messages is atomic. A completed key has all messages of its stored
//! completion, with their payloads, and a completion that was not stored has none of its messages.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use crate::{
    bounds::min_real_time_us,
    history::{ClientCall, History, Message, Operation, Reply},
    record_model::KeyName,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct AtomicPublishChecker;

/// An application, and the event id of one of its messages.
type Event<'a> = (&'a str, &'a str);
/// Identifies a completion across retries, by its key and its unique body.
type CompletionName<'a> = (KeyName<'a>, &'a str);

struct Completion<'a> {
    messages: &'a [Message],
    first_us: u64,
    /// The ids of its messages, once an answer said that it is stored.
    answered: Option<&'a [String]>,
    /// Whether the completion may have been stored, judging only by its own responses.
    possible: bool,
}

/// The last read of a key.
struct LastRecord<'a> {
    read_us: u64,
    /// The body, if the key is completed.
    body: Option<&'a str>,
}

/// What is known about a message.
#[derive(Default)]
struct MessageEvidence<'a> {
    /// The evidence that the message exists, such as `delivered at …`, for violation messages.
    exists: Option<String>,
    last: Option<FinalRead<'a>>,
}

enum FinalRead<'a> {
    Absent,
    Found { id: &'a str, digest: Option<&'a str> },
}

/// What the history says about completions, records and messages, indexed for the check.
struct HistoryIndex<'a> {
    completions: BTreeMap<CompletionName<'a>, Completion<'a>>,
    records: HashMap<KeyName<'a>, LastRecord<'a>>,
    ttl_us: HashMap<KeyName<'a>, u64>,
    seen: HashMap<Event<'a>, MessageEvidence<'a>>,
    /// Keys that may have been deleted. Their stored completions cannot be read any more.
    deleted: HashSet<KeyName<'a>>,
    /// Events that may have been published without a completion.
    published: HashSet<Event<'a>>,
    /// The completions that may have published an event.
    publishers: HashMap<Event<'a>, BTreeSet<CompletionName<'a>>>,
}

impl Checker for AtomicPublishChecker {
    fn promise(&self) -> &'static str {
        "G4"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let facts = HistoryIndex::of(history);
        let (mut whole, mut absent, mut unjudged) = (0, 0, 0);
        for (name, completion) in &facts.completions {
            match facts.is_stored(name, completion) {
                None => unjudged += 1,
                Some(true) => {
                    whole += 1;
                    facts.has_all(name, completion, &mut verdict);
                }
                Some(false) => {
                    absent += 1;
                    facts.has_none(name, completion, &mut verdict);
                }
            }
        }
        verdict.judged("stored completions with messages", whole);
        verdict.judged("completions that were not stored", absent);
        verdict.measured("completions of which it is not known whether they were stored", unjudged.to_string());
        verdict.truncated()
    }
}

impl<'a> HistoryIndex<'a> {
    fn of(history: &'a History) -> HistoryIndex<'a> {
        let mut facts = HistoryIndex {
            completions: BTreeMap::new(),
            records: HashMap::new(),
            ttl_us: HashMap::new(),
            seen: HashMap::new(),
            deleted: HashSet::new(),
            published: HashSet::new(),
            publishers: HashMap::new(),
        };
        history.operations.iter().for_each(|operation| facts.record(operation));
        for delivery in &history.deliveries {
            let seen = facts.seen.entry((&delivery.app, &delivery.event_id)).or_default();
            seen.exists.get_or_insert_with(|| format!("delivered at {}", seconds(delivery.at_us)));
        }
        for (name, completion) in facts.completions.iter().filter(|(_, completion)| completion.possible) {
            for message in completion.messages {
                let event = (message.app.as_str(), message.event_id.as_str());
                facts.publishers.entry(event).or_default().insert(*name);
            }
        }
        facts
    }

    fn record(&mut self, operation: &'a Operation) {
        match (&operation.call, operation.reply()) {
            (ClientCall::Complete { account, key, body, messages, .. }, reply) if !messages.is_empty() => {
                let completion = self.completions.entry(((account, key), body)).or_insert(Completion {
                    messages,
                    first_us: operation.invoked_us,
                    answered: None,
                    possible: false,
                });
                completion.first_us = completion.first_us.min(operation.invoked_us);
                if let Some(Reply::Completed { messages }) = reply {
                    completion.answered = Some(messages);
                }
                completion.possible |=
                    operation.may_have_applied() && matches!(reply, None | Some(Reply::Completed { .. }));
            }
            (ClientCall::Begin { account, key, ttl_ms, .. }, _) => {
                let ttl_us = min_real_time_us(ttl_ms * 1_000);
                let least = self.ttl_us.entry((account, key)).or_insert(ttl_us);
                *least = ttl_us.min(*least);
            }
            (ClientCall::GetRecord { account, key }, Some(reply)) if operation.last => {
                let body = if let Reply::Record { body, .. } = reply { body.as_deref() } else { None };
                self.records.insert((account, key), LastRecord { read_us: operation.returned_us, body });
            }
            (ClientCall::Publish { app, message }, None | Some(Reply::Message { .. }))
                if operation.may_have_applied() =>
            {
                self.published.insert((app, &message.event_id));
            }
            (ClientCall::DeleteRecord { account, key }, None | Some(Reply::Deleted))
                if operation.may_have_applied() =>
            {
                self.deleted.insert((account, key));
            }
            (ClientCall::GetMessage { app, event_id }, Some(reply)) => {
                self.record_read(operation, (app, event_id), reply)
            }
            _ => {}
        }
    }

    fn record_read(&mut self, operation: &Operation, event: Event<'a>, reply: &'a Reply) {
        let seen = self.seen.entry(event).or_default();
        let last = match reply {
            Reply::Message { id, digest } => {
                seen.exists.get_or_insert_with(|| format!("read at {}", seconds(operation.returned_us)));
                FinalRead::Found { id, digest: digest.as_deref() }
            }
            _ => FinalRead::Absent,
        };
        if operation.last {
            seen.last = Some(last);
        }
    }

    /// Whether something else may have published the event.
    fn is_shared(&self, event: Event<'a>, name: &CompletionName<'a>) -> bool {
        let others = self.publishers.get(&event).is_some_and(|publishers| publishers.iter().any(|other| other != name));
        others || self.published.contains(&event)
    }

    /// Whether the completion was stored. `None` if that is not known.
    fn is_stored(&self, (key, body): &CompletionName<'_>, completion: &Completion<'_>) -> Option<bool> {
        let record = self.records.get(key);
        if completion.answered.is_some() || record.is_some_and(|record| record.body == Some(body)) {
            return Some(true);
        }
        if !completion.possible {
            return Some(false);
        }
        let record = record?;
        let ttl_us = self.ttl_us.get(key).copied().unwrap_or(u64::MAX);
        let kept_us = record.read_us - completion.first_us.min(record.read_us);
        let may_be_forgotten = kept_us >= ttl_us || self.deleted.contains(key);
        (!may_be_forgotten).then_some(false)
    }

    fn has_all(&self, name: &CompletionName<'a>, completion: &Completion<'a>, verdict: &mut Verdict) {
        let ((account, key), body) = name;
        for (place, message) in completion.messages.iter().enumerate() {
            let event = (message.app.as_str(), message.event_id.as_str());
            let Some(seen) = self.seen.get(&event) else { continue };
            let said = completion.answered.and_then(|ids| ids.get(place));
            let wrong = match &seen.last {
                Some(FinalRead::Absent) => "does not exist".to_owned(),
                Some(FinalRead::Found { id, .. }) if said.is_some_and(|said| said != id) => {
                    format!("is {id}, and not {} as answered", said.map_or("", String::as_str))
                }
                Some(FinalRead::Found { digest: Some(digest), .. }) if *digest != message.digest => {
                    format!("has the digest {digest} instead of {}", message.digest)
                }
                _ => continue,
            };
            let event_id = &message.event_id;
            verdict
                .violated(format!("key {account}/{key}: completed with {body:?}, but its message {event_id} {wrong}"));
        }
    }

    fn has_none(&self, name: &CompletionName<'a>, completion: &Completion<'a>, verdict: &mut Verdict) {
        let ((account, key), body) = name;
        for message in completion.messages {
            let event = (message.app.as_str(), message.event_id.as_str());
            let seen = self.seen.get(&event).and_then(|seen| seen.exists.as_ref());
            if let Some(how) = seen.filter(|_| !self.is_shared(event, name)) {
                let event_id = &message.event_id;
                verdict.violated(format!(
                    "key {account}/{key}: the completion with {body:?} was not stored, but its message {event_id} exists, {how}"
                ));
            }
        }
    }
}
