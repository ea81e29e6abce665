//! G2: an idempotency key has one owner. It has at most one live fencing token at a time, its tokens strictly increase,
//! a fenced token changes nothing, and replays return what was stored. So a gate calls its upstream once for each key.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    history::{CallOutcome, ClientCall, History, Operation, Reply},
    linearizability::Linearizability,
    record_model::{self, KeyName},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct SingleOwnerChecker;

impl Checker for SingleOwnerChecker {
    fn promise(&self) -> &'static str {
        "G2"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let keys = record_model::by_key(history);
        let (mut wins, mut linearizable, mut undecided, mut judged) = (0, 0, 0, 0);
        for (name, operations) in &keys {
            let writes = || operations.iter().copied().filter(|operation| !is_read(operation));
            judged += usize::from(writes().next().is_some());
            wins += acquisitions(operations).count();
            let told = verdict.violations.len();
            tokens_increase(name, operations, &mut verdict);
            fenced_changes_nothing(name, operations, &mut verdict);
            check_replays_are_identical(name, operations, &mut verdict);
            if verdict.violations.len() > told {
                continue;
            }
            match record_model::judge(writes(), &history.restores) {
                (Linearizability::Linearizable, _) => linearizable += 1,
                (Linearizability::Undecided, _) => undecided += 1,
                (Linearizability::Violated(_), blamed) => verdict.violated(violation_message(name, blamed)),
            }
        }
        let paid = check_gates_call_upstream_once(history, &mut verdict);
        verdict.judged("keys", judged);
        verdict.judged("keys sent through gates", paid);
        verdict.judged("wins of a key", wins);
        verdict.judged("keys linearizable", linearizable);
        verdict.measured("keys whose linearizability was not decided", undecided.to_string());
        verdict.truncated()
    }

    /// A restored cluster can't know which keys got tokens after the backup. So its tokens must be greater than all
    /// that the account has had.
    fn check_across_restores(&self, history: &History, verdict: &mut Verdict) {
        // These are the least and the greatest token that each cluster gave to each account.
        let mut given: BTreeMap<&str, BTreeMap<usize, (u64, u64)>> = BTreeMap::new();
        for ((account, _), operations) in record_model::by_key(history) {
            for (operation, _, token) in acquisitions(&operations) {
                let cluster = history.restores_before(operation.invoked_us);
                if cluster == history.restores_before(operation.returned_us) {
                    let (least, greatest) = given.entry(account).or_default().entry(cluster).or_insert((token, token));
                    (*least, *greatest) = (token.min(*least), token.max(*greatest));
                }
            }
        }
        let mut compared = 0;
        for (account, clusters) in &given {
            for ((_, greatest), (cluster, (least, _))) in clusters.values().zip(clusters.iter().skip(1)) {
                compared += 1;
                if least <= greatest {
                    verdict.violated(format!(
                        "account {account}: token {least} was given after restore {cluster}, and token {greatest} before it"
                    ));
                }
            }
        }
        verdict.judged("accounts with tokens before and after a restore", compared);
    }
}

pub(crate) fn violation_message((account, key): &KeyName<'_>, blamed: Option<&Operation>) -> String {
    let Some(operation) = blamed else { return format!("key {account}/{key} is not linearizable") };
    let Operation { call, outcome, invoked_us, returned_us, .. } = operation;
    let (invoked, returned) = (seconds(*invoked_us), seconds(*returned_us));
    format!("key {account}/{key}: no order of calls explains {call:?} from {invoked} to {returned}, {outcome:?}")
}

fn is_read(operation: &Operation) -> bool {
    matches!(operation.call, ClientCall::GetRecord { .. })
}

/// Returns the `Begin` calls that acquired the key, with their attempt id and fencing token.
fn acquisitions<'a>(operations: &[&'a Operation]) -> impl Iterator<Item = (&'a Operation, &'a str, u64)> {
    operations.iter().filter_map(|operation| match (&operation.call, operation.reply()) {
        (ClientCall::Begin { attempt_id, .. }, Some(Reply::Started { token })) => {
            Some((*operation, attempt_id.as_str(), *token))
        }
        _ => None,
    })
}

