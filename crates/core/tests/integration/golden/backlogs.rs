//! Golden tests for the work that format 10 lets a new leader take up: periods to close, and messages that got a 429.

use onceward_core::{
    codec::keys,
    command::Command,
    format::{Format, RaiseFormat},
    limits::CheckItem,
    time::ShardTime,
    webhooks::DeliveryVerdict,
};

use super::{assert_golden, bytes_of, hex};
use crate::kit::{
    Shard,
    billing::quota_keeping_periods,
    plans::checking,
    webhooks::{DAY_US, catch_all_endpoint, message, outcome},
};

#[test]
fn format_10_stores_the_turns_of_the_closer_and_its_scan_for_old_periods() {
    let mut shard = Shard::dated_at(Format::TEN, quota_keeping_periods(9, "100/day", &[]));
    for key in 0..30 {
        shard.apply(checking(vec![CheckItem::new("api", key.to_string(), 1)], None));
    }
    shard.policy("api", quota_keeping_periods(3, "100/day", &[]));
    shard.now += DAY_US + 1_000_000;
    shard.apply(Command::Expire { up_to: ShardTime(shard.now), limit: 1 });
    assert_eq!(shard.closed().len(), 8);
    assert_golden("format-10/closer.hex", &[("closer".to_owned(), shard.rows.state[&*keys::CLOSER].clone())]);
}

#[test]
fn format_10_stores_the_wait_that_a_429_asks_for() {
    let mut shard = Shard::with_acme();
    shard.apply(RaiseFormat { to: Format::TEN }.into());
    let (endpoint, message) = (shard.endpoint(catch_all_endpoint()), shard.publish(message("{}")));
    let mut refused = outcome(endpoint, message, 0, DeliveryVerdict::Postponed { after_us: 300_000_000 });
    refused.response.retry_after_ms = Some(60_000);
    let mut lines = vec![("Command".to_owned(), bytes_of(&Command::from(shard.recording(vec![refused.clone()]))))];
    assert_eq!(shard.report(vec![refused]), 1);
    lines.extend(shard.rows.state.into_iter().map(|(key, value)| (format!("state {}", hex(&key)), value)));
    assert_golden("format-10/retry_after.hex", &lines);
}
