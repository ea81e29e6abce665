//! What a key has used, for each kind of policy. The model learns of every moment at once, and has no rows.

use std::collections::BTreeSet;

use super::calendar::Periods;

/// A token has as many parts as an hour has µs, so every rate brings a whole number of parts in each µs.
const PARTS: i128 = 3_600_000_000;
/// All sliding windows have this length, so a sixteenth of one is a second.
pub const WINDOW_S: u64 = 16;

/// Only token buckets have a rate of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    pub limit: u64,
    pub amount: u64,
    pub every_s: u64,
}

#[derive(Debug)]
pub enum Count {
    /// This many parts are used.
    Bucket(i128),
    /// These tokens were taken in these seconds.
    Window(Vec<(u64, i64)>),
    Quota(Quota),
    /// The live leases are the count.
    Slots,
}

#[derive(Debug)]
pub struct Quota {
    pub periods: Periods,
    pub taken: u64,
    /// Settles went this far beyond the limit.
    pub beyond: u64,
    pub has_had_debt: bool,
    pub told: BTreeSet<u64>,
}

impl Limit {
    /// A bucket counts in steps of so many parts.
    fn grain(self) -> i128 {
        PARTS / i128::from(self.every_s * 1_000_000)
    }

    fn round_up(self, parts: i128) -> i128 {
        parts + (-parts).rem_euclid(self.grain())
    }
}

impl Quota {
    pub fn debt(&self, limit: Limit) -> u64 {
        self.beyond.min(self.taken.saturating_sub(limit.limit))
    }

    /// Returns whether another period has begun.
    pub fn move_on(&mut self, date_ms: u64, limit: Limit) -> bool {
        let mut is_new = false;
        while self.periods.move_on(date_ms) {
            self.taken = self.debt(limit);
            self.beyond = self.taken.saturating_sub(limit.limit);
            self.told.clear();
            is_new = true;
        }
        is_new
    }
}

impl Count {
    pub fn pass(&mut self, passed_us: u64, now_us: u64, limit: Limit) {
        match self {
            Count::Bucket(used) => *used = (*used - limit.grain() * i128::from(limit.amount * passed_us)).max(0),
            Count::Window(taken) => taken.retain(|(second, _)| now_us / 1_000_000 - second <= WINDOW_S),
            Count::Quota(_) | Count::Slots => {}
        }
    }

    /// Returns all that counts, with the `reserved` tokens among it. A part of a token counts as one.
    pub fn taken(&self, reserved: u64) -> u64 {
        match self {
            Count::Bucket(used) => ((used + PARTS - 1) / PARTS) as u64,
            Count::Window(taken) => taken.iter().map(|(_, tokens)| tokens).sum::<i64>() as u64,
            Count::Quota(quota) => quota.taken,
            Count::Slots => reserved,
        }
    }

    /// Takes tokens, whether they fit or not.
    pub fn take(&mut self, tokens: u64, now_us: u64, limit: Limit) {
        match self {
            Count::Bucket(used) => *used += PARTS * i128::from(tokens),
            Count::Window(taken) => taken.push((now_us / 1_000_000, tokens as i64)),
            Count::Quota(quota) => {
                let beyond = tokens.saturating_sub(limit.limit.saturating_sub(quota.taken));
                quota.beyond = if beyond > 0 { quota.debt(limit) + beyond } else { quota.beyond };
                quota.has_had_debt |= beyond > 0;
                quota.taken += tokens;
            }
            Count::Slots => {}
        }
    }

    pub fn give_back(&mut self, tokens: u64, taken_at_us: u64) {
        match self {
            Count::Bucket(used) => *used = (*used - PARTS * i128::from(tokens)).max(0),
            Count::Window(taken) => {
                let charged = taken.iter_mut().find(|(second, _)| *second == taken_at_us / 1_000_000);
                charged.into_iter().for_each(|(_, count)| *count -= tokens as i64);
            }
            Count::Quota(quota) => {
                (quota.taken, quota.beyond) = (quota.taken - tokens, quota.beyond.saturating_sub(tokens))
            }
            Count::Slots => {}
        }
    }

    pub fn reset(&mut self) {
        match self {
            Count::Bucket(used) => *used = 0,
            Count::Window(taken) => taken.clear(),
            Count::Quota(quota) => (quota.taken, quota.beyond) = (0, 0),
            Count::Slots => {}
        }
    }

    /// The key goes over to another plan, and keeps what it has used.
    pub fn switch(&mut self, to: Limit) {
        if let Count::Bucket(used) = self {
            *used = to.round_up(*used);
        }
    }

    /// The key's plan is changed or deleted. As after any change of a policy, a bucket that isn't full keeps what it has left.
    pub fn change(&mut self, from: Limit, to: Limit) {
        if let Count::Bucket(used @ 1..) = self {
            *used = to.round_up(*used + PARTS * (i128::from(to.limit) - i128::from(from.limit))).max(0);
        }
    }
}
