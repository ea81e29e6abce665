//! G5: every accepted message is delivered at least once to each endpoint that it matched, or ends visibly. Repeated
//! deliveries are equal, and nothing arrives that nobody published. An event id is accepted with only one content.
//!
//! A message to an ordered endpoint may also wait behind an exhausted one, but only if the API shows that one as
//! blocking.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    bounds::DELIVERY_ATTEMPTS,
    endpoints::{self, EndpointName},
    history::{ClientCall, Delivery, History, Message, ORDERED, Operation, Reply},
    messages::{self, Event, MessageHistory},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct DeliveryChecker;

/// The delivery status `pending`. Only `success` has a lower number.
const PENDING: u8 = 1;
/// The status `fail`.
const FAILED: u8 = 2;

impl Checker for DeliveryChecker {
    fn promise(&self) -> &'static str {
        "G5"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let published = messages::published(history);
        let mut log: HashMap<(EndpointName<'_>, &str), Vec<&Delivery>> = HashMap::new();
        for delivery in &history.deliveries {
            let endpoint = (delivery.app.as_str(), delivery.endpoint.as_str());
            log.entry((endpoint, &delivery.event_id)).or_default().push(delivery);
        }
        verdict.judged("requests received", history.deliveries.len());
        check_accepted_messages_arrive(history, &published, &log, &mut verdict);
        check_only_published_messages_arrive(history, &published, &mut verdict);
        check_duplicates_are_identical(&log, &mut verdict);
        check_one_payload_per_event(history, &published, &mut verdict);
        verdict.truncated()
    }
}

type DeliveryLog<'a> = HashMap<(EndpointName<'a>, &'a str), Vec<&'a Delivery>>;

fn check_accepted_messages_arrive<'a>(
    history: &'a History,
    published: &BTreeMap<Event<'a>, MessageHistory<'a>>,
    log: &DeliveryLog<'a>,
    verdict: &mut Verdict,
) {
    let (last_told, blockers, resent) = (final_statuses(history), blockers(history), resent(history));
    let mut blocked = 0;
    let (mut arrived, mut ended, mut tried, mut withheld, mut unjudged, mut recovered) = (0, 0, 0, 0, 0, 0);
    for (endpoint, known) in endpoints::endpoints(history) {
        if known.may_be_deleted {
            unjudged += 1;
            continue;
        }
        let (app, name) = endpoint;
        let blocker = blockers.get(&endpoint).and_then(|event_id| published.get_key_value(&(app, *event_id)));
        let of_app = published.range((app, "")..).take_while(|((owner, _), _)| *owner == app);
        for ((_, event_id), message) in of_app {
            if message.accepted_us.is_none() || !message.may_be_published() || known.created_us >= message.first_us {
                continue;
            }
            let has_recovered = known.has_recovered(message.accepted_us);
            recovered += usize::from(has_recovered);
            let requests = log.get(&(endpoint, *event_id)).map_or(&[][..], Vec::as_slice);
            if requests.iter().any(|request| request.answered.is_some_and(|status| (200..300).contains(&status))) {
                arrived += 1;
                continue;
            }
            // A message that was accepted before the blocker was sent is ahead of it in the queue.
            let is_behind_blocker = blocker.is_some_and(|((_, blocker_id), blocker)| {
                blocker_id != event_id && message.accepted_us >= Some(blocker.first_us)
            });
            let told = match last_told.get(&(endpoint, *event_id)) {
                // A disabled endpoint doesn't get the message, whether or not anybody asked about the delivery.
                None | Some(FinalStatus { status: Some(PENDING..), .. }) if known.may_be_disabled && !has_recovered => {
                    withheld += 1;
                    continue;
                }
                Some(FinalStatus { status: Some(FAILED), attempts: Some(..DELIVERY_ATTEMPTS), .. }) => {
                    "was given up too early"
                }
                Some(FinalStatus { status: Some(FAILED), attempts: Some(DELIVERY_ATTEMPTS), .. })
                    if resent.contains(&(endpoint, *event_id)) =>
                {
                    "was resent without another attempt"
                }
                Some(FinalStatus { status: Some(PENDING), .. }) if is_behind_blocker => {
                    blocked += 1;
                    continue;
                }
                Some(FinalStatus { status: Some(FAILED), attempts, .. }) => {
                    ended += 1;
                    tried += usize::from(attempts.is_some());
                    continue;
                }
                Some(FinalStatus { status: Some(0), .. }) => "is said to be delivered",
                Some(FinalStatus { status: Some(_), .. }) => "is still pending",
                Some(FinalStatus { status: None, .. }) => "has no delivery",
                None => "was not asked about",
            };
            let accepted = seconds(message.accepted_us.unwrap_or_default());
            let count = requests.len();
            verdict.violated(format!(
                "endpoint {app}/{name}: message {event_id}, accepted by {accepted}, never arrived ({count} requests, none answered 2xx) and {told}"
            ));
        }
    }
    verdict.judged("messages that arrived", arrived);
    verdict.judged("messages that ended visibly", ended);
    verdict.measured("messages that a job had to send if they had not arrived", recovered.to_string());
    verdict.judged("messages given up after all their attempts", tried);
    verdict.measured("messages that wait for an endpoint that was disabled, or did", withheld.to_string());
    verdict.measured("exhausted messages that were resent", resent.len().to_string());
    verdict.measured("messages that wait in a queue that the API shows as blocked", blocked.to_string());
    verdict.measured("endpoints deleted, to which nothing has to come", unjudged.to_string());
}

