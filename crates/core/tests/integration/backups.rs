//! Tests of the backup schedule: only one node at a time holds the lease to take a backup, and only a successful backup
//! postpones the next one.

use onceward_core::{
    backup::{BackupCommand, BackupReply, CompletedBackup, read_backup_state},
    cluster::NodeId,
    codec,
    command::{Command, Reply},
    system::{SystemCommand, SystemReply},
};

use crate::{golden::assert_golden, kit::Shard};

const S: u64 = 1_000_000;

fn take_turn(node: u16) -> BackupCommand {
    BackupCommand::AcquireLease { node: NodeId(node), every_s: 100, lease_s: 10 }
}

fn record_backup(id: &str, scheduled_by: Option<u16>) -> BackupCommand {
    let backup = CompletedBackup { id: id.to_owned(), began_ms: 1_800_000_000_000, bytes: 5_000 };
    BackupCommand::Record { backup, scheduled_by: scheduled_by.map(NodeId) }
}

/// Applies `command` at the given second, and returns how many seconds its sender must wait.
fn apply_at(shard: &mut Shard, second: u64, command: BackupCommand) -> u64 {
    shard.now = second * S;
    match shard.apply(Command::System(SystemCommand::Backup(command))) {
        Reply::System(SystemReply::Backup(BackupReply::Done)) => 0,
        Reply::System(SystemReply::Backup(BackupReply::Wait { us })) => us / S,
        other => panic!("{other:?}"),
    }
}

#[test]
fn backup_lease_is_exclusive_and_the_interval_starts_with_the_last_successful_backup() {
    let shard = &mut Shard::system();
    assert_eq!([apply_at(shard, 10, take_turn(1)), apply_at(shard, 11, take_turn(2))], [0, 9]);
    assert_eq!(
        [apply_at(shard, 15, take_turn(1)), apply_at(shard, 21, take_turn(2))],
        [0, 4],
        "node 1 has extended its turn"
    );
    assert_eq!(
        [apply_at(shard, 25, take_turn(2)), apply_at(shard, 26, take_turn(1))],
        [0, 9],
        "node 1 was silent for too long"
    );

    apply_at(shard, 27, record_backup("late", Some(1)));
    apply_at(shard, 28, record_backup("by-hand", None));
    assert_eq!(read_backup_state(&shard.rows).unwrap().last.unwrap().id, "by-hand");
    assert_eq!(apply_at(shard, 30, take_turn(2)), 0, "neither has ended the turn or moved the schedule");

    apply_at(shard, 33, record_backup("scheduled", Some(2)));
    assert_eq!(
        [apply_at(shard, 34, take_turn(2)), apply_at(shard, 35, take_turn(1)), apply_at(shard, 125, take_turn(3))],
        [91, 90, 0]
    );
}

#[test]
fn backup_commands_and_row_match_the_golden_file() {
    let mut shard = Shard::system();
    let mut lines = Vec::new();
    for (second, name, command) in [
        (1, "turn", take_turn(1)),
        (2, "note", record_backup("id", Some(1))),
        (3, "early", take_turn(2)),
        (200, "due", take_turn(2)),
    ] {
        shard.now = second * S;
        let command = Command::System(SystemCommand::Backup(command));
        lines.push((format!("{name}-command"), codec::encode(&command)));
        lines.push((format!("{name}-reply"), codec::encode(&shard.apply(command))));
    }
    lines.push(("row".to_owned(), codec::encode(&read_backup_state(&shard.rows).unwrap())));
    assert_golden("format-3/backups.txt", &lines);
}
