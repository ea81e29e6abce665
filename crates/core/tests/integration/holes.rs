//! Tests that an idempotency key that has lost some of its rows never runs again, and never replays the response of an
//! earlier use.

use bytes::Bytes;
use onceward_core::{
    codec::keys,
    idempotency::{BeginCommand, BeginReply, RecordState},
    restore::salvage::{can_fill_from_other_copy, repair_batch},
    rows::Table,
};

use crate::kit::{MemoryRows, Shard, idempotency::*};

fn pay(shard: &mut Shard, body: &str) -> u64 {
    let token = shard.start(shard.begin_command(body));
    shard.complete(token, response(body));
    token
}

fn lose_and_salvage_row(shard: &mut Shard, row: &Bytes, older: &MemoryRows) {
    shard.rows.state.remove(row).unwrap();
    if let Some(value) = older.state.get(row)
        && can_fill_from_other_copy(&shard.rows, older, Table::State, row).unwrap()
    {
        shard.rows.state.insert(row.clone(), value.clone());
    }
    let (mut after, wall_ms) = (None, shard.wall_ms());
    while let Some(last) = repair_batch(&mut shard.rows, after.as_deref(), wall_ms).unwrap() {
        after = Some(last);
    }
}

#[test]
fn lost_row_is_not_replaced_by_a_row_from_an_earlier_use_of_the_key() {
    let record = record_row("acme", "k");
    for (has_expired, lost) in
        [true, false].into_iter().flat_map(|it| [(it, record.clone()), (it, keys::response(&record))])
    {
        let mut shard = Shard::data();
        pay(&mut shard, "first");
        let older = shard.rows.clone();
        shard.now += if has_expired { TTL_US } else { TTL_US - 1 };
        shard.delete();
        pay(&mut shard, "second");
        lose_and_salvage_row(&mut shard, &lost, &older);
        shard.now += 2;
        if lost == record {
            assert_eq!(shard.begin(shard.begin_command("retry")), BeginReply::Completed);
            assert_eq!(shard.replay("f").unwrap().response, response("second"));
        } else {
            assert_eq!(shard.state(), Some(RecordState::Indeterminate));
        }
    }
}

#[test]
fn log_replay_assigns_the_same_fencing_tokens_after_the_counter_row_is_lost() {
    let mut shard = Shard::data();
    let other = |shard: &mut Shard, name| shard.start(BeginCommand { key: key(name), ..shard.begin_command("1") });
    other(&mut shard, "z");
    let stale = shard.rows.clone();
    let newest = pay(&mut shard, "paid");
    for older in [stale, MemoryRows::default()] {
        let mut damaged = shard.reopened();
        lose_and_salvage_row(&mut damaged, &keys::TOKENS, &older);
        assert_eq!(other(&mut damaged, "next"), newest + 1);
    }
}
