//! The model of a key's usage under each kind of policy. It is updated eagerly as time passes, and has no rows.

use std::collections::BTreeMap;

use super::calendar::Periods;

/// The number of parts in a token. It equals the microseconds in an hour, so every rate refills a whole number of parts
/// per microsecond.
const PARTS: i128 = 3_600_000_000;
/// The length of all sliding windows, chosen so that a sub-window (a sixteenth) lasts one second.
pub const WINDOW_S: u64 = 16;

/// A key's limit. Only token buckets use the refill rate, which is `amount` per `every_s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    pub limit: u64,
    pub amount: u64,
    pub every_s: u64,
}

#[derive(Debug)]
pub enum Count {
    /// The parts of tokens that are used or reserved.
    Bucket(i128),
    /// The tokens spent in each second, and the debt. Reserved tokens are not included.
    Window(Vec<(u64, i64)>, u64),
    Quota(Quota),
    /// No state is needed, because the usage is the number of live leases.
    Slots,
}

#[derive(Debug)]
pub struct Quota {
    pub periods: Periods,
    pub taken: u64,
    /// The amount by which settlements exceeded the limit.
    pub beyond: u64,
    /// The events from which `taken` and `beyond` are computed.
    pub past: Vec<Event>,
    /// For each threshold that has fired, the limit under which it fired.
    pub fired_thresholds: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, Copy)]
pub enum Event {
    Cost {
        at_us: u64,
        tokens: u64,
        limit: Limit,
    },
    /// A period ends under this limit.
    End(Limit),
    Reset,
}

impl Limit {
    /// Returns the resolution of a bucket under this limit, in parts of a token.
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

    /// Begins each period that the local time has reached, and increments `era` for each.
    pub fn move_on(&mut self, local_s: i64, limit: Limit, era: &mut u64) {
        while self.periods.move_on(local_s) {
            self.record(Event::End(limit));
            self.fired_thresholds.clear();
            *era += 1;
        }
    }

    fn record(&mut self, event: Event) {
        self.past.push(event);
        (self.taken, self.beyond) = match event {
            Event::Cost { tokens, limit, .. } => match tokens.saturating_sub(limit.limit.saturating_sub(self.taken)) {
                0 => (self.taken + tokens, self.beyond),
                owed => (self.taken + tokens, self.debt(limit) + owed),
            },
            Event::End(limit) => (self.debt(limit), self.debt(limit).saturating_sub(limit.limit)),
            Event::Reset => (0, 0),
        };
    }

    /// Lowers the cost taken at `taken_at_us` by `unused`, and recomputes the count as if that had been known from the
    /// start.
    fn correct(&mut self, taken_at_us: u64, mut unused: u64) {
        (self.taken, self.beyond) = (0, 0);
        for mut event in std::mem::take(&mut self.past) {
            if let Event::Cost { at_us, tokens, .. } = &mut event
                && *at_us == taken_at_us
            {
                *tokens -= std::mem::take(&mut unused);
            }
            self.record(event);
        }
    }
}

fn sum(spent: &[(u64, i64)]) -> u64 {
    spent.iter().map(|(_, tokens)| tokens).sum::<i64>() as u64
}

impl Count {
    /// Advances the time while `reserved` tokens are reserved.
    pub fn pass(&mut self, (from_us, until_us): (u64, u64), limit: Limit, reserved: u64) {
        match self {
            Count::Bucket(used) => *used -= limit.grain() * i128::from(limit.amount * (until_us - from_us)),
            Count::Window(spent, debt) => {
                for second in from_us / 1_000_000 + 1..=until_us / 1_000_000 {
                    if *debt == 0 || reserved >= limit.limit {
                        break;
                    }
                    spent.retain(|(own, _)| second - own <= WINDOW_S);
                    let paid = limit.limit.saturating_sub(reserved + sum(spent)).min(*debt);
                    spent.push((second, paid as i64));
                    *debt -= paid;
                }
                spent.retain(|(second, _)| until_us / 1_000_000 - second <= WINDOW_S);
            }
            Count::Quota(_) | Count::Slots => {}
        }
        self.keep_reserved(limit, reserved);
    }

