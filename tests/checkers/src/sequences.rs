//! G6: sequence numbers. Each endpoint's messages are numbered 1, 2, 3 … in commit order, without gaps and with one
//! message for each number. An ordered endpoint also gets them one at a time, in that order. The numbers may jump once
//! for each restore.

use std::collections::{BTreeMap, btree_map::Entry};

use crate::{
    endpoints::{self, EndpointName},
    history::{Delivery, History, ORDERED},
    messages::{self, Event, MessageHistory},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct SequenceChecker;

/// No endpoint of a run gets this many messages, so a greater step between two numbers is a jump and not a gap.
const JUMP_MIN: u64 = 1_000_000;

impl Checker for SequenceChecker {
    fn promise(&self) -> &'static str {
        "G6"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let (published, known) = (messages::published(history), endpoints::endpoints(history));
        let (mut endpoints, mut numbers, mut unjudged) = (0, 0, 0);
        for (name, log) in logs(history) {
            // If the endpoint was created again, its numbers begin at 1 again.
            if known.get(&name).is_some_and(|known| known.may_be_deleted) {
                unjudged += 1;
                continue;
            }
            let numbered = events_by_number(name, &log, &mut verdict);
            let created = known.get(&name).map(|known| known.first_us).filter(|first_us| *first_us != u64::MAX);
            let first_us = created.unwrap_or(0);
            let jumps = jumps(&numbered, history.restores.len());
            has_no_gaps(name, &log, &numbered, &jumps, first_us, &published, &mut verdict);
            keeps_order(name, &numbered, &published, &mut verdict);
            if name.1.starts_with(ORDERED) {
                check_fifo_delivery(name, &log, &jumps, &mut verdict);
            }
            endpoints += 1;
            numbers += numbered.len();
        }
        verdict.judged("endpoints", endpoints);
        verdict.judged("numbers", numbers);
        verdict.measured("endpoints that may have been deleted and made anew", unjudged.to_string());
        verdict.truncated()
    }

    /// A restored cluster can't know which numbers were sent after the backup. So a message that it has accepted must
    /// have a greater number than all that came before the restore.
    fn check_across_restores(&self, history: &History, verdict: &mut Verdict) {
        let (published, known) = (messages::published(history), endpoints::endpoints(history));
        let mut compared = 0;
        for (name @ (app, endpoint), log) in logs(history) {
            if known.get(&name).is_some_and(|known| known.may_be_deleted) {
                continue;
            }
            for at_us in history.restores.iter().map(|restore| restore.at_us) {
                let before = log.iter().filter(|it| it.at_us < at_us).map(|it| it.sequence).max();
                let is_new = |it: &&&Delivery| published[&(app, it.event_id.as_str())].first_us > at_us;
                let after = log.iter().filter(is_new).map(|it| it.sequence).min();
                let Some((before, after)) = before.zip(after) else { continue };
                compared += 1;
                if after <= before {
                    verdict.violated(format!(
                        "endpoint {app}/{endpoint}: number {after} was given after the restore at {}, and number {before} before it",
                        seconds(at_us)
                    ));
                }
            }
        }
        verdict.judged("endpoints with numbers before and after a restore", compared);
    }
}

fn logs(history: &History) -> BTreeMap<EndpointName<'_>, Vec<&Delivery>> {
    let mut logs: BTreeMap<EndpointName<'_>, Vec<&Delivery>> = BTreeMap::new();
    for delivery in &history.deliveries {
        logs.entry((&delivery.app, &delivery.endpoint)).or_default().push(delivery);
    }
    logs
}

/// Returns a map from the first sequence number after each jump to the last one before it.
fn jumps(numbered: &BTreeMap<u64, &str>, restores: usize) -> BTreeMap<u64, u64> {
    let steps = numbered.keys().copied().zip([0].into_iter().chain(numbered.keys().copied()));
    steps.filter(|(to, from)| to - from > JUMP_MIN).take(restores).collect()
}

fn events_by_number<'a>(
    (app, endpoint): EndpointName<'_>,
    log: &[&'a Delivery],
    verdict: &mut Verdict,
) -> BTreeMap<u64, &'a str> {
    let mut numbered: BTreeMap<u64, &str> = BTreeMap::new();
    for delivery in log {
        match numbered.entry(delivery.sequence) {
            Entry::Vacant(free) => {
                free.insert(&delivery.event_id);
            }
            Entry::Occupied(taken) if *taken.get() == delivery.event_id => {}
            Entry::Occupied(taken) => verdict.violated(format!(
                "endpoint {app}/{endpoint}: number {} belongs to {} and, at {}, also to {}",
                delivery.sequence,
                taken.get(),
                seconds(delivery.at_us),
                delivery.event_id
            )),
        }
    }
    numbered
}