/// The last status that the final reads reported for a delivery.
struct FinalStatus {
    at_us: u64,
    /// `None` if the answer was that there is no such delivery.
    status: Option<u8>,
    /// The number of attempts. They were read after the status, so a delivery that had ended could not get more.
    attempts: Option<u64>,
}

fn final_statuses(history: &History) -> HashMap<(EndpointName<'_>, &str), FinalStatus> {
    let mut told: HashMap<(EndpointName<'_>, &str), FinalStatus> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| operation.last) {
        match (&operation.call, operation.reply()) {
            (ClientCall::GetDelivery { app, endpoint, event_id }, Some(reply)) => {
                let status = if let Reply::DeliveryStatus { status } = reply { Some(*status) } else { None };
                let new = FinalStatus { at_us: operation.returned_us, status, attempts: None };
                told.insert(((app, endpoint), event_id), new);
            }
            (ClientCall::GetAttempts { app, endpoint, event_id }, Some(Reply::Attempts { count })) => {
                let known = told.get_mut(&((app.as_str(), endpoint.as_str()), event_id.as_str()));
                if let Some(known) = known.filter(|known| known.at_us < operation.invoked_us) {
                    known.attempts = Some(*count);
                }
            }
            _ => {}
        }
    }
    told
}

/// Returns the event id of the message that blocks each ordered endpoint, according to the final reads.
fn blockers(history: &History) -> HashMap<EndpointName<'_>, &str> {
    let final_reads = history.operations.iter().filter(|operation| operation.last);
    let blockers = final_reads.filter_map(|operation| match (&operation.call, operation.reply()?) {
        (ClientCall::GetBlocker { app, endpoint, .. }, Reply::Blocker { event_id, .. })
            if endpoint.starts_with(ORDERED) =>
        {
            Some(((app.as_str(), endpoint.as_str()), event_id.as_deref()?))
        }
        _ => None,
    });
    blockers.collect()
}

/// Returns the exhausted deliveries for which the API has accepted a resend, which guarantees one more attempt.
fn resent(history: &History) -> HashSet<(EndpointName<'_>, &str)> {
    let resent = history.operations.iter().filter_map(|operation| match (&operation.call, operation.reply()?) {
        (ClientCall::Resend { app, endpoint, event_id }, Reply::Resending) => {
            Some(((app.as_str(), endpoint.as_str()), event_id.as_str()))
        }
        _ => None,
    });
    resent.collect()
}

