//! A sequential, time-dependent model of an idempotency record, for the linearizability check. It defines which replies
//! each call on a key may get.
//!
//! A lease or a time to live can't expire before its duration has passed on the fastest possible clock, counted from
//! the start of the call that granted it. It may expire at any later time, because shard clocks may run slow.

use std::{collections::BTreeMap, marker::PhantomData};

use crate::{
    bounds::{RESEND_BACKOFF_US, min_real_time_us},
    history::{ClientCall, History, Message, Operation, Reply, Restore},
    linearizability::{self, Linearizability, Model, Span},
};

/// An account and one of its keys.
pub(crate) type KeyName<'a> = (&'a str, &'a str);

/// Groups the idempotency calls by key, leaving out the refused ones.
pub(crate) fn by_key(history: &History) -> BTreeMap<KeyName<'_>, Vec<&Operation>> {
    let mut keys: BTreeMap<KeyName<'_>, Vec<&Operation>> = BTreeMap::new();
    for operation in history.operations.iter().filter(|operation| operation.may_have_applied()) {
        if let Some(name) = key_of(&operation.call) {
            keys.entry(name).or_default().push(operation);
        }
    }
    keys
}

pub(crate) fn key_of(call: &ClientCall) -> Option<KeyName<'_>> {
    match call {
        ClientCall::Begin { account, key, .. }
        | ClientCall::Complete { account, key, .. }
        | ClientCall::Abandon { account, key, .. }
        | ClientCall::Extend { account, key, .. }
        | ClientCall::DeleteRecord { account, key }
        | ClientCall::GetRecord { account, key } => Some((account, key)),
        _ => None,
    }
}

/// Judges the calls on one key. Also returns the call that cannot be explained, if there is one.
pub(crate) fn judge<'a>(
    operations: impl Iterator<Item = &'a Operation>,
    restores: &[Restore],
) -> (Linearizability, Option<&'a Operation>) {
    let restore =
        |restore: &Restore| Span { invoked_us: restore.at_us, returned_us: Some(restore.at_us + 1), call: None };
    let mut spans: Vec<_> = restores.iter().map(restore).collect();
    for operation in operations {
        let reply = operation.reply();
        if reply.is_none() && matches!(operation.call, ClientCall::GetRecord { .. }) {
            continue;
        }
        let returned_us = reply.map(|_| operation.returned_us);
        spans.push(Span { invoked_us: operation.invoked_us, returned_us, call: Some(RecordCall { operation, reply }) });
        spans.extend(delayed_duplicate(operation));
    }
    let judgement = linearizability::check_linearizable(&RecordModel(PhantomData), &spans);
    let blamed = if let Linearizability::Violated(at) = judgement { spans[at].call.as_ref() } else { None };
    (judgement, blamed.map(|asked| asked.operation))
}

/// Whether the key may have been deleted.
pub(crate) fn may_be_deleted(operations: &[&Operation]) -> bool {
    operations.iter().any(|operation| {
        matches!((&operation.call, operation.reply()), (ClientCall::DeleteRecord { .. }, None | Some(Reply::Deleted)))
    })
}

/// Returns an extra call with an unknown outcome for a `begin` that a node may have resent. A node that doesn't know
/// the outcome of a `begin` resends it with the same attempt id. A copy that the network delayed acquires the key if
/// the key is free again, because it was abandoned or deleted or its lease expired. So one call can acquire a key
/// twice.
fn delayed_duplicate(operation: &Operation) -> Option<Span<Option<RecordCall<'_>>>> {
    let ClientCall::Begin { .. } = &operation.call else { return None };
    let took_us = operation.returned_us - operation.invoked_us;
    let may_be_resent = operation.reply().is_none() || took_us >= RESEND_BACKOFF_US;
    let call = Some(RecordCall { operation, reply: None });
    may_be_resent.then_some(Span { invoked_us: operation.invoked_us, returned_us: None, call })
}

struct RecordCall<'a> {
    operation: &'a Operation,
    /// `None` if the reply is not known.
    reply: Option<&'a Reply>,
}

