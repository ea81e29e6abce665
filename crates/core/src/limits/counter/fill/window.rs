//! A sliding window counter, which keeps one count of taken tokens for each sixteenth of the window.

use serde::{Deserialize, Serialize};

use crate::limits::policy::EffectiveLimit;
use crate::{codec, time::ShardTime};

/// The number of parts that a sliding window is divided into. A token counts for up to one part longer than an exact
/// window would count it.
const SUB_WINDOWS: u64 = 16;
/// The number of sub-windows that can overlap the sliding window: the current one, and the 16 before it.
const COUNTERS: usize = SUB_WINDOWS as usize + 1;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowCounter {
    #[serde(deserialize_with = "EffectiveLimit::deserialize_window_us")]
    pub(super) window_us: u64,
    pub(super) limit: u64,
    /// The number of the sub-window that `counts[0]` belongs to. Sub-windows are numbered from time zero.
    newest: u64,
    /// The tokens taken in each sub-window, from the newest to the oldest.
    counts: [u64; COUNTERS],
    /// Tokens that were charged beyond the limit. They move into the counts as old sub-windows expire and free
    /// capacity.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub(super) debt: u64,
}

impl WindowCounter {
    pub(super) fn empty(effective_limit: &EffectiveLimit, at: ShardTime) -> WindowCounter {
        let newest = WindowCounter::sub_window_index(effective_limit.window_us(), at);
        WindowCounter {
            window_us: effective_limit.window_us(),
            limit: effective_limit.burst(),
            newest,
            counts: [0; COUNTERS],
            debt: 0,
        }
    }

    fn sub_window_index(window_us: u64, at: ShardTime) -> u64 {
        u64::try_from(u128::from(at.0) * u128::from(SUB_WINDOWS) / u128::from(window_us)).unwrap_or(u64::MAX)
    }

    fn sub_window_start(&self, index: u64) -> ShardTime {
        let at = (u128::from(index) * u128::from(self.window_us)).div_ceil(u128::from(SUB_WINDOWS));
        ShardTime(u64::try_from(at).unwrap_or(u64::MAX))
    }

    /// Shifts the counts so that the first one is the sub-window of `at`, and drops those that have left the window.
    fn rotate_to(&mut self, at: ShardTime) {
        let index = WindowCounter::sub_window_index(self.window_us, at);
        let steps = usize::try_from(index.saturating_sub(self.newest)).unwrap_or(COUNTERS).min(COUNTERS);
        self.counts.copy_within(..COUNTERS - steps, steps);
        self.counts[..steps].fill(0);
        self.newest = self.newest.max(index);
    }

    pub(crate) fn tokens_in_window(&self, at: ShardTime) -> u64 {
        let index = WindowCounter::sub_window_index(self.window_us, at);
        let steps = usize::try_from(index.saturating_sub(self.newest)).unwrap_or(COUNTERS).min(COUNTERS);
        self.counts[..COUNTERS - steps].iter().fold(0, |sum, &count| sum.saturating_add(count))
    }

    /// Returns the limit less the counted and the reserved tokens. It ignores the debt.
    fn headroom(&self, at: ShardTime, reserved: u64) -> u64 {
        self.limit.saturating_sub(self.tokens_in_window(at)).saturating_sub(reserved)
    }

    pub(super) fn remaining(&self, at: ShardTime, reserved: u64) -> u64 {
        self.headroom(at, reserved).saturating_sub(self.debt)
    }

    /// Counts as many of the tokens as the limit allows, and adds the rest to the debt.
    pub(super) fn charge(&mut self, at: ShardTime, tokens: u64, reserved: u64) {
        let fitting = tokens.min(self.remaining(at, reserved));
        self.add_tokens(at, fitting);
        self.debt = self.debt.saturating_add(tokens - fitting);
    }

    /// Moves debt into the counts as each new sub-window frees capacity, up to the time `until`. Returns when the debt
    /// reached zero, or `until` if it didn't.
    pub(super) fn pay_debt(&mut self, until: ShardTime, reserved: u64) -> ShardTime {
        let (last, each_cycle) =
            (WindowCounter::sub_window_index(self.window_us, until), self.limit.saturating_sub(reserved));
        while self.debt > 0 && self.newest < last && each_cycle > 0 {
            let at = self.sub_window_start(self.newest + 1);
            self.rotate_to(at);
            let paid = self.debt.min(self.headroom(at, reserved));
            self.add_tokens(at, paid);
            self.debt -= paid;
            if self.debt == 0 {
                return at;
            }
            // The window is saturated, so each count that expires is replaced by an equal one. Skip whole rotations of
            // the counts at once, and only reduce the debt.
            if self.tokens_in_window(at) == each_cycle {
                let cycles = (last.saturating_sub(self.newest) / COUNTERS as u64).min((self.debt - 1) / each_cycle);
                self.newest += cycles * COUNTERS as u64;
                self.debt -= cycles * each_cycle;
            }
        }
        if self.debt > 0 {
            self.rotate_to(until);
        }
        until
    }

    /// Adds tokens to the count of the past sub-window that contains `taken_at`. It does nothing if that has left the
    /// window.
    pub(super) fn add_tokens_taken_at(&mut self, at: ShardTime, taken_at: ShardTime, tokens: u64) {
        self.rotate_to(at);
        if let Some(age) = self.sub_window_age(taken_at) {
            self.counts[age] = self.counts[age].saturating_add(tokens);
        }
    }

    fn sub_window_age(&self, taken_at: ShardTime) -> Option<usize> {
        let age = self.newest.saturating_sub(WindowCounter::sub_window_index(self.window_us, taken_at));
        usize::try_from(age).ok().filter(|&age| age < COUNTERS)
    }

    pub(super) fn add_tokens(&mut self, at: ShardTime, tokens: u64) {
        self.rotate_to(at);
        self.counts[0] = self.counts[0].saturating_add(tokens);
    }

    /// Refunds up to `tokens` that were taken at `taken_at`, and returns how many it found. It searches from that
    /// sub-window to the newest, because a policy change may have moved them to a later one. Tokens that have left the
    /// window need no refund.
    pub(super) fn refund_tokens(&mut self, at: ShardTime, taken_at: ShardTime, tokens: u64) -> u64 {
        self.rotate_to(at);
        let Some(oldest) = self.sub_window_age(taken_at) else { return 0 };
        let mut left = tokens;
        for count in self.counts[..=oldest].iter_mut().rev() {
            let back = left.min(*count);
            *count -= back;
            left -= back;
        }
        tokens - left
    }

    pub(super) fn wait_us(&self, at: ShardTime, tokens: u64, reserved: u64) -> Option<u64> {
        if self.debt > 0 && self.remaining(at, reserved) < tokens {
            let mut paid = self.clone();
            let paid_at = paid.pay_debt(ShardTime(u64::MAX), reserved).max(at);
            let rest_us = if paid.debt == 0 { paid.wait_us(paid_at, tokens, reserved)? } else { u64::MAX };
            return Some(paid_at.since_us(at).saturating_add(rest_us));
        }
        let used = self.tokens_in_window(at).saturating_add(reserved);
        let mut excess = used.saturating_add(tokens).saturating_sub(self.limit);
        if excess == 0 {
            return Some(0);
        }
        (0..COUNTERS).rev().find_map(|age| {
            // A sub-window's count expires when the 17th sub-window after it begins.
            let released_at =
                self.sub_window_start(self.newest.checked_sub(age as u64)?.saturating_add(COUNTERS as u64));
            excess = excess.saturating_sub(if released_at > at { self.counts[age] } else { 0 });
            (excess == 0).then(|| released_at.since_us(at))
        })
    }
}