fn check_only_published_messages_arrive<'a>(
    history: &'a History,
    published: &BTreeMap<Event<'a>, MessageHistory<'a>>,
    verdict: &mut Verdict,
) {
    let mut events: HashMap<&str, &str> = HashMap::new();
    for Delivery { at_us, app, endpoint, message_id, event_id, digest, signed, .. } in &history.deliveries {
        let request = format!("endpoint {app}/{endpoint}: message {event_id} at {}", seconds(*at_us));
        if !signed {
            verdict.violated(format!("{request} has an invalid signature"));
        }
        let message = published.get(&(app.as_str(), event_id.as_str())).expect("deliveries are among what is known");
        if message.first_us > *at_us && !message.refused {
            verdict.violated(format!("{request} was never published"));
        } else if message.may_be_published() && !message.digests.contains(digest.as_str()) {
            verdict.violated(format!("{request} has the digest {digest}, but {:?} was published", message.digests));
        }
        if !message.ids.is_empty() && !message.ids.contains(message_id.as_str()) {
            verdict
                .violated(format!("{request} has the id {message_id}, but the publisher was told {:?}", message.ids));
        }
        let other = *events.entry(message_id).or_insert(event_id);
        if other != event_id {
            verdict.violated(format!("{request} has the id {message_id} of message {other}"));
        }
    }
}

fn check_duplicates_are_identical(log: &DeliveryLog<'_>, verdict: &mut Verdict) {
    let mut repeated = 0;
    for (((app, endpoint), event_id), requests) in log {
        let same = |delivery: &Delivery| (delivery.message_id.clone(), delivery.digest.clone(), delivery.sequence);
        repeated += usize::from(requests.len() > 1);
        if let Some(other) = requests.iter().find(|other| same(other) != same(requests[0])) {
            let (first, second) = (seconds(requests[0].at_us), seconds(other.at_us));
            verdict.violated(format!(
                "endpoint {app}/{endpoint}: message {event_id} came at {first} as {:?} and at {second} as {:?}",
                same(requests[0]),
                same(other)
            ));
        }
    }
    verdict.judged("messages that came more than once", repeated);
}

/// Checks that an event id is never accepted with two different payloads, and that a publish gets a conflict only if
/// another payload may have come first.
fn check_one_payload_per_event<'a>(
    history: &'a History,
    published: &BTreeMap<Event<'a>, MessageHistory<'a>>,
    verdict: &mut Verdict,
) {
    for ((app, event_id), MessageHistory { accepted, .. }) in published {
        let contents = accepted.len();
        if contents > 1 {
            verdict.violated(format!("message {app}/{event_id} was accepted with {contents} contents: {accepted:?}"));
        }
    }
    let mut conflicts = 0;
    for operation in &history.operations {
        let Some(messages) = conflicting(operation) else { continue };
        conflicts += 1;
        let is_taken = |message: &Message| {
            let known = published.get(&(message.app.as_str(), message.event_id.as_str()));
            known.is_some_and(|known| {
                known.first_us <= operation.returned_us && known.digests.iter().any(|digest| *digest != message.digest)
            })
        };
        if !messages.iter().any(is_taken) {
            let (at, call) = (seconds(operation.returned_us), &operation.call);
            verdict.violated(format!("{call:?} is a conflict at {at}, although nobody published another content"));
        }
    }
    verdict.judged("publishes refused for another content", conflicts);
}

/// Returns the messages of a call that failed with a conflict over one of their payloads.
fn conflicting(operation: &Operation) -> Option<&[Message]> {
    match (&operation.call, operation.reply()?) {
        (ClientCall::Publish { message, .. }, Reply::Conflict) => Some(std::slice::from_ref(message)),
        (ClientCall::Complete { messages, .. }, Reply::MessageRefused { code }) if code == "conflict" => Some(messages),
        _ => None,
    }
}
