//! G3: acknowledged writes are durable. The final reads must find each one, unless a later write may have replaced it.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    bounds::{REQUEST_ID_US, min_real_time_us},
    history::{ClientCall, History, Item, Mode, Operation, Reply},
    messages, record_model,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct DurabilityChecker;

impl Checker for DurabilityChecker {
    fn promise(&self) -> &'static str {
        "G3"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let mut unread = check_final_values(history, &mut verdict);
        unread.extend(check_final_records(history, &mut verdict));
        unread.extend(check_final_messages(history, &mut verdict));
        let unasked = check_objects_are_readable(history, &unread, &mut verdict);
        check_apps_persist(history, &mut verdict);
        check_request_ids_persist(history, &mut verdict);
        verdict.measured("acknowledged writes that nobody read at the end", unasked.to_string());
        verdict.truncated()
    }
}

/// An object with an acknowledged write that no final read has found.
struct UnreadObject {
    object: String,
    /// The time until which the object must exist.
    until_us: u64,
}

/// The name of the policy, endpoint, record or message that a call writes or reads, for violations.
fn object_of(call: &ClientCall) -> Option<String> {
    Some(match call {
        ClientCall::PutPolicy { policy, .. }
        | ClientCall::GetPolicy { policy }
        | ClientCall::DeletePolicy { policy } => {
            format!("policy {policy}")
        }
        ClientCall::PutEndpoint { app, endpoint, .. }
        | ClientCall::GetEndpoint { app, endpoint }
        | ClientCall::DeleteEndpoint { app, endpoint } => format!("endpoint {app}/{endpoint}"),
        ClientCall::GetRecord { account, key } => format!("key {account}/{key}"),
        ClientCall::GetMessage { app, event_id } => format!("message {app}/{event_id}"),
        _ => return None,
    })
}

/// Reports a violation for each acknowledged object whose final reads all went unanswered. Those reads are retried for
/// longer than a cluster takes to recover, so such an object is lost. Returns how many objects were not read at all.
fn check_objects_are_readable(history: &History, unread: &[UnreadObject], verdict: &mut Verdict) -> usize {
    let reads = history.operations.iter().filter(|operation| operation.last);
    let asked: HashMap<String, u64> =
        reads.filter_map(|read| Some((object_of(&read.call)?, read.returned_us))).collect();
    let mut unasked = 0;
    for UnreadObject { object, until_us } in unread {
        match asked.get(object) {
            None => unasked += 1,
            Some(at_us) if at_us < until_us => {
                let at = seconds(*at_us);
                verdict.violated(format!("{object}: acknowledged, but no final read of it was answered until {at}"));
            }
            Some(_) => {}
        }
    }
    unasked
}

/// Returns the name of the policy or endpoint that an operation writes or reads, and its value. Puts and gets give the
/// value in the same form.
fn value_of(operation: &Operation) -> Option<(String, Option<String>)> {
    let value = match (&operation.call, operation.reply()) {
        (ClientCall::PutPolicy { terms, .. }, None | Some(Reply::Policy { .. }))
        | (ClientCall::GetPolicy { .. }, Some(Reply::Policy { terms, .. })) => Some(format!("{terms:?}")),
        (ClientCall::PutEndpoint { description, .. }, None | Some(Reply::Endpoint { .. }))
        | (ClientCall::GetEndpoint { .. }, Some(Reply::Endpoint { description, .. })) => Some(description.clone()),
        (
            ClientCall::DeletePolicy { .. } | ClientCall::DeleteEndpoint { .. },
            None | Some(Reply::Deleted | Reply::NotFound),
        )
        | (ClientCall::GetPolicy { .. } | ClientCall::GetEndpoint { .. }, Some(Reply::NotFound)) => None,
        _ => return None,
    };
    Some((object_of(&operation.call)?, value))
}

fn check_final_values(history: &History, verdict: &mut Verdict) -> Vec<UnreadObject> {
    let mut writes: BTreeMap<String, Vec<(&Operation, Option<String>)>> = BTreeMap::new();
    let mut reads: HashMap<String, Vec<(&Operation, Option<String>)>> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        let Some((name, value)) = value_of(operation) else { continue };
        let is_read = matches!(operation.call, ClientCall::GetPolicy { .. } | ClientCall::GetEndpoint { .. });
        if !is_read {
            writes.entry(name).or_default().push((operation, value));
        } else if operation.last && operation.reply().is_some() {
            reads.entry(name).or_default().push((operation, value));
        }
    }
    let (mut judged, mut unread) = (0, Vec::new());
    for (name, writes) in writes {
        let Some(last_began_us) = writes.iter().filter_map(|(w, _)| w.reply().map(|_| w.invoked_us)).max() else {
            continue;
        };
        let Some(reads) = reads.get(&name) else {
            unread.push(UnreadObject { object: name, until_us: u64::MAX });
            continue;
        };
        judged += 1;
        let may_be_last: Vec<_> = writes.iter().filter(|(w, _)| w.effective_until_us() >= last_began_us).collect();
        for (read, found) in reads.iter().filter(|(_, found)| !may_be_last.iter().any(|(_, value)| value == found)) {
            let (at, node) = (seconds(read.returned_us), read.node);
            let expected: Vec<_> = may_be_last.iter().map(|(_, value)| value).collect();
            verdict.violated(format!("{name}: at {at} node {node} has {found:?} instead of one of {expected:?}"));
        }
    }
    verdict.judged("policies and endpoints read at the end", judged);
    unread
}

