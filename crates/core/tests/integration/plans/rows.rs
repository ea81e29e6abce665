//! Tests that rows are written only when needed, stay small, and are deleted once they are equivalent to an absent row.

use onceward_core::{codec::keys, command::Command};

use super::*;
use crate::kit::denying;

#[test]
fn zero_cost_check_and_give_back_to_a_full_bucket_write_no_row() {
    let mut shard = Shard::dated(bucket("1/s:10", &[]));
    shard.check(0);
    shard.apply(Command::GiveBack(GiveBackCommand { policy: "api".into(), key: "k".into(), cost: 1 }));
    assert_eq!(shard.rows_of(Kind::Bucket), 0);
}

#[test]
fn denied_keys_row_expires_only_if_it_was_full_when_the_denial_began() {
    for spec in [bucket("10/s", &[]), window("10/s")] {
        for (pause_us, rows) in [(0, 1), (2 * SECOND, 0)] {
            let mut shard = Shard::dated(spec.clone());
            shard.check(1);
            shard.now += pause_us;
            shard.policy("api", denying(spec.clone(), "k"));
            assert_eq!(rows_after(&mut shard, 120 * SECOND, Kind::Bucket), rows);
        }
    }
}

#[test]
fn slots_row_is_small_and_kept_while_a_lease_lasts() {
    let mut shard = Shard::dated(slots("100", &[]));
    for id in 0..100 {
        shard.now += 10_000;
        shard.reserve(&id.to_string(), 1, 640 * SECOND);
    }
    assert!(shard.rows.state[&keys::slots("api", "k")].len() < 64);
    assert_eq!([600, 300].map(|s| rows_after(&mut shard, s * SECOND, Kind::Slots)), [1, 0]);
}

#[test]
fn expiry_rarely_revisits_a_denied_keys_row_unless_it_is_full() {
    let mut shard = Shard::dated(bucket("10/s", &[]));
    shard.check(1);
    shard.policy("api", denying(bucket("10/s", &[]), "k"));
    let due = [(); 2].map(|()| (rows_after(&mut shard, 120 * SECOND, Kind::Bucket), shard.rows.expiry.clone()));
    assert_eq!(due[0], due[1]);

    let mut shard = Shard::dated(denying(bucket("10/s", &[]), "k"));
    shard.reset();
    assert_eq!([0, 60 * SECOND].map(|us| rows_after(&mut shard, us, Kind::Bucket)), [1, 0]);
}

#[test]
fn a_full_row_stays_for_a_minute_after_a_reset_and_while_a_leader_may_use_its_advance() {
    let spec = || bucket("10/s:80", &[]);
    for (mut shard, resets, rows) in [
        (Shard::dated(spec()), false, [0, 0, 0]),
        (Shard::dated(spec()), true, [1, 1, 0]),
        (Shard::with_leader(spec()), false, [1, 0, 0]),
        (Shard::with_leader(spec()), true, [1, 1, 0]),
    ] {
        shard.check(1);
        shard.now += 50 * SECOND;
        shard.check(1);
        if resets {
            shard.reset();
        }
        assert_eq!([11, 19, 30].map(|s| rows_after(&mut shard, s * SECOND, Kind::Bucket)), rows);
    }
}

#[test]
fn history_of_removed_overrides_drops_the_oldest_when_full() {
    let spec = |keys: &[String]| keys.iter().fold(bucket("10/s", &[]), |spec, key| denying(spec, key));
    let mut shard = Shard::dated(spec(&["oldest".into()]));
    shard.policy("api", spec(&(0..bounds::REMOVED_OVERRIDES_MAX).map(|n| format!("later-{n}")).collect::<Vec<_>>()));
    shard.policy("api", spec(&[]));
    let row = String::from_utf8_lossy(&shard.rows.state[&keys::policy_chain("api")]);
    assert_eq!((row.contains("oldest"), row.matches("later-").count()), (false, bounds::REMOVED_OVERRIDES_MAX));
}

#[test]
fn expiry_first_visits_the_row_of_a_long_lease_after_two_minutes() {
    let mut shard = Shard::dated(slots("1", &[]));
    shard.reserve("r", 1, HOUR_US);
    shard.settle_at("r", 1);
    assert_eq!([119, 1].map(|s| rows_after(&mut shard, s * SECOND, Kind::Leases)), [1, 0]);
}

#[test]
fn freshly_written_full_row_is_kept_only_if_the_policy_has_plans() {
    for (plans, rows) in [(&[("pro", "20/s")][..], 1), (&[], 0)] {
        let mut shard = Shard::dated(bucket("10/s", plans));
        shard.check(1);
        shard.now += 120 * SECOND;
        shard.check_with_id(1, "r");
        shard.refund(1, "r");
        assert_eq!(rows_after(&mut shard, 0, Kind::Bucket), rows);
    }
}

#[test]
fn the_row_of_a_quota_does_not_grow_with_periods_that_leave_no_debt() {
    let mut shard = Shard::dated(quota("10/day", &[]));
    let sizes = [(); 4].map(|()| {
        shard.now += DAY_US;
        shard.check(1);
        shard.rows.state[&keys::quota("api", "k")].len()
    });
    assert_eq!(sizes, [sizes[0]; 4]);
}