/// The sequential model of one idempotency record.
struct RecordModel<'a>(PhantomData<&'a Operation>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State<'a> {
    /// The greatest fencing token that is known to have been issued.
    token_max: u64,
    record: RecordState<'a>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum RecordState<'a> {
    Absent,
    Held(ActiveAttempt<'a>),
    Completed { token: u64, fingerprint: &'a str, body: &'a str, messages: &'a [Message], expires_us: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct ActiveAttempt<'a> {
    /// The fencing token. `None` if the response to the call that acquired the key was lost.
    token: Option<u64>,
    attempt: &'a str,
    fingerprint: &'a str,
    hold: bool,
    /// The earliest time at which the lease may end.
    lease_end_us: u64,
    ttl_us: u64,
}

impl<'a> Model for RecordModel<'a> {
    /// `None` stands for a restore.
    type Call = Option<RecordCall<'a>>;
    type State = State<'a>;

    fn initial(&self) -> State<'a> {
        State { token_max: 0, record: RecordState::Absent }
    }

    fn step(&self, state: &State<'a>, asked: &Option<RecordCall<'a>>, until_us: u64) -> Vec<State<'a>> {
        let absent = State { record: RecordState::Absent, ..state.clone() };
        let views = std::iter::once(state.clone()).chain(state.may_be_gone(until_us).then_some(absent));
        match asked {
            Some(asked) => views.flat_map(|view| view.after(asked, until_us)).collect(),
            None => views.map(State::restored).collect(),
        }
    }
}

impl<'a> State<'a> {
    fn may_be_gone(&self, until_us: u64) -> bool {
        match &self.record {
            RecordState::Absent => false,
            RecordState::Held(holding) => {
                !holding.hold && until_us >= holding.lease_end_us.saturating_add(holding.ttl_us)
            }
            RecordState::Completed { expires_us, .. } => until_us >= *expires_us,
        }
    }

    /// A restore makes a record in progress indeterminate, with a token that nobody has.
    fn restored(mut self) -> State<'a> {
        if let RecordState::Held(holding) = &mut self.record {
            *holding = ActiveAttempt { token: Some(u64::MAX), attempt: "", hold: true, lease_end_us: 0, ..*holding };
        }
        self
    }

    fn after(self, asked: &RecordCall<'a>, until_us: u64) -> Vec<State<'a>> {
        let (operation, reply) = (asked.operation, asked.reply);
        match &operation.call {
            ClientCall::Begin { .. } => self.begin(operation, reply, until_us),
            ClientCall::Complete { token, body, messages, .. } => {
                self.complete(operation, *token, body, messages, reply).into_iter().collect()
            }
            ClientCall::Abandon { token, .. } => self.abandon(*token, reply).into_iter().collect(),
            ClientCall::Extend { token, lease_ms, .. } => {
                let lease_end_us = operation.invoked_us.saturating_add(min_real_time_us(lease_ms * 1_000));
                self.extend(*token, lease_end_us, reply).into_iter().collect()
            }
            ClientCall::DeleteRecord { .. } => self.delete(reply).into_iter().collect(),
            _ => {
                if self.reads_as(reply, until_us) {
                    vec![self]
                } else {
                    Vec::new()
                }
            }
        }
    }

    fn begin(self, operation: &'a Operation, reply: Option<&Reply>, until_us: u64) -> Vec<State<'a>> {
        let ClientCall::Begin { fingerprint, attempt_id, .. } = &operation.call else { return Vec::new() };
        let same = |known: &str| known == fingerprint.as_str();
        match (&self.record, reply) {
            (RecordState::Absent, _) => self.acquire(operation, reply).into_iter().collect(),
            (RecordState::Held(ActiveAttempt { fingerprint, .. }) | RecordState::Completed { fingerprint, .. }, _)
                if !same(fingerprint) =>
            {
                if matches!(reply, Some(Reply::FingerprintMismatch)) {
                    vec![self]
                } else {
                    Vec::new()
                }
            }
            (RecordState::Completed { body: stored, .. }, Some(Reply::Replayed { body, .. })) if body == stored => {
                vec![self]
            }
            (RecordState::Completed { .. }, _) => Vec::new(),
            (RecordState::Held(holding), _) => {
                let (own, lapsed) = (holding.attempt == attempt_id, until_us >= holding.lease_end_us);
                let hold = holding.hold;
                let mut states = Vec::new();
                match reply {
                    Some(Reply::InProgress) if !own => states.push(self.clone()),
                    Some(Reply::Indeterminate) if hold && lapsed => states.push(self.clone()),
                    Some(Reply::Started { token }) if own => states.extend(self.clone().owned_by(*token)),
                    _ => {}
                }
                if lapsed && !hold {
                    states.extend(self.acquire(operation, reply));
                }
                states
            }
        }
    }

    fn acquire(self, operation: &'a Operation, reply: Option<&Reply>) -> Option<State<'a>> {
        let ClientCall::Begin { fingerprint, attempt_id, lease_ms, ttl_ms, hold, .. } = &operation.call else {
            return None;
        };
        let (token, token_max) = match reply {
            None => (None, self.token_max),
            Some(Reply::Started { token }) if *token > self.token_max => (Some(*token), *token),
            Some(_) => return None,
        };
        let record = RecordState::Held(ActiveAttempt {
            token,
            attempt: attempt_id,
            fingerprint,
            hold: *hold,
            lease_end_us: operation.invoked_us.saturating_add(min_real_time_us(lease_ms * 1_000)),
            ttl_us: min_real_time_us(ttl_ms * 1_000),
        });
        Some(State { token_max, record })
    }

    /// Returns the state in which this fencing token holds the record, or `None` if it can't.
    fn owned_by(self, token: u64) -> Option<State<'a>> {
        let RecordState::Held(holding) = &self.record else { return None };
        match holding.token {
            Some(known) if known == token => Some(self),
            None if token > self.token_max => {
                let record = RecordState::Held(ActiveAttempt { token: Some(token), ..holding.clone() });
                Some(State { token_max: token, record })
            }
            _ => None,
        }
    }

    /// Whether a call with this token can be fenced.
    fn fences(&self, token: u64) -> bool {
        match &self.record {
            RecordState::Absent => true,
            RecordState::Held(holding) => holding.token != Some(token),
            RecordState::Completed { token: newest, .. } => *newest != token,
        }
    }

    fn is_completed_by(&self, token: u64) -> bool {
        matches!(&self.record, RecordState::Completed { token: newest, .. } if *newest == token)
    }

    fn complete(
        self,
        operation: &Operation,
        token: u64,
        body: &'a str,
        messages: &'a [Message],
        reply: Option<&Reply>,
    ) -> Option<State<'a>> {
        match reply {
            Some(Reply::Fenced) => self.fences(token).then_some(self),
            Some(Reply::MessageRefused { .. }) => self.owned_by(token),
            Some(Reply::AlreadyCompleted) => {
                (self.is_completed_by(token) && !self.stores(body, messages)).then_some(self)
            }
            Some(Reply::Completed { .. }) if self.is_completed_by(token) => self.stores(body, messages).then_some(self),
            Some(Reply::Completed { .. }) | None => {
                let State { token_max, record } = self.owned_by(token)?;
                let RecordState::Held(ActiveAttempt { fingerprint, ttl_us, .. }) = record else { return None };
                let expires_us = operation.invoked_us.saturating_add(ttl_us);
                Some(State {
                    token_max,
                    record: RecordState::Completed { token, fingerprint, body, messages, expires_us },
                })
            }
            Some(_) => None,
        }
    }

    fn stores(&self, wanted: &str, with: &[Message]) -> bool {
        matches!(&self.record, RecordState::Completed { body, messages, .. } if *body == wanted && *messages == with)
    }

    fn abandon(self, token: u64, reply: Option<&Reply>) -> Option<State<'a>> {
        match reply {
            Some(Reply::Fenced) => self.fences(token).then_some(self),
            Some(Reply::AlreadyCompleted) => self.is_completed_by(token).then_some(self),
            Some(Reply::Abandoned) | None => {
                let State { token_max, .. } = self.owned_by(token)?;
                Some(State { token_max, record: RecordState::Absent })
            }
            Some(_) => None,
        }
    }

    fn extend(self, token: u64, lease_end_us: u64, reply: Option<&Reply>) -> Option<State<'a>> {
        match reply {
            Some(Reply::Fenced) => self.fences(token).then_some(self),
            Some(Reply::AlreadyCompleted) => self.is_completed_by(token).then_some(self),
            Some(Reply::Extended) | None => {
                let State { token_max, record } = self.owned_by(token)?;
                let RecordState::Held(holding) = record else { return None };
                Some(State { token_max, record: RecordState::Held(ActiveAttempt { lease_end_us, ..holding }) })
            }
            Some(_) => None,
        }
    }

    fn delete(self, reply: Option<&Reply>) -> Option<State<'a>> {
        let is_there = self.record != RecordState::Absent;
        match reply {
            Some(Reply::Deleted) | None if is_there => Some(State { record: RecordState::Absent, ..self }),
            Some(Reply::NotFound) if !is_there => Some(self),
            _ => None,
        }
    }

    fn reads_as(&self, reply: Option<&Reply>, until_us: u64) -> bool {
        match (&self.record, reply) {
            (RecordState::Absent, Some(Reply::NotFound)) => true,
            (RecordState::Held(holding), Some(Reply::Record { state, .. })) => {
                state == "in_progress" || state == "indeterminate" && holding.hold && until_us >= holding.lease_end_us
            }
            (RecordState::Completed { body: stored, .. }, Some(Reply::Record { state, body })) => {
                state == "completed" && body.as_deref() == Some(stored)
            }
            _ => false,
        }
    }
}