fn check_final_records(history: &History, verdict: &mut Verdict) -> Vec<UnreadObject> {
    let (mut judged, mut unread) = (0, Vec::new());
    for (name, operations) in record_model::by_key(history) {
        let Some(kept) = ExpectedRecord::of(&operations) else { continue };
        let reads = operations.iter().filter(|operation| {
            operation.last && matches!(operation.call, ClientCall::GetRecord { .. }) && operation.reply().is_some()
        });
        let mut reads = reads.peekable();
        if reads.peek().is_none() {
            let (account, key) = name;
            unread.push(UnreadObject { object: format!("key {account}/{key}"), until_us: kept.until_us });
        }
        for read in reads.filter(|read| read.returned_us < kept.until_us) {
            judged += 1;
            let found = read.reply();
            let body = if let Some(Reply::Record { body, .. }) = found { body.as_deref() } else { None };
            let lost = match kept.body {
                Some(stored) => body != Some(stored),
                None => matches!(found, Some(Reply::NotFound)),
            };
            if lost {
                let ((account, key), at, node) = (name, seconds(read.returned_us), read.node);
                let what = kept.body.map_or("begun".to_owned(), |body| format!("completed with {body:?}"));
                let since = seconds(kept.since_us);
                verdict
                    .violated(format!("key {account}/{key}: {what} at {since}, but at {at} node {node} has {found:?}"));
            }
        }
    }
    verdict.judged("last reads of records", judged);
    unread
}

/// The record that must exist for an idempotency key, and the time span in which it must exist.
struct ExpectedRecord<'a> {
    since_us: u64,
    until_us: u64,
    /// The body of a completion. `None` for an attempt that has begun.
    body: Option<&'a str>,
}

