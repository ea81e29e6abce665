//! G7: reads are linearizable on every node. Policies and endpoints are checked as registers, and idempotency records
//! against their own model. A message that has existed once must always be found.

use std::collections::BTreeMap;

use crate::{
    history::{ClientCall, History, Operation, PolicyLimit, Reply},
    linearizability::{self, Linearizability, Model, Span},
    messages::{self, Event},
    owner::violation_message,
    record_model,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct LinearizableReadsChecker;

impl Checker for LinearizableReadsChecker {
    fn promise(&self) -> &'static str {
        "G7"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let mut undecided = registers(history, &mut verdict);
        undecided += records(history, &mut verdict);
        check_messages_persist(history, &mut verdict);
        verdict.measured("objects whose linearizability was not decided", undecided.to_string());
        verdict.truncated()
    }
}

/// The value of a register: the limit of a policy, or the fields of an endpoint that only API calls change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Value<'a> {
    Terms(&'a PolicyLimit),
    Endpoint { description: &'a str, disabled: bool },
}

/// A call on a register.
#[derive(Debug, Clone, Copy)]
enum RegisterOp<'a> {
    Write { value: Value<'a>, revision: Option<u64> },
    Delete,
    Read { value: Option<Value<'a>>, revision: Option<u64> },
}

fn registers(history: &History, verdict: &mut Verdict) -> usize {
    let mut registers: BTreeMap<String, Vec<(&Operation, Span<RegisterOp<'_>>)>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        if let Some((name, access)) = access(operation) {
            let returned_us = operation.reply().map(|_| operation.returned_us);
            let span = Span { invoked_us: operation.invoked_us, returned_us, call: access };
            registers.entry(name).or_default().push((operation, span));
        }
    }
    let (mut linearizable, mut undecided, mut reads) = (0, 0, 0);
    // The value before the history began is not known.
    let is_written = |calls: &[(&Operation, Span<RegisterOp<'_>>)]| {
        calls.iter().any(|(_, span)| matches!(span.call, RegisterOp::Write { .. }))
    };
    for (name, calls) in registers.into_iter().filter(|(_, calls)| is_written(calls)) {
        let (operations, spans): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
        reads += spans.iter().filter(|span| matches!(span.call, RegisterOp::Read { .. })).count();
        match linearizability::check_linearizable(&Register(std::marker::PhantomData), &spans) {
            Linearizability::Linearizable => linearizable += 1,
            Linearizability::Undecided => undecided += 1,
            Linearizability::Violated(at) => {
                let Operation { call, outcome, invoked_us, returned_us, node, .. } = operations[at];
                let (invoked, returned) = (seconds(*invoked_us), seconds(*returned_us));
                verdict.violated(format!(
                    "{name}: no order of calls explains {call:?} on node {node} from {invoked} to {returned}, {outcome:?}"
                ));
            }
        }
    }
    verdict.judged("policies and endpoints linearizable", linearizable);
    verdict.judged("reads of policies and endpoints", reads);
    undecided
}

fn access(operation: &Operation) -> Option<(String, RegisterOp<'_>)> {
    let policy = |policy: &str| format!("policy {policy}");
    let endpoint = |app: &str, endpoint: &str| format!("endpoint {app}/{endpoint}");
    Some(match (&operation.call, operation.reply()) {
        (ClientCall::PutPolicy { policy: name, terms }, None) => {
            (policy(name), RegisterOp::Write { value: Value::Terms(terms), revision: None })
        }
        (ClientCall::PutPolicy { policy: name, terms }, Some(Reply::Policy { revision, .. })) => {
            (policy(name), RegisterOp::Write { value: Value::Terms(terms), revision: Some(*revision) })
        }
        (ClientCall::GetPolicy { policy: name }, Some(Reply::Policy { terms, revision, .. })) => {
            (policy(name), RegisterOp::Read { value: Some(Value::Terms(terms)), revision: Some(*revision) })
        }
        (ClientCall::GetPolicy { policy: name } | ClientCall::DeletePolicy { policy: name }, Some(Reply::NotFound)) => {
            (policy(name), RegisterOp::Read { value: None, revision: None })
        }
        (ClientCall::DeletePolicy { policy: name }, None | Some(Reply::Deleted)) => (policy(name), RegisterOp::Delete),
        (
            ClientCall::PutEndpoint { app, endpoint: name, description, disabled },
            None | Some(Reply::Endpoint { .. }),
        ) => {
            let value = Value::Endpoint { description, disabled: *disabled };
            (endpoint(app, name), RegisterOp::Write { value, revision: None })
        }
        (ClientCall::GetEndpoint { app, endpoint: name }, Some(Reply::Endpoint { description, disabled })) => {
            let value = Some(Value::Endpoint { description, disabled: *disabled });
            (endpoint(app, name), RegisterOp::Read { value, revision: None })
        }
        (
            ClientCall::GetEndpoint { app, endpoint: name } | ClientCall::DeleteEndpoint { app, endpoint: name },
            Some(Reply::NotFound),
        ) => (endpoint(app, name), RegisterOp::Read { value: None, revision: None }),
        (ClientCall::DeleteEndpoint { app, endpoint: name }, None | Some(Reply::Deleted)) => {
            (endpoint(app, name), RegisterOp::Delete)
        }
        _ => return None,
    })
}

struct Register<'a>(std::marker::PhantomData<&'a PolicyLimit>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct RegisterState<'a> {
    value: Option<Value<'a>>,
    /// The revision of the value, if it is known.
    revision: Option<u64>,
    revision_max: u64,
}

impl<'a> Model for Register<'a> {
    type Call = RegisterOp<'a>;
    type State = RegisterState<'a>;

    fn initial(&self) -> RegisterState<'a> {
        RegisterState { value: None, revision: None, revision_max: 0 }
    }

    fn step(&self, held: &RegisterState<'a>, access: &RegisterOp<'a>, _until_us: u64) -> Vec<RegisterState<'a>> {
        let grows = |revision: u64| revision > held.revision_max;
        let revision_max = |revision: Option<u64>| revision.unwrap_or(0).max(held.revision_max);
        let next = match *access {
            RegisterOp::Write { value, revision } => {
                let written = RegisterState { value: Some(value), revision, revision_max: revision_max(revision) };
                // Writing the same value again may keep the revision.
                let stays = held.value == Some(value) && (revision.is_none() || revision == held.revision);
                let changed = revision.is_none_or(grows).then_some(written);
                return changed.into_iter().chain(stays.then_some(*held)).collect();
            }
            RegisterOp::Delete => Some(RegisterState { value: None, revision: None, ..*held }),
            RegisterOp::Read { value: None, .. } => held.value.is_none().then_some(*held),
            RegisterOp::Read { value: Some(read), revision } => {
                let same = held.value == Some(read);
                let known = held.revision.or(revision.filter(|revision| grows(*revision)));
                (same && known == revision).then_some(RegisterState {
                    revision: known,
                    revision_max: revision_max(known),
                    ..*held
                })
            }
        };
        next.into_iter().collect()
    }
}