/// Checks that the sequence numbers have no unexplained gaps. One number may be missing for each message that may have
/// been accepted but has not arrived at this endpoint. A message that did not exist yet when the greatest number
/// arrived explains no gap, because its own number must be greater.
fn has_no_gaps(
    (app, endpoint): EndpointName<'_>,
    log: &[&Delivery],
    numbered: &BTreeMap<u64, &str>,
    jumps: &BTreeMap<u64, u64>,
    first_us: u64,
    published: &BTreeMap<Event<'_>, MessageHistory<'_>>,
    verdict: &mut Verdict,
) {
    let Some(last) = numbered.last_key_value().map(|(last, _)| *last) else { return };
    if numbered.contains_key(&0) {
        verdict.violated(format!("endpoint {app}/{endpoint}: number 0"));
    }
    let last_us = log.iter().filter(|delivery| delivery.sequence == last).map(|delivery| delivery.at_us).min();
    let skipped: u64 = jumps.iter().map(|(to, from)| to - from - 1).sum();
    let missing = last.saturating_sub(skipped + numbered.range(1..).count() as u64);
    let arrived: std::collections::HashSet<&str> = numbered.values().copied().collect();
    let elsewhere =
        published.range((app, "")..).take_while(|((owner, _), _)| *owner == app).filter(|((_, event_id), message)| {
            let before = message.accepted_us.is_some_and(|accepted_us| accepted_us < first_us);
            message.may_be_published() && !before && message.absent_us <= last_us && !arrived.contains(event_id)
        });
    let unseen = elsewhere.count() as u64;
    if missing > unseen {
        let stops =
            [&0].into_iter().chain(numbered.keys()).filter(|number| !jumps.values().any(|from| from == *number));
        let gap = stops.map(|number| number + 1).find(|number| !numbered.contains_key(number)).unwrap_or(last);
        verdict.violated(format!(
            "endpoint {app}/{endpoint}: {missing} numbers up to {last} never arrived, the first one is {gap}, but only {unseen} messages may still arrive"
        ));
    }
}

/// An ordered endpoint gets a message only after it has accepted the one before.
fn check_fifo_delivery(
    (app, endpoint): EndpointName<'_>,
    log: &[&Delivery],
    jumps: &BTreeMap<u64, u64>,
    verdict: &mut Verdict,
) {
    let mut taken: BTreeMap<u64, u64> = BTreeMap::new();
    for delivery in log.iter().filter(|delivery| delivery.answered.is_some_and(|status| status / 100 == 2)) {
        let first_us = taken.entry(delivery.sequence).or_insert(delivery.at_us);
        *first_us = delivery.at_us.min(*first_us);
    }
    for delivery in log {
        let before = jumps.get(&delivery.sequence).copied().unwrap_or(delivery.sequence.saturating_sub(1));
        if before > 0 && taken.get(&before).is_none_or(|before_us| *before_us > delivery.at_us) {
            verdict.violated(format!(
                "endpoint {app}/{endpoint}: number {} came at {}, before number {before} was accepted",
                delivery.sequence,
                seconds(delivery.at_us)
            ));
        }
    }
}

/// If a message was accepted before another one was sent, it must have the smaller number.
fn keeps_order(
    (app, endpoint): EndpointName<'_>,
    numbered: &BTreeMap<u64, &str>,
    published: &BTreeMap<Event<'_>, MessageHistory<'_>>,
    verdict: &mut Verdict,
) {
    let mut by_begin: Vec<(u64, &str, &MessageHistory<'_>)> = numbered
        .iter()
        .filter_map(|(number, event_id)| Some((*number, *event_id, published.get(&(app, event_id))?)))
        .collect();
    let mut by_end = by_begin.clone();
    by_begin.sort_by_key(|(_, _, message)| message.first_us);
    by_end.sort_by_key(|(_, _, message)| message.accepted_us);
    let (mut ended, mut newest) = (by_end.into_iter().peekable(), None);
    for (number, event_id, message) in by_begin.into_iter().filter(|(_, _, message)| message.may_be_published()) {
        while let Some(earlier) = ended.next_if(|(_, _, earlier)| earlier.accepted_us < Some(message.first_us)) {
            newest = newest.max(Some((earlier.0, earlier.1)));
        }
        if let Some((earlier_number, earlier)) = newest.filter(|(earlier, _)| *earlier > number) {
            verdict.violated(format!(
                "endpoint {app}/{endpoint}: {event_id} has number {number}, but was sent at {}, after {earlier} with number {earlier_number} had been accepted",
                seconds(message.first_us)
            ));
        }
    }
}
