//! Golden tests for what format 9 adds to idempotency keys.

use onceward_core::{
    command::Command,
    format::Format,
    idempotency::{AbandonAttemptCommand, DeleteRecordCommand},
    query::{Answer, Query},
};

use super::{assert_golden, bytes_of};
use crate::{
    compact_records::{begin_all, shard_at},
    kit::{
        Shard,
        idempotency::{account, key, record_row},
    },
};

#[test]
fn format_9_embeds_small_responses_and_shares_entries_of_the_expiry_table() {
    let mut shard = shard_at(Format::NINE);
    let completions = begin_all(&mut shard, 2);
    shard.apply_all(completions);
    let due = shard.rows.expiry.keys().next().unwrap().clone();
    let lines = [("Record", shard.rows.state[&record_row("acme", "0")].clone()), ("Due", due)];
    assert_golden("format-9/compact_records.hex", &lines.map(|(name, it)| (name.to_owned(), it)));
}

#[test]
fn format_9_abandons_by_id_releases_keys_and_bounds_replays() {
    let mut shard = Shard::data();
    let (account, key) = (account("acme"), key("k"));
    let abandon = AbandonAttemptCommand { account: account.clone(), key: key.clone(), attempt_id: "1".to_owned() };
    let release = DeleteRecordCommand { account: account.clone(), key: key.clone(), only_indeterminate: true };
    let (abandon, release) = (Command::from(abandon), Command::from(release));
    let replay = Query::Replay { account, key, fingerprint: "f".to_owned(), bytes_max: Some(16 << 10) };
    shard.apply(abandon.clone());
    let row = shard.rows.state[&record_row("acme", "k")].clone();
    shard.start(shard.begin_command("2"));
    let lines = [
        ("Abandon", bytes_of(&abandon)),
        ("Record", row),
        ("Release", bytes_of(&release)),
        ("Reply", bytes_of(&shard.apply(release.clone()))),
        ("Replay", bytes_of(&replay)),
        ("Answer", bytes_of(&Answer::ReplayTooLarge)),
    ];
    assert_golden("format-9/held_keys.hex", &lines.map(|(name, it)| (name.to_owned(), it)));
}