impl<'a> ExpectedRecord<'a> {
    fn of(operations: &[&'a Operation]) -> Option<ExpectedRecord<'a>> {
        if record_model::may_be_deleted(operations) {
            return None;
        }
        ExpectedRecord::by_completion(operations).or_else(|| ExpectedRecord::by_attempt(operations))
    }

    /// A completion is kept for its time to live, counted from the first call that may have completed the key like
    /// this.
    fn by_completion(operations: &[&'a Operation]) -> Option<ExpectedRecord<'a>> {
        let (done, stored) = operations.iter().find_map(|operation| match (&operation.call, operation.reply()) {
            (ClientCall::Complete { body, .. }, Some(Reply::Completed { .. })) => Some((operation, body)),
            _ => None,
        })?;
        let first = operations
            .iter()
            .filter(|operation| matches!(&operation.call, ClientCall::Complete { body, .. } if body == stored));
        let first_us = first.map(|operation| operation.invoked_us).min()?;
        Some(ExpectedRecord {
            since_us: done.returned_us,
            until_us: first_us.saturating_add(least_ttl_us(operations)),
            body: Some(stored),
        })
    }

    /// If nobody can have abandoned an attempt, its record is kept for the time to live, whether it is completed or its
    /// lease ends.
    fn by_attempt(operations: &[&'a Operation]) -> Option<ExpectedRecord<'a>> {
        let abandons = |operation: &&Operation| {
            matches!((&operation.call, operation.reply()), (ClientCall::Abandon { .. }, None | Some(Reply::Abandoned)))
        };
        if operations.iter().any(abandons) {
            return None;
        }
        let begun = operations.iter().find(|operation| matches!(operation.reply(), Some(Reply::Started { .. })))?;
        let first_us = operations.iter().map(|operation| operation.invoked_us).min()?;
        let until_us = first_us.saturating_add(least_ttl_us(operations));
        Some(ExpectedRecord { since_us: begun.returned_us, until_us, body: None })
    }
}

fn least_ttl_us(operations: &[&Operation]) -> u64 {
    let ttl_us = operations.iter().filter_map(|operation| match &operation.call {
        ClientCall::Begin { ttl_ms, .. } => Some(min_real_time_us(ttl_ms * 1_000)),
        _ => None,
    });
    ttl_us.min().unwrap_or(u64::MAX)
}

fn check_final_messages(history: &History, verdict: &mut Verdict) -> Vec<UnreadObject> {
    let published = messages::published(history);
    let mut read_at_all = HashSet::new();
    for read in history.operations.iter().filter(|operation| operation.last) {
        let (ClientCall::GetMessage { app, event_id }, Some(reply)) = (&read.call, read.reply()) else { continue };
        let event: messages::Event<'_> = (app, event_id);
        let Some(accepted_us) = published.get(&event).and_then(|message| message.accepted_us) else { continue };
        read_at_all.insert(event);
        if *reply == Reply::NotFound {
            let (accepted, at, node) = (seconds(accepted_us), seconds(read.returned_us), read.node);
            verdict
                .violated(format!("message {app}/{event_id}: accepted by {accepted}, but lost on node {node} at {at}"));
        }
    }
    verdict.judged("messages read at the end", read_at_all.len());
    let unread =
        published.iter().filter(|(event, message)| message.accepted_us.is_some() && !read_at_all.contains(event));
    unread
        .map(|((app, event_id), _)| UnreadObject { object: format!("message {app}/{event_id}"), until_us: u64::MAX })
        .collect()
}

/// Checks that a created application is always found, since no workload deletes one.
fn check_apps_persist(history: &History, verdict: &mut Verdict) {
    let mut created: BTreeMap<&str, u64> = BTreeMap::new();
    for operation in &history.operations {
        if let (ClientCall::CreateApp { app }, Some(Reply::AppCreated)) = (&operation.call, operation.reply()) {
            let first_us = created.entry(app).or_insert(operation.returned_us);
            *first_us = operation.returned_us.min(*first_us);
        }
    }
    for operation in &history.operations {
        let (ClientCall::Publish { app, .. } | ClientCall::PutEndpoint { app, .. }) = &operation.call else { continue };
        let Some(created_us) = created.get(app.as_str()).filter(|at_us| **at_us < operation.invoked_us) else {
            continue;
        };
        if matches!(operation.reply(), Some(Reply::NotFound)) {
            let (at, created) = (seconds(operation.returned_us), seconds(*created_us));
            verdict.violated(format!("application {app}: not found at {at}, although it was created by {created}"));
        }
    }
    verdict.judged("applications", created.len());
}

/// The checks that were sent to one bucket with one request_id.
struct RequestIdChecks<'a> {
    /// When the first call that may have been admitted began.
    began_us: u64,
    /// The answers, and whether they allowed the request.
    answers: Vec<(&'a Operation, bool)>,
}

/// Checks that a retry with an admitted request_id is admitted again, unless it may have been refunded.
fn check_request_ids_persist(history: &History, verdict: &mut Verdict) {
    let mut refunded: HashMap<(&str, &str, &str), u64> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        let ClientCall::Refund { policy, key, request_id, .. } = &operation.call else { continue };
        if !matches!(operation.reply(), None | Some(Reply::Refunded)) {
            continue;
        }
        let first_us = refunded.entry((policy, key, request_id)).or_insert(operation.invoked_us);
        *first_us = operation.invoked_us.min(*first_us);
    }
    // A policy that was deleted and created again knows no request_ids.
    let recreated: HashSet<&str> = history.operations.iter().filter_map(|operation| deleted(&operation.call)).collect();
    let mut identified: BTreeMap<(&Item, &str), RequestIdChecks<'_>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        let ClientCall::Check { items, mode, request_id: Some(id) } = &operation.call else { continue };
        for item in items.iter().filter(|item| !recreated.contains(item.policy.as_str())) {
            let began_us = operation.invoked_us;
            let known = identified.entry((item, id)).or_insert(RequestIdChecks { began_us, answers: Vec::new() });
            known.began_us = known.began_us.min(began_us);
            if let Some(Reply::Checked { allowed, results }) = operation.reply()
                && (items.len(), *mode) == (1, Mode::Enforce)
                && !results.iter().any(|result| result.degraded)
            {
                known.answers.push((operation, *allowed));
            }
        }
    }
    let mut asked_again = 0;
    for ((Item { policy, key, .. }, id), RequestIdChecks { began_us, answers }) in identified {
        let admitted = answers.iter().filter(|(_, allowed)| *allowed).map(|(answer, _)| answer.returned_us);
        let Some(admitted_us) = admitted.min() else { continue };
        let refunded_us = refunded.get(&(policy.as_str(), key.as_str(), id)).copied().unwrap_or(u64::MAX);
        let until_us = began_us.saturating_add(min_real_time_us(REQUEST_ID_US)).min(refunded_us);
        let later = |answer: &Operation| answer.invoked_us > admitted_us && answer.returned_us < until_us;
        for (answer, allowed) in answers.iter().filter(|(answer, _)| later(answer)) {
            asked_again += 1;
            if !allowed {
                let (admitted, at) = (seconds(admitted_us), seconds(answer.returned_us));
                verdict.violated(format!(
                    "bucket {policy}/{key}: request_id {id}, admitted by {admitted}, is denied at {at}"
                ));
            }
        }
    }
    verdict.judged("request_ids asked again", asked_again);
}

fn deleted(call: &ClientCall) -> Option<&str> {
    if let ClientCall::DeletePolicy { policy } = call { Some(policy) } else { None }
}
