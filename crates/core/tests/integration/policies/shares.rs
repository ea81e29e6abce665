//! Tests of the local share of a limit, which a node enforces by itself while the shard is unavailable.

use onceward_core::limits::*;

fn share(algorithm: Algorithm, rate: &str, burst: u64) -> EffectiveLimit {
    EffectiveLimit::new(algorithm, rate.parse::<Rate>().expect("a rate"), burst).per_node_share(3)
}

#[test]
fn local_share_is_a_fraction_of_the_limit_and_at_least_one_token() {
    let share_of_seven = share(Algorithm::TokenBucket, "3/s", 7);
    assert_eq!((share_of_seven.burst(), share_of_seven.amount(), share_of_seven.window_us()), (2, 3, 3_000_000));
    assert_eq!(share(Algorithm::TokenBucket, "1/365d", 1).burst(), 1);
    assert_eq!(share(Algorithm::SlidingWindow, "2/s", 2).burst(), 1);
}

#[test]
fn local_bucket_starts_empty_and_refills_at_its_share_of_the_rate() {
    let share = share(Algorithm::TokenBucket, "3/s", 6);
    let mut bucket = LocalBucket::new(&share, 5);
    let denied = bucket.take(&share, 1, 5);
    assert_eq!((denied.allowed, denied.remaining, denied.retry_after_us), (false, 0, Some(1_000_000)));
    assert_eq!((denied.until_next_token_us(), denied.reset_after_us), (1_000_000, 2_000_000));
    assert!(!bucket.take(&share, 1, 1_000_004).allowed);
    assert!(bucket.take(&share, 1, 1_000_005).allowed);
    assert_eq!(bucket.take(&share, 3, 1_000_005).retry_after_us, None);
    // A monotonic clock that goes backwards adds no tokens.
    assert!(!bucket.take(&share, 1, 0).allowed);
}

#[test]
fn local_sliding_window_starts_exhausted_for_a_whole_window() {
    let share = share(Algorithm::SlidingWindow, "6/s", 6);
    let mut bucket = LocalBucket::new(&share, 0);
    assert_eq!(bucket.take(&share, 2, 0).retry_after_us, Some(1_062_500));
    assert!(!bucket.take(&share, 1, 1_062_499).allowed);
    assert!(bucket.take(&share, 2, 1_062_500).allowed);
    assert!(!bucket.take(&share, 1, 1_062_500).allowed);
}

#[test]
fn local_bucket_keeps_its_remainder_on_a_share_change_and_its_usage_on_a_plan_switch() {
    let [small, large] = [12, 30].map(|burst| share(Algorithm::TokenBucket, "3/s", burst));
    let mut bucket = LocalBucket::full_minus(&large, 3, 0);
    let mut switched = bucket.clone();
    switched.switch_limit(&small, 0);
    assert_eq!([bucket.peek(&small, 0, 0).remaining, switched.level(0).remaining], [4, 1]);
    bucket.take(&small, 1, 0);
    assert_eq!(bucket.peek(&large, 0, 0).remaining, 3);
}

#[test]
fn bucket_without_refill_never_resets_once_used() {
    let terms = EffectiveLimit::from((Algorithm::TokenBucket, 0, 1_000_000, 5));
    let resets = [0, 1].map(|taken| LocalBucket::full_minus(&terms, taken, 0).level(0).reset_after_us);
    assert_eq!(resets, [0, u64::MAX]);
}