fn tokens_increase((account, key): &KeyName<'_>, operations: &[&Operation], verdict: &mut Verdict) {
    let mut owners: BTreeMap<u64, &str> = BTreeMap::new();
    for (operation, attempt, token) in acquisitions(operations) {
        let owner = *owners.entry(token).or_insert(attempt);
        if owner != attempt {
            let at = seconds(operation.returned_us);
            verdict.violated(format!("key {account}/{key}: token {token} given to {owner} and, at {at}, to {attempt}"));
        }
    }
    let wins = Acquisitions::of(operations);
    for (operation, attempt, token) in acquisitions(operations) {
        if let Some(newer) = wins.newest_before(operation.invoked_us).filter(|newer| newer.token > token) {
            let (at, since) = (seconds(operation.returned_us), seconds(newer.since_us));
            verdict.violated(format!(
                "key {account}/{key}: {attempt} got token {token} at {at}, though {} had token {} since {since}",
                newer.attempt, newer.token
            ));
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Acquisition<'a> {
    since_us: u64,
    token: u64,
    attempt: &'a str,
}

/// The acquisitions of a key in time order. Each entry holds the greatest fencing token so far.
struct Acquisitions<'a>(Vec<Acquisition<'a>>);

impl<'a> Acquisitions<'a> {
    fn of(operations: &[&'a Operation]) -> Acquisitions<'a> {
        let mut wins: Vec<_> = acquisitions(operations)
            .map(|(operation, attempt, token)| Acquisition { since_us: operation.returned_us, token, attempt })
            .collect();
        wins.sort_by_key(|win| win.since_us);
        for at in 1..wins.len() {
            if wins[at].token < wins[at - 1].token {
                wins[at] = wins[at - 1];
            }
        }
        Acquisitions(wins)
    }

    fn newest_before(&self, us: u64) -> Option<Acquisition<'a>> {
        let before = self.0.partition_point(|win| win.since_us < us);
        self.0[..before].last().copied()
    }
}

/// A call must not be accepted with a token if a greater one had been given before the call was made.
fn fenced_changes_nothing((account, key): &KeyName<'_>, operations: &[&Operation], verdict: &mut Verdict) {
    let wins = Acquisitions::of(operations);
    for operation in operations {
        let (what, token) = match (&operation.call, operation.reply()) {
            (ClientCall::Complete { token, .. }, Some(Reply::Completed { .. })) => ("completed", *token),
            (ClientCall::Abandon { token, .. }, Some(Reply::Abandoned)) => ("abandoned", *token),
            (ClientCall::Extend { token, .. }, Some(Reply::Extended)) => ("extended", *token),
            _ => continue,
        };
        if let Some(newer) = wins.newest_before(operation.invoked_us).filter(|newer| newer.token > token) {
            let (at, since) = (seconds(operation.returned_us), seconds(newer.since_us));
            verdict.violated(format!(
                "key {account}/{key}: fenced token {token} {what} it at {at}, though {} had token {} since {since}",
                newer.attempt, newer.token
            ));
        }
    }
}

/// Checks that the upstream gets each key at most once, and that every client that sends the key gets the response of
/// that call. Returns the number of keys.
fn check_gates_call_upstream_once(history: &History, verdict: &mut Verdict) -> usize {
    let mut calls: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for call in &history.upstream_calls {
        calls.entry(&call.key).or_default().push(call.at_us);
    }
    for (key, times) in calls.iter().filter(|(_, times)| times.len() > 1) {
        let times: Vec<String> = times.iter().map(|at_us| seconds(*at_us).to_string()).collect();
        verdict.violated(format!("payment {key}: a gate called the API at {}", times.join(" and ")));
    }
    let payments = history.operations.iter().filter_map(|operation| match &operation.call {
        ClientCall::Pay { key } => Some((key.as_str(), operation)),
        _ => None,
    });
    let payments: Vec<(&str, &Operation)> = payments.collect();
    let mut paid: BTreeMap<&str, u64> = BTreeMap::new();
    for (key, operation) in &payments {
        if let Some(Reply::Paid { calls: number }) = operation.reply() {
            let returned_us = operation.returned_us;
            let first_us = calls.get(key).and_then(|times| times.iter().min());
            if *number != 1 || first_us.is_none_or(|first_us| *first_us > returned_us) {
                let at = seconds(returned_us);
                verdict.violated(format!("payment {key}: the answer at {at} is not that of the first call"));
            }
            let first_us = paid.entry(key).or_insert(returned_us);
            *first_us = returned_us.min(*first_us);
        }
    }
    for (key, operation) in &payments {
        let is_open = matches!(operation.reply(), Some(Reply::InProgress | Reply::Indeterminate));
        if let Some(paid_us) = paid.get(key).filter(|paid_us| is_open && **paid_us < operation.invoked_us) {
            let (at, since) = (seconds(operation.returned_us), seconds(*paid_us));
            verdict.violated(format!("payment {key}: open again at {at}, although it was answered at {since}"));
        }
    }
    calls.len()
}

/// Every replay must be byte for byte that of a completion, always with the same status.
fn check_replays_are_identical((account, key): &KeyName<'_>, operations: &[&Operation], verdict: &mut Verdict) {
    let mut stored: BTreeMap<&str, u64> = BTreeMap::new();
    for operation in operations {
        if let ClientCall::Complete { body, .. } = &operation.call
            && matches!(operation.reply(), None | Some(Reply::Completed { .. }))
        {
            let first_us = stored.entry(body).or_insert(operation.invoked_us);
            *first_us = (*first_us).min(operation.invoked_us);
        }
    }
    let mut statuses: BTreeMap<&str, BTreeSet<u16>> = BTreeMap::new();
    for operation in operations {
        let CallOutcome::Answered { reply: Reply::Replayed { status, body } } = &operation.outcome else { continue };
        let at = seconds(operation.returned_us);
        if stored.get(body.as_str()).is_none_or(|first_us| *first_us > operation.returned_us) {
            verdict.violated(format!("key {account}/{key}: {body:?} was replayed at {at}, but nobody had stored it"));
        }
        let known = statuses.entry(body).or_default();
        if known.insert(*status) && known.len() > 1 {
            verdict.violated(format!(
                "key {account}/{key}: {body:?} was replayed with different statuses {known:?}, at {at}"
            ));
        }
    }
}
