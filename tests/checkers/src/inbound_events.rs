//! G16: an inbound event that a gate has acknowledged with 200 reaches the upstream, and is stored once however often
//! it was sent.
//!
//! Retries go on for days, so no event is exhausted within a run, and each one must arrive.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{ClientCall, ForwardedEvent, History, Operation, Reply},
    surviving_history,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub(crate) struct InboundEventChecker;

/// Everything that the history says about one inbound event.
#[derive(Default)]
struct Event<'h> {
    /// The calls that sent the event, each with the number of its copy and whether the signature was forged.
    sent: Vec<(&'h Operation, u64, bool)>,
    forwarded: Vec<&'h ForwardedEvent>,
}

/// Returns the message id in a 200 response, and whether the response marks the event as a duplicate.
pub(crate) fn acknowledgement(operation: &Operation) -> Option<(&String, bool)> {
    match operation.reply()? {
        Reply::Received { message_id, duplicate } => Some((message_id, *duplicate)),
        _ => None,
    }
}

fn events(history: &History) -> BTreeMap<&str, Event<'_>> {
    let mut events = BTreeMap::<&str, Event<'_>>::new();
    for operation in &history.operations {
        if let ClientCall::Receive { event_id, copy, forged } = &operation.call {
            events.entry(event_id).or_default().sent.push((operation, *copy, *forged));
        }
    }
    for hand_over in &history.forwarded_events {
        events.entry(&hand_over.event_id).or_default().forwarded.push(hand_over);
    }
    events
}

/// Returns how many events were acknowledged with 200 but have not reached the upstream yet.
pub fn unforwarded_events(history: &History) -> usize {
    events(&surviving_history(history)).values().filter(|event| event.awaits_forwarding()).count()
}

impl Event<'_> {
    fn answers(&self) -> impl Iterator<Item = (&Operation, &String, bool)> {
        self.sent
            .iter()
            .filter_map(|(sent, ..)| acknowledgement(sent).map(|(id, is_duplicate)| (*sent, id, is_duplicate)))
    }

    fn acknowledged_us(&self) -> Option<u64> {
        self.answers().map(|(sent, ..)| sent.returned_us).min()
    }

    fn awaits_forwarding(&self) -> bool {
        self.acknowledged_us().is_some() && !self.forwarded.iter().any(|it| it.accepted)
    }

    fn violations(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        for (sent, _, forged) in &self.sent {
            match sent.reply() {
                Some(Reply::Received { .. }) if *forged => wrong.push("a forged copy was answered with 200".to_owned()),
                Some(Reply::Unverified) if !forged => wrong.push("a signed copy was answered with 401".to_owned()),
                _ => {}
            }
        }
        let ids = self.answers().map(|(_, id, _)| id).chain(self.forwarded.iter().map(|it| &it.message_id));
        let (ids, copies): (BTreeSet<_>, BTreeSet<_>) =
            (ids.collect(), self.forwarded.iter().map(|it| it.copy).collect());
        if ids.len() > 1 || copies.len() > 1 {
            wrong.push(format!("stored more than once, as {ids:?} with the copies {copies:?}"));
        }
        let acknowledged_us = self.acknowledged_us().unwrap_or(u64::MAX);
        let mut new = self.answers().filter(|(.., is_duplicate)| !is_duplicate).enumerate();
        if let Some((_, (sent, ..))) = new.find(|(nth, (sent, ..))| *nth > 0 || sent.invoked_us > acknowledged_us) {
            wrong.push(format!("called new at {}, although another copy was stored", seconds(sent.returned_us)));
        }
        for ForwardedEvent { at_us, copy, signed, .. } in &self.forwarded {
            let has_sent = |(sent, number, forged): &(&Operation, u64, bool)| {
                Some(*number) == *copy && !forged && sent.may_have_applied()
            };
            if !self.sent.iter().any(has_sent) {
                wrong.push(format!("the upstream got bytes at {} that no gate had taken", seconds(*at_us)));
            }
            if !signed {
                wrong.push(format!("the upstream got a wrong signature at {}", seconds(*at_us)));
            }
        }
        if self.awaits_forwarding() {
            wrong
                .push(format!("answered with 200 at {}, but the upstream never accepted it", seconds(acknowledged_us)));
        }
        wrong
    }
}

impl Checker for InboundEventChecker {
    fn promise(&self) -> &'static str {
        "G16"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, events) = (Verdict::new(self.promise()), events(history));
        for (id, event) in &events {
            event.violations().into_iter().for_each(|what| verdict.violated(format!("event {id}: {what}")));
        }
        let answers = || events.values().flat_map(Event::answers);
        verdict.judged("events", events.values().filter(|event| event.acknowledged_us().is_some()).count());
        verdict.judged("duplicates", answers().filter(|(.., is_duplicate)| *is_duplicate).count());
        verdict.judged("hand-overs", history.forwarded_events.len());
        verdict.truncated()
    }
}
