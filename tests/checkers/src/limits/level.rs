//! An exact check for buckets that refill less than one token during the whole history. Their level is a whole number
//! that every response reports. So their calls must be linearizable, and a cost that is taken or refunded twice shows
//! at once.

use std::{collections::BTreeMap, marker::PhantomData};

use super::{
    Bucket,
    policy_timeline::{Policy, TOKEN},
};
use crate::{
    bounds::{REQUEST_ID_US, min_real_time_us},
    history::{Algorithm, ClientCall, Mode, Operation, Reply},
    linearizability::{self, Linearizability, Model, Span},
};

/// Judges the bucket if its level can be known. Also returns the call that is to blame, if there is one.
pub(super) fn judge<'a>(policy: &Policy, bucket: &Bucket<'a>) -> Option<(Linearizability, &'a Operation)> {
    let terms = policy.constant_limit().filter(|terms| terms.algorithm == Algorithm::TokenBucket && !terms.escrow)?;
    let first = bucket.operations.iter().map(|operation| operation.invoked_us).min()?;
    let last = bucket.operations.iter().map(|operation| operation.returned_us).max()?;
    let stands_still = policy.refilled(last) - policy.refilled(first) + policy.rounding() < TOKEN;
    // A forgotten request_id could be admitted again.
    let remembers = last - first < min_real_time_us(REQUEST_ID_US);
    let exists = !bucket.operations.iter().any(|operation| {
        matches!(
            (&operation.call, operation.reply()),
            (ClientCall::Check { .. } | ClientCall::Reset { .. }, Some(Reply::NotFound))
        )
    });
    let may_be_banned = terms.ban_ms.is_some() || !bucket.bans.is_empty();
    if !bucket.multi_bucket_checks.is_empty() || may_be_banned || !stands_still || !remembers || !exists {
        return None;
    }
    let spans: Vec<Span<&Operation>> = bucket.operations.iter().map(|operation| span(operation)).collect();
    let judgement =
        linearizability::check_linearizable(&BucketModel { capacity: terms.burst, history: PhantomData }, &spans);
    let blamed = if let Linearizability::Violated(at) = judgement { at } else { 0 };
    Some((judgement, spans[blamed].call))
}

/// If a check was answered `degraded`, it may have been sent to the shard before. So its effect is as uncertain as that
/// of an unknown one.
fn span(operation: &Operation) -> Span<&Operation> {
    let degraded = match operation.reply() {
        Some(Reply::Checked { results, .. }) => results.iter().any(|result| result.degraded),
        _ => false,
    };
    let returned_us = operation.reply().filter(|_| !degraded).map(|_| operation.returned_us);
    Span { invoked_us: operation.invoked_us, returned_us, call: operation }
}

/// A bucket that only its calls change.
struct BucketModel<'a> {
    capacity: u64,
    history: PhantomData<&'a Operation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State<'a> {
    left: u64,
    resets: u32,
    admitted: BTreeMap<&'a str, AdmittedRequest>,
}

/// The last admission of a request_id. Until it is refunded, the id gets the same answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct AdmittedRequest {
    cost: u64,
    remaining: u64,
    resets: u32,
    refunded: Option<u64>,
}

/// The reply that the model gives to a call.
#[derive(PartialEq)]
enum ModelReply {
    Checked { allowed: bool, remaining: u64 },
    Mismatch,
    Refunded,
    NotFound,
    Reset,
}

impl<'a> Model for BucketModel<'a> {
    type Call = &'a Operation;
    type State = State<'a>;

    fn initial(&self) -> State<'a> {
        State { left: self.capacity, resets: 0, admitted: BTreeMap::new() }
    }

    fn step(&self, state: &State<'a>, operation: &&'a Operation, _until_us: u64) -> Vec<State<'a>> {
        let mut next = state.clone();
        let answer = match &operation.call {
            ClientCall::Check { items, mode, request_id } => next.check(items[0].cost, *mode, request_id.as_deref()),
            ClientCall::Refund { cost, request_id, .. } => next.refund(*cost, request_id, self.capacity),
            _ => {
                (next.left, next.resets) = (self.capacity, next.resets + 1);
                ModelReply::Reset
            }
        };
        if span(operation).returned_us.is_none() || answer.is(operation.reply()) { vec![next] } else { Vec::new() }
    }

    fn are_equivalent(&self, one: &&'a Operation, other: &&'a Operation) -> bool {
        one.call == other.call
    }
}

impl<'a> State<'a> {
    fn check(&mut self, cost: u64, mode: Mode, request_id: Option<&'a str>) -> ModelReply {
        let is_admitted = |earlier: &&AdmittedRequest| earlier.refunded.is_none();
        if let Some(earlier) = request_id.and_then(|id| self.admitted.get(id)).filter(is_admitted) {
            return match earlier.cost == cost {
                true => ModelReply::Checked { allowed: true, remaining: earlier.remaining },
                false => ModelReply::Mismatch,
            };
        }
        let before = self.left;
        let Some(after) = before.checked_sub(cost).filter(|_| mode != Mode::Peek) else {
            return ModelReply::Checked { allowed: cost <= before, remaining: before };
        };
        self.left = after;
        if let Some(id) = request_id {
            let admitted = AdmittedRequest { cost, remaining: after, resets: self.resets, refunded: None };
            self.admitted.insert(id, admitted);
        }
        ModelReply::Checked { allowed: true, remaining: after }
    }

    fn refund(&mut self, cost: u64, request_id: &str, capacity: u64) -> ModelReply {
        let Some(admitted) = self.admitted.get_mut(request_id) else { return ModelReply::NotFound };
        match admitted.refunded {
            Some(refunded) if refunded == cost => return ModelReply::Refunded,
            Some(_) => return ModelReply::Mismatch,
            None if cost > admitted.cost => return ModelReply::Mismatch,
            None => admitted.refunded = Some(cost),
        }
        if admitted.resets == self.resets {
            self.left = capacity.min(self.left.saturating_add(cost));
        }
        ModelReply::Refunded
    }
}

impl ModelReply {
    fn is(&self, reply: Option<&Reply>) -> bool {
        match (self, reply) {
            (ModelReply::Checked { allowed, remaining }, Some(Reply::Checked { results, .. })) => {
                results.first().is_some_and(|told| told.allowed == *allowed && told.remaining == *remaining)
            }
            (ModelReply::Mismatch, Some(Reply::Mismatch))
            | (ModelReply::Refunded, Some(Reply::Refunded))
            | (ModelReply::NotFound, Some(Reply::NotFound))
            | (ModelReply::Reset, Some(Reply::Reset)) => true,
            _ => false,
        }
    }
}