    /// Keeps a bucket from refilling the tokens that are reserved.
    pub fn keep_reserved(&mut self, limit: Limit, reserved: u64) {
        if let Count::Bucket(used) = self {
            *used = (*used).max(PARTS * i128::from(reserved.min(limit.limit)));
        }
    }

    /// Returns the usage, including the `reserved` tokens. A fraction of a token is rounded up.
    pub fn taken(&self, reserved: u64) -> u64 {
        match self {
            Count::Bucket(used) => ((used + PARTS - 1) / PARTS) as u64,
            Count::Window(spent, debt) => sum(spent) + debt + reserved,
            Count::Quota(quota) => quota.taken,
            Count::Slots => reserved,
        }
    }

    /// Charges tokens permanently, whether they fit or not.
    pub fn take(&mut self, tokens: u64, now_us: u64, limit: Limit, reserved: u64) {
        let fitting = tokens.min(limit.limit.saturating_sub(self.taken(reserved)));
        match self {
            Count::Bucket(used) => *used += PARTS * i128::from(tokens),
            Count::Window(spent, debt) => {
                spent.push((now_us / 1_000_000, fitting as i64));
                *debt += tokens - fitting;
            }
            Count::Quota(quota) => quota.record(Event::Cost { at_us: now_us, tokens, limit }),
            Count::Slots => {}
        }
    }

    /// Marks reserved tokens as spent at `taken_at_us`. Only a sliding window has not counted them yet.
    pub fn spend(&mut self, tokens: u64, taken_at_us: u64, now_us: u64) {
        if let Count::Window(spent, _) = self
            && now_us / 1_000_000 - taken_at_us / 1_000_000 <= WINDOW_S
        {
            spent.push((taken_at_us / 1_000_000, tokens as i64));
        }
    }

    pub fn give_back(&mut self, tokens: u64, taken_at_us: u64) {
        match self {
            Count::Bucket(used) => *used -= PARTS * i128::from(tokens),
            Count::Window(spent, _) => {
                let mut left = tokens as i64;
                spent.sort_unstable();
                for (_, count) in spent.iter_mut().filter(|(second, _)| *second >= taken_at_us / 1_000_000) {
                    let back = left.min(*count);
                    (*count, left) = (*count - back, left - back);
                }
            }
            Count::Quota(quota) => quota.correct(taken_at_us, tokens),
            Count::Slots => {}
        }
    }

    pub fn reset(&mut self) {
        match self {
            Count::Bucket(used) => *used = 0,
            Count::Window(..) => *self = Count::Window(Vec::new(), 0),
            Count::Quota(quota) => quota.record(Event::Reset),
            Count::Slots => {}
        }
    }

    /// Switches the key to another plan. It keeps its usage.
    pub fn switch(&mut self, to: Limit) {
        if let Count::Bucket(used) = self {
            *used = to.round_up(*used);
        }
    }

    /// Returns the count of a rate under the other algorithm. What was spent counts as spent now, up to the limit.
    pub fn converted(&self, limit: Limit, reserved: u64, now_us: u64) -> Count {
        if let Count::Window(spent, debt) = self {
            return Count::Bucket(PARTS * i128::from(sum(spent).min(limit.limit) + debt + reserved));
        }
        let taken = self.taken(reserved);
        let spent = taken.min(limit.limit).saturating_sub(reserved);
        Count::Window(vec![(now_us / 1_000_000, spent as i64)], taken.saturating_sub(limit.limit))
    }

    /// Applies an edit or deletion of the key's plan. As after any policy change, a bucket that isn't full keeps its
    /// remaining tokens.
    pub fn change(&mut self, from: Limit, to: Limit) {
        if let Count::Bucket(used @ 1..) = self {
            *used = to.round_up(*used + PARTS * (i128::from(to.limit) - i128::from(from.limit))).max(0);
        }
    }
}
