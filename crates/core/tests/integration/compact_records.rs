//! Tests of how few rows an idempotency key takes from format 9 on, and that keys of earlier formats work beside them.

use onceward_core::{
    codec::keys::Kind,
    command::{Command, Reply},
    format::{Format, RaiseFormat},
    idempotency::{BeginCommand, BeginReply, CompleteCommand, CompleteReply, RecordState},
    restore::salvage::repair_batch,
    time::ShardTime,
};

use crate::kit::{Shard, idempotency::*};

pub fn shard_at(format: Format) -> Shard {
    let mut shard = Shard::data();
    shard.apply(Command::RaiseFormat(RaiseFormat { to: format }));
    shard
}

/// Begins the keys from 0 to `count` in one log entry, and returns their completions.
pub fn begin_all(shard: &mut Shard, count: usize) -> Vec<Command> {
    let keys = || (0..count).map(|number| key(&number.to_string()));
    let replies = shard.apply_all(keys().map(|key| BeginCommand { key, ..shard.holding("a") }.into()).collect());
    let complete = |(key, reply)| {
        let Reply::Begin(BeginReply::Started { token, .. }) = reply else { panic!("{reply:?}") };
        let (account, response, wall_ms) = (account("acme"), response("paid").into(), shard.wall_ms());
        CompleteCommand { account, key, token, response, wall_ms, publishing: Default::default(), trace: None }.into()
    };
    keys().zip(replies).map(complete).collect()
}

#[test]
fn response_of_any_size_and_format_is_replayed_compared_repaired_and_removed() {
    for (format, bytes, own_rows) in [(Format::EIGHT, 10, 1), (Format::NINE, 10, 0), (Format::NINE, 1_000, 1)] {
        let (mut shard, body) = (shard_at(format), "x".repeat(bytes));
        let token = shard.start(shard.begin_command("a"));
        let completed = shard.complete(token, response(&body));
        assert_eq!(shard.rows_of(Kind::Response), own_rows);
        shard.apply(Command::RaiseFormat(RaiseFormat { to: Format::NINE }));

        let mut after = None;
        while let Some(last) = repair_batch(&mut shard.rows, after.as_deref(), 0).unwrap() {
            after = Some(last);
        }
        assert_eq!(shard.replay("f").unwrap().response, response(&body));
        assert_eq!(shard.record().unwrap().response, Some(response(&body)));
        assert_eq!(shard.complete(token, response(&body)), completed);
        assert_eq!(shard.complete(token, response(&body.replace('x', "y"))), CompleteReply::AlreadyCompleted);

        // The key is used again before its expired rows are removed.
        shard.now += TTL_US;
        let token = shard.start(shard.begin_command("b"));
        shard.complete(token, response("second"));
        assert_eq!((shard.replay("f").unwrap().response, shard.rows_of(Kind::Response)), (response("second"), 0));
        shard.now += TTL_US;
        shard.expire();
        assert_eq!((shard.rows_of(Kind::Record), shard.rows.expiry.len()), (0, 0));
    }
}

#[test]
fn records_that_share_an_entry_of_the_expiry_table_each_meet_their_own_fate() {
    for (format, entries) in [(Format::EIGHT, [70, 60]), (Format::NINE, [3, 2])] {
        let mut shard = shard_at(format);
        let mut completions = begin_all(&mut shard, 70);
        assert_eq!(shard.rows.expiry.len(), entries[0]);
        shard.apply_all(completions.split_off(10));

        shard.now += LEASE_US;
        assert_eq!(shard.expire(), 70);
        assert_eq!(shard.list("acme", Some(RecordState::Indeterminate), 100).len(), 10);
        assert_eq!((shard.rows_of(Kind::Record), shard.rows.expiry.len()), (70, entries[1]));

        shard.now += TTL_US;
        for removed in [25, 25, 10, 0] {
            let expire = Command::Expire { up_to: ShardTime(shard.now), limit: 25 };
            assert_eq!(shard.apply(expire), Reply::Expire { removed });
        }
        assert_eq!((shard.rows_of(Kind::Record), shard.rows.expiry.len()), (10, 0));
    }
}

#[test]
fn key_that_is_begun_again_at_the_same_time_displaces_no_other_from_the_expiry_table() {
    let mut shard = shard_at(Format::NINE);
    begin_all(&mut shard, 3);
    let delete = |name| onceward_core::idempotency::DeleteRecordCommand {
        account: account("acme"),
        key: key(name),
        only_indeterminate: false,
    };
    shard.apply_all(vec![delete("0").into(), delete("1").into()]);
    begin_all(&mut shard, 2);
    shard.now += LEASE_US;
    shard.expire();
    assert_eq!(shard.list("acme", Some(RecordState::Indeterminate), 100).len(), 3);
}
