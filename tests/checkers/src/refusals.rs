//! G9: error responses mean what they say. A call that got 503 was not applied, so its effect is never seen. A node
//! without a majority refuses calls, or marks its response as degraded. There are two exceptions: a previous leader may
//! briefly answer checks from memory, and any node may reject a forged webhook, which needs no log. No response is
//! outside the HTTP contract.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    bounds::LEASE_MAX_US,
    history::{CallOutcome, ClientCall, History, Operation, Reply},
    record_model,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct RefusalChecker;

impl Checker for RefusalChecker {
    fn promise(&self) -> &'static str {
        "G9"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let mut effects = Effects::default();
        history.operations.iter().for_each(|operation| effects.record_request(operation));
        history.operations.iter().for_each(|operation| effects.record_reply(operation));
        for delivery in &history.deliveries {
            effects.seen(message(&delivery.app, &delivery.event_id), delivery.at_us, "delivered");
        }
        for (effect, trace) in &effects.traces {
            if let (Some(refused_us), false, Some((at_us, how))) = (trace.refused_us, trace.sent_otherwise, trace.seen)
            {
                let (refused, at) = (seconds(refused_us), seconds(at_us));
                verdict.violated(format!("{effect}: refused at {refused}, but {how} at {at}"));
            }
        }
        for operation in &history.operations {
            if let CallOutcome::Unexpected { status, body } = &operation.outcome {
                let (at, call) = (seconds(operation.returned_us), &operation.call);
                verdict.violated(format!("node {} answered {status} at {at} to {call:?}: {body}", operation.node));
            }
        }
        let alone = judge_isolated(history, &mut verdict);
        let refused = |operation: &&Operation| operation.outcome == CallOutcome::Refused;
        let effects = effects.traces.values().filter(|trace| trace.refused_us.is_some() && !trace.sent_otherwise);
        verdict.judged("refused calls whose effect would be seen", effects.count());
        verdict.judged("calls to isolated nodes", alone);
        verdict.measured("calls refused", history.operations.iter().filter(refused).count().to_string());
        verdict.truncated()
    }
}

/// Judges the calls that began and ended while their node reached no other node. Returns how many there were.
fn judge_isolated(history: &History, verdict: &mut Verdict) -> usize {
    let ahead: BTreeSet<&str> = history.operations.iter().filter_map(escrow_policy).collect();
    let mut judged = 0;
    for isolation in &history.isolations {
        for operation in history.operations.iter().filter(|operation| isolation.covers(operation)) {
            judged += 1;
            if operation.invoked_us <= isolation.from_us + LEASE_MAX_US && is_check_of(&ahead, &operation.call) {
                continue;
            }
            if let (ClientCall::Receive { forged: true, .. }, Some(Reply::Unverified)) =
                (&operation.call, operation.reply())
            {
                continue;
            }
            if let Some(reply) = operation.reply().filter(|reply| !is_degraded(reply)) {
                let (node, at, call) = (operation.node, seconds(operation.returned_us), &operation.call);
                verdict.violated(format!("node {node}, without a majority, answered {reply:?} at {at} to {call:?}"));
            }
        }
    }
    judged
}

/// The policy that this call sets, if its checks may be answered from memory.
fn escrow_policy(operation: &Operation) -> Option<&str> {
    match &operation.call {
        ClientCall::PutPolicy { policy, terms } if terms.escrow => Some(policy),
        ClientCall::PutMeter { policy, meter } if meter.escrow => Some(policy),
        _ => None,
    }
}

fn is_check_of(policies: &BTreeSet<&str>, call: &ClientCall) -> bool {
    match call {
        ClientCall::Check { items, request_id: None, .. } => {
            items.iter().all(|item| item.rate().is_some() || policies.contains(item.policy.as_str()))
        }
        ClientCall::Spend { items, request_id: None, .. } => {
            items.iter().all(|item| policies.contains(item.policy.as_str()))
        }
        _ => false,
    }
}

fn is_degraded(reply: &Reply) -> bool {
    match reply {
        Reply::Checked { results, .. } => results.iter().all(|result| result.degraded),
        Reply::Counted { results, .. } => results.iter().all(|result| result.degraded),
        _ => false,
    }
}

/// The observable effects that calls would have if applied. Each is keyed by its description, which begins the
/// violation message.
#[derive(Default)]
struct Effects {
    traces: BTreeMap<String, EffectEvidence>,
}

#[derive(Default)]
struct EffectEvidence {
    /// When a call that would have had this effect was refused.
    refused_us: Option<u64>,
    /// Whether another call, which may have been applied, would have had the same effect.
    sent_otherwise: bool,
    seen: Option<(u64, &'static str)>,
}

fn message(app: &str, event_id: &str) -> String {
    format!("message {app}/{event_id}")
}

fn completion((account, key): record_model::KeyName<'_>, body: &str) -> String {
    format!("key {account}/{key}: completion with {body:?}")
}

impl Effects {
    fn record_request(&mut self, operation: &Operation) {
        for effect in effects(&operation.call) {
            let trace = self.traces.entry(effect).or_default();
            match operation.may_have_applied() {
                true => trace.sent_otherwise = true,
                false => trace.refused_us = Some(operation.returned_us),
            }
        }
    }

    fn seen(&mut self, effect: String, at_us: u64, how: &'static str) {
        if let Some(trace) = self.traces.get_mut(&effect) {
            trace.seen.get_or_insert((at_us, how));
        }
    }

    fn record_reply(&mut self, operation: &Operation) {
        let Some(reply) = operation.reply() else { return };
        let at_us = operation.returned_us;
        match (&operation.call, reply) {
            (ClientCall::GetPolicy { policy }, Reply::Policy { terms, .. }) => {
                self.seen(format!("policy {policy}: {terms:?}"), at_us, "read");
            }
            (ClientCall::GetEndpoint { app, endpoint }, Reply::Endpoint { description, .. }) => {
                self.seen(format!("endpoint {app}/{endpoint}: {description:?}"), at_us, "read");
            }
            (ClientCall::GetMessage { app, event_id }, Reply::Message { .. }) => {
                self.seen(message(app, event_id), at_us, "read");
            }
            (ClientCall::Publish { app, .. }, Reply::Message { .. }) => {
                self.seen(format!("application {app}"), at_us, "published to");
            }
            (ClientCall::Begin { account, key, .. }, Reply::Replayed { body, .. }) => {
                self.seen(completion((account, key), body), at_us, "replayed");
            }
            (ClientCall::GetRecord { account, key }, Reply::Record { body, .. }) => {
                self.seen(format!("key {account}/{key}"), at_us, "there");
                if let Some(body) = body {
                    self.seen(completion((account, key), body), at_us, "read");
                }
            }
            _ => {}
        }
    }
}

fn effects(call: &ClientCall) -> Vec<String> {
    match call {
        ClientCall::PutPolicy { policy, terms } => vec![format!("policy {policy}: {terms:?}")],
        ClientCall::PutEndpoint { app, endpoint, description, .. } => {
            vec![format!("endpoint {app}/{endpoint}: {description:?}")]
        }
        ClientCall::CreateApp { app } => vec![format!("application {app}")],
        ClientCall::Publish { app, message: sent } => vec![message(app, &sent.event_id)],
        ClientCall::Begin { account, key, .. } => vec![format!("key {account}/{key}")],
        ClientCall::Complete { account, key, body, messages, .. } => {
            let messages = messages.iter().map(|sent| message(&sent.app, &sent.event_id));
            messages.chain([completion((account, key), body)]).collect()
        }
        _ => Vec::new(),
    }
}