/// Judges records with all calls on them. If a key is already wrong without its reads, that is a violation of G2.
fn records(history: &History, verdict: &mut Verdict) -> usize {
    let (mut linearizable, mut undecided) = (0, 0);
    for (name, operations) in record_model::by_key(history) {
        let is_read = |operation: &&Operation| matches!(operation.call, ClientCall::GetRecord { .. });
        if !operations.iter().any(is_read) {
            continue;
        }
        match record_model::judge(operations.iter().copied(), &history.restores) {
            (Linearizability::Linearizable, _) => linearizable += 1,
            (Linearizability::Undecided, _) => undecided += 1,
            (Linearizability::Violated(_), blamed) => {
                let writes = operations.iter().copied().filter(|operation| !is_read(operation));
                if !matches!(record_model::judge(writes, &history.restores), (Linearizability::Violated(_), _)) {
                    verdict.violated(violation_message(&name, blamed));
                }
            }
        }
    }
    verdict.judged("records linearizable", linearizable);
    undecided
}

/// Messages are never changed or deleted. Once a message is accepted, every read must find it unchanged.
fn check_messages_persist(history: &History, verdict: &mut Verdict) {
    let published = messages::published(history);
    let mut reads = 0;
    for operation in &history.operations {
        let (ClientCall::GetMessage { app, event_id }, Some(reply)) = (&operation.call, operation.reply()) else {
            continue;
        };
        let event: Event<'_> = (app, event_id);
        let Some(message) = published.get(&event) else { continue };
        reads += 1;
        let read = format!("message {app}/{event_id} on node {} at {}", operation.node, seconds(operation.returned_us));
        match reply {
            Reply::NotFound => {
                if let Some(accepted_us) = message.accepted_us.filter(|at_us| *at_us < operation.invoked_us) {
                    let accepted = seconds(accepted_us);
                    verdict.violated(format!("{read}: not found, although it existed by {accepted}"));
                }
            }
            Reply::Message { digest, .. } => {
                if message.first_us > operation.returned_us && !message.refused {
                    verdict.violated(format!("{read}: found, although nobody had published it"));
                } else if let Some(digest) = digest.as_deref().filter(|digest| !message.digests.contains(digest))
                    && message.may_be_published()
                {
                    verdict
                        .violated(format!("{read}: its digest is {digest}, but {:?} was published", message.digests));
                }
            }
            _ => {}
        }
    }
    for ((app, event_id), message) in published.iter().filter(|(_, message)| message.ids.len() > 1) {
        verdict.violated(format!("message {app}/{event_id} has the ids {:?}", message.ids));
    }
    verdict.judged("reads of messages", reads);
}
