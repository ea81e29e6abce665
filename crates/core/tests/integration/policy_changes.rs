//! Tests of what happens to a bucket when its policy changes, whether or not the bucket is accessed between the
//! changes.

use onceward_core::limits::*;

use crate::kit::{Shard, denying, sliding_window, token_bucket};

const SECOND_US: u64 = 1_000_000;
const HOUR_US: u64 = 3_600 * SECOND_US;

/// Returns `spec` with an override that gives `key` its own rate.
fn overriding(mut spec: PolicySpec, key: &str, rate: &str) -> PolicySpec {
    let rate: Rate = rate.parse().unwrap();
    spec.overrides.insert(key.into(), Override::Limit { rate, burst: rate.amount });
    spec
}

/// Returns the tokens left under `policy` after taking `taken` and applying `changes`. Asserts that a bucket that is
/// accessed after each change gives the same result.
fn left_after(policy: &PolicySpec, taken: u64, changes: &[PolicySpec]) -> u64 {
    let [unseen, seen] = [false, true].map(|looked_at| {
        let mut shard = Shard::data();
        shard.policy("api", policy.clone());
        assert!(shard.check(taken).allowed);
        for change in changes {
            shard.now += 1;
            shard.policy("api", change.clone());
            if looked_at {
                // An aborted hold rewrites the row without changing its level.
                shard.hold(1, u128::from(shard.now), &[("api", "k", 1)], SECOND_US);
                shard.settle(1, u128::from(shard.now), false);
            }
        }
        shard.peek(0).remaining
    });
    assert_eq!(unseen, seen, "{changes:?}");
    unseen
}

/// Regression test: raising and restoring a limit must not lock out, for a day, a customer who has used one of a
/// thousand.
#[test]
fn raising_and_restoring_a_limit_leaves_the_remainder_unchanged() {
    let window = || sliding_window("1000/d");
    let bucket = || token_bucket("1000/d", 1000);
    for taken in [1, 400, 1000] {
        let stories = [
            (window(), vec![sliding_window("2000/d")]),
            (window(), vec![sliding_window("10/d")]),
            (window(), vec![overriding(window(), "k", "5000/d")]),
            (window(), vec![denying(window(), "k")]),
            (window(), vec![sliding_window("2000/d"), denying(sliding_window("9/d"), "k"), sliding_window("500/d")]),
            (window(), vec![token_bucket("1/d", 1000)]),
            (bucket(), vec![token_bucket("2000/d", 2000)]),
            (bucket(), vec![overriding(bucket(), "k", "5000/d")]),
            (bucket(), vec![denying(bucket(), "k")]),
            (bucket(), vec![window()]),
            (bucket(), vec![sliding_window("2000/d")]),
        ];
        for (policy, mut changes) in stories {
            changes.push(policy.clone());
            assert_eq!(left_after(&policy, taken, &changes), 1000 - taken, "{changes:?}");
            let often: Vec<_> = std::iter::repeat_n(changes.clone(), 20).flatten().collect();
            assert_eq!(left_after(&policy, taken, &often), 1000 - taken, "twenty times {changes:?}");
        }
    }
}

#[test]
fn raised_window_admits_more_at_once_and_a_lowered_one_keeps_counting_past_usage() {
    let mut shard = Shard::data();
    shard.policy("api", sliding_window("5/h"));
    assert!(shard.check(5).allowed);
    shard.now += HOUR_US / 2;
    shard.policy("api", sliding_window("50/h"));
    assert!(shard.check(45).allowed);
    assert!(!shard.check(1).allowed);
    shard.policy("api", sliding_window("5/h"));
    let wait_us = shard.check(1).retry_after_us.unwrap();
    assert!(wait_us >= HOUR_US, "all 45 count for an hour");
    shard.now += wait_us;
    assert!(shard.check(5).allowed);
}

