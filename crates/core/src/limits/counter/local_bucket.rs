//! A bucket that one process keeps by itself, such as a node's share of a limit while the shard has no quorum.

use super::FillLevel;
use crate::limits::policy::EffectiveLimit;
use crate::limits::results::ItemResult;
use crate::time::ShardTime;

/// An unreplicated bucket in one process. Its times come from the process's monotonic clock.
#[derive(Debug, Clone)]
pub struct LocalBucket {
    share: EffectiveLimit,
    fill: FillLevel,
    as_of: ShardTime,
}

impl LocalBucket {
    /// Returns an empty bucket.
    pub fn new(share: &EffectiveLimit, now_us: u64) -> LocalBucket {
        LocalBucket::full_minus(share, share.burst(), now_us)
    }

    /// Returns a bucket that was full until `taken` tokens were taken at `at_us`.
    pub fn full_minus(share: &EffectiveLimit, taken: u64, at_us: u64) -> LocalBucket {
        let as_of = ShardTime(at_us);
        LocalBucket { share: *share, fill: FillLevel::full_minus(share, as_of, taken), as_of }
    }

    /// Returns the bucket's current level under its current limit, and takes nothing.
    pub fn level(&mut self, now_us: u64) -> ItemResult {
        let share = self.share;
        self.peek(&share, 0, now_us)
    }

    /// Changes the limit, and keeps the number of used tokens. So switching back and forth gains nothing.
    pub fn switch_limit(&mut self, share: &EffectiveLimit, now_us: u64) {
        if *share != self.share {
            self.level(now_us);
            self.fill.switch_plan(share, self.as_of, 0);
            self.share = *share;
        }
    }

    /// Takes `cost` if it fits. `share` is the node's current share of the limit; if it has changed, the remaining
    /// tokens carry over as in any bucket. A cost above its burst is never admitted, so `retry_after_us` is `None`.
    pub fn take(&mut self, share: &EffectiveLimit, cost: u64, now_us: u64) -> ItemResult {
        let allowed = self.peek(share, cost, now_us).allowed;
        if allowed {
            self.fill.take(share, self.as_of, cost);
        }
        self.to_item_result(cost, allowed)
    }

    /// Returns whether `cost` would be admitted, with the current level, and takes nothing.
    pub fn peek(&mut self, share: &EffectiveLimit, cost: u64, now_us: u64) -> ItemResult {
        let now = self.as_of.max(ShardTime(now_us));
        self.fill.refill(&self.share, (self.as_of, now), 0);
        self.as_of = now;
        if *share != self.share {
            self.fill.normalize_if_full(now);
            self.fill.change_limit(share, now, 0);
            self.share = *share;
        }
        self.to_item_result(cost, cost <= self.fill.remaining(share, now, 0))
    }

    fn to_item_result(&self, cost: u64, allowed: bool) -> ItemResult {
        let (share, now) = (&self.share, self.as_of);
        let wait_us = |tokens| self.fill.wait_us(share, now, tokens, 0);
        let remaining = self.fill.remaining(share, now, 0).min(share.burst());
        ItemResult {
            allowed,
            exempt: false,
            limit: share.burst(),
            remaining,
            retry_after_us: if allowed { Some(0) } else { wait_us(cost) },
            reset_after_us: wait_us(share.burst()).unwrap_or(u64::MAX),
            window_us: share.time_to_fill_us(),
            more_after_us: wait_us(remaining + 1),
            ..ItemResult::default()
        }
    }
}
