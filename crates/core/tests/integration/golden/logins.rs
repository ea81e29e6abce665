//! Golden tests for what format 5 adds for logins: resets that apply only to rates, and gates that send them.

use onceward_core::{
    command::{Command, Reply},
    gates::LimitOptions,
    limits::{PolicyKind, PolicySpec, ResetCommand, ResetReply},
};

use super::{assert_golden, bytes_of};
use crate::kit::{Shard, round_trip, token_bucket};

#[test]
fn format_5_adds_a_reset_that_applies_only_to_rate_policies() {
    let command = Command::from(ResetCommand { policy: "api".into(), key: "k".into(), only_rates: true });
    let mut shard = Shard::with("1/h", 5);
    shard.check(5);
    assert_eq!((shard.apply(command.clone()), shard.check(5).allowed), (Reply::Reset(ResetReply::Done), true));
    let mut shard = Shard::data();
    shard.policy("api", PolicySpec { kind: PolicyKind::Slots, ..token_bucket("1/s", 1) });
    let reply = shard.apply(command.clone());
    assert_eq!(reply, Reply::Reset(ResetReply::NotARate));
    let options = round_trip(LimitOptions { resets: vec![302], ..LimitOptions::default() });
    let lines = [("Command", bytes_of(&command)), ("Reply", bytes_of(&reply)), ("LimitOptions", bytes_of(&options))];
    assert_golden("format-5/logins.hex", &lines.map(|(name, bytes)| (name.to_owned(), bytes)));
}
