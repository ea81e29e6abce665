//! Golden tests for the retired attempts of idempotency keys, which format 8 adds.

use onceward_core::{command::Command, idempotency::AbandonCommand};

use super::{assert_golden, bytes_of};
use crate::kit::{
    Shard,
    idempotency::{account, key, record_row},
};

#[test]
fn format_8_retires_attempts() {
    let mut shard = Shard::data();
    let token = shard.start(shard.begin_command("1"));
    let command = Command::from(AbandonCommand { account: account("acme"), key: key("k"), token, retires: true });
    shard.apply(command.clone());
    let reply = shard.apply(shard.begin_command("1").into());
    let row = shard.rows.state[&record_row("acme", "k")].clone();
    let lines = [("Command", bytes_of(&command)), ("Record", row), ("Reply", bytes_of(&reply))];
    assert_golden("format-8/retired_attempts.hex", &lines.map(|(name, it)| (name.to_owned(), it)));
}