#[test]
fn usage_carries_over_when_the_window_length_or_algorithm_changes() {
    for (change, left) in [
        (sliding_window("5/min"), 1),
        (sliding_window("50/d"), 46),
        (sliding_window("3/d"), 0),
        (token_bucket("1/d", 5), 1),
        (token_bucket("1/d", 50), 46),
        (token_bucket("1/d", 3), 0),
    ] {
        assert_eq!(left_after(&sliding_window("5/h"), 4, std::slice::from_ref(&change)), left, "{change:?}");
    }
    let mut shard = Shard::data();
    shard.policy("api", sliding_window("5/h"));
    shard.check(4);
    shard.now += HOUR_US / 2;
    shard.policy("api", sliding_window("5/min"));
    let wait_us = shard.check(2).retry_after_us.unwrap();
    assert!((60 * SECOND_US..64 * SECOND_US).contains(&wait_us), "{wait_us} µs from the change on");
}

#[test]
fn bucket_does_not_refill_while_its_key_is_denied() {
    let mut shard = Shard::with("1/s", 10);
    shard.check(8);
    shard.policy("api", denying(token_bucket("1/s", 10), "k"));
    shard.now += 100 * SECOND_US;
    assert!(!shard.check(1).allowed);
    shard.policy("api", token_bucket("1/s", 10));
    shard.now += SECOND_US;
    assert_eq!(shard.peek(0).remaining, 3);
}

#[test]
fn a_bucket_refills_at_each_rate_for_as_long_as_it_was_in_force() {
    let mut shard = Shard::with("10/s", 100);
    shard.check(90);
    for (rate, burst) in [("1/s", 100), ("10/s", 50), ("10/s", 100), ("10/s", 100), ("10/s", 101)] {
        shard.now += SECOND_US;
        shard.policy("api", token_bucket(rate, burst));
    }
    assert_eq!(shard.peek(0).remaining, 10 + 10 + 1 + 10 + 10 + 10);
}

/// Regression test: a thousand overrides of other keys must not make every bucket count as if it had had the lowest of
/// them.
#[test]
fn overrides_of_other_keys_cost_a_bucket_nothing() {
    const KEYS: usize = bounds::REMOVED_OVERRIDES_MAX / 2;
    let mut shard = Shard::with("10/d", 1000);
    shard.check(100);
    for round in 0..6 {
        let others = (0..KEYS).map(|number| format!("{round}-{number}"));
        shard.policy("api", others.fold(token_bucket("10/d", 1000), |spec, key| overriding(spec, &key, "1/d")));
        shard.now += bounds::BUCKET_RECHECK_US;
        shard.expire();
    }
    assert_eq!(shard.peek(0).remaining, 900 + 6 * 10);
}

#[test]
fn overflowing_the_limit_history_keeps_tokens_but_gives_no_refill_for_forgotten_time() {
    let mut shard = Shard::with("1/s", 1000);
    shard.check(900);
    for number in 0..=bounds::LIMIT_CHANGES_MAX as u64 {
        shard.now += SECOND_US;
        shard.policy("api", token_bucket("1/s", 2000 + number));
    }
    assert_eq!(shard.peek(0).remaining, 100 + bounds::LIMIT_CHANGES_MAX as u64 - 1);
    // A bucket that is accessed between the changes, as every bucket is once a day, misses none of them.
    let mut shard = Shard::with("1/d", 1000);
    shard.check(900);
    for number in 0..3 * bounds::LIMIT_CHANGES_MAX as u64 {
        shard.now += bounds::BUCKET_RECHECK_US / 10;
        shard.expire();
        shard.policy("api", token_bucket("1/d", 2000 + number));
    }
    assert_eq!(shard.peek(0).remaining, 100 + 3 * bounds::LIMIT_CHANGES_MAX as u64 / 10);
}

#[test]
fn refilled_bucket_stays_full_when_the_burst_is_raised() {
    let mut shard = Shard::with("1/s", 10);
    shard.check(1);
    shard.now += 1_000_000;
    shard.policy("api", token_bucket("1/s", 50));
    assert_eq!(shard.peek(0).remaining, 50);
}
