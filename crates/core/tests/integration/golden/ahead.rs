//! Golden tests for the encodings that format 3 adds for answering ahead and for placement by key.

use std::collections::BTreeMap;

use onceward_core::{
    codec::{self, keys},
    command::{Command, Reply},
    format::Format,
    limits::*,
    placement::Placement,
};

use super::{assert_golden, bytes_of, policy, result};
use crate::kit::{Shard, ahead::standard_bucket, token_bucket};

#[test]
fn format_3_adds_debits_and_answer_ahead_commands() {
    let mut shard = Shard::opened_at(Format::THREE, standard_bucket());
    shard.crash_and_recover();
    shard.crash_and_recover();
    shard.policy("api", PolicySpec { escrow: Escrow::Off, ..token_bucket("1/h", 80) });
    let row = |key| shard.rows.state[&key].clone();

    let fills = [
        codec::encode(&FillLevel::Full),
        codec::encode(&BTreeMap::from([("t", (3_000_000_u128, 1_000_000, 80))])),
        codec::encode(&BTreeMap::from([("w", (60_000_000, 100, 160, [1; 17]))])),
    ];
    let fills = fills.map(|fill| CachedFillLevel {
        policy: "api".into(),
        key: "k".into(),
        fill: codec::decode(&fill).unwrap(),
        held: 2,
        plan: None,
    });
    let held = MemoryHoldReply::Held { taken: vec![result()], untaken: vec![ItemResult { remaining: 20, ..result() }] };
    let denied = Decision { allowed: false, results: vec![ItemResult { allowed: false, ..result() }] };
    let added = [
        ("open", bytes_of(&Command::AnswerAhead(AnswerAheadCommand::Open))),
        ("close", bytes_of(&Command::AnswerAhead(AnswerAheadCommand::Close))),
        ("set-fills", bytes_of(&Command::AnswerAhead(AnswerAheadCommand::SetFills(fills.into())))),
        ("reply", bytes_of(&Reply::AnswerAhead)),
        ("succession-row", row(keys::LEADER_HISTORY.clone())),
        ("changed-chain-row", row(keys::policy_chain("api"))),
        ("default-bucket-key", keys::default_bucket("api", None)),
        ("default-bucket-row", row(keys::default_bucket("api", None))),
        ("held", bytes_of(&held)),
        ("denied", bytes_of(&MemoryHoldReply::Denied(denied))),
        ("ask-the-log", bytes_of(&MemoryHoldReply::NeedsLog)),
    ];
    assert_golden("format-3/ahead.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}

#[test]
fn format_3_adds_the_placement_by_key() {
    let policy = Policy { placement: Placement::Key, ..policy() };
    let mut shard = Shard::data();
    shard.upgrade_to_format_3();
    shard.copy("api", Some(policy.clone()));
    let misplaced = || LimitRefusal::Misplaced { policy: "api".into() };
    let added = [
        ("policy", bytes_of(&policy)),
        ("chain-row", shard.rows.state[&keys::policy_chain("api")].clone()),
        ("misplaced-check", bytes_of(&Reply::Check(CheckReply::Refused(misplaced())))),
        ("misplaced-hold", bytes_of(&Reply::Hold(HoldReply::Refused(misplaced())))),
        ("misplaced-refund", bytes_of(&Reply::Refund(RefundReply::Misplaced))),
        ("misplaced-reset", bytes_of(&Reply::Reset(ResetReply::Misplaced))),
    ];
    assert_golden("format-3/placement.hex", &added.map(|(name, bytes)| (name.to_owned(), bytes)));
}
