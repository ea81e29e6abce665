//! Golden tests for the encodings that format 4 adds to rate limits.

use onceward_core::{
    cluster::ShardId,
    codec::keys::Kind,
    command::{Command, Reply},
    format::Format,
    idempotency::BeginCommand,
    limits::*,
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{Shard, ahead::SECOND, plans::*, webhooks::DAY_US};

#[test]
fn format_4_adds_the_ledger_decided_holds_and_dated_quotas() {
    let check = CheckCommand { items: vec![item(1, None, None)], request_id: None };
    let commands: [Command; 8] = [
        holding(1, 7, item(2, None, None)),
        holding(2, 8, item(2, None, Some(DAY_US))),
        DecideCommand { id: HoldId(3), attempt: 9, holders: vec![ShardId(2)], check }.into(),
        FenceCommand { attempt: 10 }.into(),
        EndHold { id: HoldId(4), attempt: 11, is_admitted: true }.into(),
        ForgetOutcome { attempt: 12 }.into(),
        checking(vec![item(1, None, Some(DAY_US))], Some("r")),
        ordering_date(DATE_MS - 100_000, zone("UTC", 0)),
    ];
    let mut lines: Vec<_> = commands.iter().map(|command| ("Command".to_owned(), bytes_of(command))).collect();
    let replies = [
        Reply::EndHold(true),
        Reply::Fence(false),
        Reply::Hold(HoldReply::Busy),
        Reply::Refund(RefundReply::AwaitsHold),
        Reply::Lease(vec![LeaseOutcome::Refused(LimitRefusal::DebtWaits)]),
    ];
    lines.extend(replies.iter().map(|reply| ("Reply".to_owned(), bytes_of(reply))));
    for (algorithm, before, after) in [("sliding_window", "10/h", "20/h"), ("calendar", "10/day", "20/day")] {
        let mut shard = Shard::dated_at(Format::FIVE, draft(algorithm, before, &[]).validate().unwrap());
        shard.apply_all(commands.to_vec());
        shard.settle_at("r", 5_000);
        shard.policy("api", draft(algorithm, after, &[]).validate().unwrap());
        shard.now += DAY_US - SECOND + u64::from(algorithm == "calendar") * 2 * SECOND;
        shard.expire();
        let kinds = [Kind::PolicyChain, Kind::Bucket, Kind::Quota, Kind::Leases, Kind::Date];
        let rows = shard
            .rows
            .state
            .into_iter()
            .filter(|(key, _)| key[0] >= Kind::Hold as u8 || kinds.map(|it| it as u8).contains(&key[0]));
        lines.extend(rows.map(|(key, value)| (format!("state {}", hex(&key)), value)));
    }
    assert_golden("format-4/limits.hex", &lines);
}

#[test]
fn format_4_adds_guarded_costs_and_the_request_of_a_key() {
    let mut shard = Shard::dated_at(Format::FIVE, draft("token_bucket", "10/h", &[]).validate().unwrap());
    let guarded = |lease_us| {
        let mut item = item(1, None, lease_us);
        item.options.is_guarded = true;
        checking(vec![item], Some("r"))
    };
    let (policy, key, request_id) = (|| "api".to_owned(), || "k".to_owned(), || "r".to_owned());
    let free = LeaseItem { policy: policy(), key: key(), action: LeaseAction::Settle { cost: Some(0) } };
    let commands = vec![
        guarded(None),
        guarded(Some(DAY_US)),
        Command::Begin(BeginCommand { request: Some("POST /pay".to_owned()), ..shard.begin_command("1") }),
        LeaseCommand { request_id: request_id(), items: vec![free], by_tenant: true }.into(),
        RefundCommand { policy: policy(), key: key(), cost: 1, request_id: request_id(), by_tenant: true }.into(),
    ];
    let mut lines: Vec<_> = commands.iter().map(|command| ("Command".to_owned(), bytes_of(command))).collect();
    let replies = shard.apply_all(commands);
    assert_eq!(replies[3..], [Reply::Lease(vec![LeaseOutcome::NoLease]), Reply::Refund(RefundReply::Forgotten)]);
    let kinds = [Kind::AdmittedId, Kind::Leases, Kind::Record].map(|kind| kind as u8);
    let rows = shard.rows.state.into_iter().filter(|(key, _)| kinds.contains(&key[0]));
    lines.extend(rows.map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-4/guards.hex", &lines);
}
