//! The final reads. Once the cluster has healed and the clients have stopped, the run waits for all deliveries to
//! finish. Then it reads every object that may exist according to the history.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use onceward_checkers::{
    bounds::SLOTS_FREE_MAX_US,
    history::{CallOutcome, Charge, ClientCall, History, Message, ORDERED, Operation, Reply},
    unforwarded_events, unnotified_periods, unnotified_thresholds,
};
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};

use crate::{
    load::{Client, Load},
    workload::{billing, ordered::resend_blocker},
};
use onceward_tests::rng::SeededRng;

/// How long to wait for deliveries to finish. It is longer than the retry schedule of these runs.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// How many deliveries are polled in each round.
const POLLED_MAX: usize = 100;
/// The numbers of these statuses in Svix's API.
const PENDING: u8 = 1;
const SENDING: u8 = 3;
/// How many reads are made at the same time.
const READERS: u32 = 16;
/// How often a final read is tried. The cluster has healed, so it will soon get a response.
const TRIES: u64 = 20;

/// Waits until every delivery of an accepted message has succeeded, is exhausted or waits for a disabled endpoint. It
/// also waits until all thresholds and final periods are notified and all inbound events are forwarded. Meanwhile it
/// resends messages that block a queue. It returns after a timeout in any case, and leaves it to the checkers to report
/// what is missing.
pub async fn wait_for_deliveries(load: &Arc<Load>) {
    let deadline = Instant::now() + SETTLE_MAX;
    let mut over = BTreeSet::new();
    let mut rng = SeededRng::new(load.seed, "settle");
    let mut operator = load.client("operator after the healing", 1.0);
    while Instant::now() < deadline {
        let mut open = load.recorder.with(undelivered);
        open.retain(|delivery| !over.contains(delivery));
        if open.is_empty()
            && load.recorder.with(unnotified_thresholds).is_empty()
            && load.recorder.with(unnotified_periods).is_empty()
            && load.recorder.with(unforwarded_events) == 0
        {
            return;
        }
        let ordered = open.iter().filter(|(_, endpoint, _)| endpoint.starts_with(ORDERED));
        for (app, endpoint) in ordered.map(|(app, endpoint, _)| (app, endpoint)).collect::<BTreeSet<_>>() {
            resend_blocker(&mut operator, app, endpoint).await;
        }
        rng.shuffle(&mut open);
        for delivery in open.into_iter().take(POLLED_MAX) {
            if is_finished(load, &delivery).await {
                over.insert(delivery);
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Returns whether a delivery needs no more waiting. The call is not recorded in the history.
async fn is_finished(load: &Load, (app, endpoint, event_id): &(String, String, String)) -> bool {
    let is_ordered = endpoint.starts_with(ORDERED);
    let (app, endpoint, event_id) = (app.clone(), endpoint.clone(), event_id.clone());
    let (_, node) = load.node(0);
    match node.perform(&load.targets, &ClientCall::GetDelivery { app, endpoint, event_id }).await {
        // The message waits for its turn in the queue.
        CallOutcome::Answered { reply: Reply::DeliveryStatus { status: PENDING } } if is_ordered => false,
        CallOutcome::Answered { reply: Reply::DeliveryStatus { status } } => status != SENDING,
        CallOutcome::Answered { .. } | CallOutcome::Unexpected { .. } => true,
        CallOutcome::Refused | CallOutcome::Unknown => false,
    }
}

/// Reads everything through the nodes of `load`. Returns how many reads were never answered, although the cluster has
/// healed.
pub async fn read_all(load: &Arc<Load>) -> usize {
    let calls = load.recorder.with(calls);
    let calls = Arc::new(Mutex::new(calls.into_iter()));
    let mut readers = JoinSet::new();
    for n in 0..READERS {
        let (calls, mut client) = (calls.clone(), load.client(&format!("final reads {n}"), 1.0));
        readers.spawn(async move {
            let mut unanswered = 0;
            while let Some(call) = { calls.lock().next() } {
                unanswered += usize::from(!is_answered(&mut client, call).await);
            }
            unanswered
        });
    }
    readers.join_all().await.into_iter().sum()
}

/// Makes a final read. If its answer has several pages, this reads all of them. Slots are read until they are free, or
/// overdue.
async fn is_answered(client: &mut Client, mut call: ClientCall) -> bool {
    let (mut failures, mut overdue) = (0, None);
    while failures < TRIES {
        let asked = Instant::now();
        match (client.final_read(call.clone()).await, &mut call) {
            (
                CallOutcome::Answered { reply: Reply::Blocker { next: Some(next), .. } },
                ClientCall::GetBlocker { iterator, .. },
            ) => {
                *iterator = Some(next);
            }
            (CallOutcome::Answered { reply: Reply::Usage { algorithm, count } }, _)
                if algorithm == "concurrency" && count.used > 0 && overdue.is_none_or(|overdue| asked < overdue) =>
            {
                overdue.get_or_insert(Instant::now() + Duration::from_micros(SLOTS_FREE_MAX_US));
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            (CallOutcome::Answered { .. } | CallOutcome::Unexpected { .. }, _) => return true,
            (CallOutcome::Refused | CallOutcome::Unknown, _) => {
                failures += 1;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
    false
}

/// One read for every record, policy, usage, endpoint and message that a call may have written. Deliveries are read
/// only if their receivers did not accept them. Each ordered endpoint is also asked for the message that blocks it.
fn calls(history: &History) -> Vec<ClientCall> {
    let mut calls = BTreeMap::new();
    let taken = successful_deliveries(history);
    let endpoints = endpoints(history);
    for operation in &history.operations {
        match operation.call.clone() {
            ClientCall::PutPolicy { policy, .. } | ClientCall::DeletePolicy { policy } => {
                calls.insert(format!("policy {policy}"), ClientCall::GetPolicy { policy });
            }
            ClientCall::Spend { items, .. } => {
                for Charge { policy, key, .. } in items {
                    read_key(&mut calls, policy, key);
                }
            }
            ClientCall::AddCredits { policy, key, .. } => read_key(&mut calls, policy, key),
            ClientCall::Begin { account, key, .. } => {
                calls.insert(format!("record {account} {key}"), ClientCall::GetRecord { account, key });
            }
            ClientCall::PutEndpoint { app, endpoint, .. } | ClientCall::DeleteEndpoint { app, endpoint } => {
                if endpoint.starts_with(ORDERED) {
                    let blocker =
                        ClientCall::GetBlocker { app: app.clone(), endpoint: endpoint.clone(), iterator: None };
                    calls.insert(format!("blocker {app} {endpoint}"), blocker);
                }
                calls.insert(format!("endpoint {app} {endpoint}"), ClientCall::GetEndpoint { app, endpoint });
            }
            _ => {}
        }
        for Message { app, event_id, .. } in messages(&operation.call).iter().cloned() {
            for endpoint in endpoints.get(&app).into_iter().flatten() {
                if !taken.contains(&(app.as_str(), endpoint, &event_id)) {
                    let (app, endpoint, event_id) = (app.clone(), (*endpoint).to_owned(), event_id.clone());
                    let name = format!("{app} {endpoint} {event_id}");
                    let tries = ClientCall::GetAttempts {
                        app: app.clone(),
                        endpoint: endpoint.clone(),
                        event_id: event_id.clone(),
                    };
                    // Read the attempts after the delivery: if it has ended, there will be no more.
                    calls.insert(format!("tries {name}"), tries);
                    calls.insert(format!("delivery {name}"), ClientCall::GetDelivery { app, endpoint, event_id });
                }
            }
            calls.insert(format!("message {app} {event_id}"), ClientCall::GetMessage { app, event_id });
        }
    }
    calls.into_values().collect()
}

fn read_key(calls: &mut BTreeMap<String, ClientCall>, policy: String, key: String) {
    if policy == billing::POLICY {
        calls.insert(format!("periods {key}"), ClientCall::GetPeriods { policy: policy.clone(), key: key.clone() });
    }
    calls.insert(format!("usage {policy} {key}"), ClientCall::GetUsage { policy, key });
}

fn messages(call: &ClientCall) -> &[Message] {
    match call {
        ClientCall::Complete { messages, .. } => messages,
        ClientCall::Publish { message, .. } => std::slice::from_ref(message),
        _ => &[],
    }
}

/// The endpoints that were created or replaced, by application.
fn endpoints(history: &History) -> BTreeMap<&String, BTreeSet<&str>> {
    let mut endpoints: BTreeMap<&String, BTreeSet<&str>> = BTreeMap::new();
    for operation in &history.operations {
        if let ClientCall::PutEndpoint { app, endpoint, .. } = &operation.call {
            endpoints.entry(app).or_default().insert(endpoint);
        }
    }
    endpoints
}

/// (application, endpoint, event id) of deliveries that were answered with 2xx.
fn successful_deliveries(history: &History) -> BTreeSet<(&str, &str, &String)> {
    let taken = history.deliveries.iter().filter(|delivery| delivery.answered.is_some_and(|status| status / 100 == 2));
    taken.map(|delivery| (delivery.app.as_str(), delivery.endpoint.as_str(), &delivery.event_id)).collect()
}

/// (application, endpoint, event id) of messages that may be accepted, and were not answered with 2xx.
fn undelivered(history: &History) -> Vec<(String, String, String)> {
    let (taken, endpoints) = (successful_deliveries(history), endpoints(history));
    let accepted = history.operations.iter().filter(|operation| may_be_accepted(operation));
    let messages = accepted.flat_map(|operation| messages(&operation.call));
    let deliveries = messages.flat_map(|message| {
        let endpoints = endpoints.get(&message.app).into_iter().flatten();
        endpoints.map(move |endpoint| (message.app.as_str(), *endpoint, &message.event_id))
    });
    let open = deliveries.filter(|delivery| !taken.contains(delivery));
    open.map(|(app, endpoint, event_id)| (app.to_owned(), endpoint.to_owned(), event_id.clone())).collect()
}

/// A call without an answer may have published its messages, whose deliveries must end, too.
fn may_be_accepted(operation: &Operation) -> bool {
    matches!(
        &operation.outcome,
        CallOutcome::Unknown
            | CallOutcome::Answered { reply: Reply::Completed { .. } | Reply::Message { digest: None, .. } }
    )
}
