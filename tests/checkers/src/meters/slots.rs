//! G15: a key never has more leases at once than its limit, and no slot leaks.
//!
//! A lease is certainly held from its answer until its first settlement begins, or until it may have expired. No
//! history shows when it must have expired, because the clock of a shard without a leader stands still. So only the
//! final reads show that.

use std::ops::Range;

use super::{Counter, Reading, Request, gather::counters};
use crate::{
    bounds::SLOTS_FREE_MAX_US,
    history::{History, MeterKind},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct SlotChecker;

impl Checker for SlotChecker {
    fn promise(&self) -> &'static str {
        "G15"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, mut counters) = (Verdict::new(self.promise()), counters(history));
        counters.retain(|counter| counter.meter.kind == MeterKind::Slots);
        for counter in &counters {
            let wrong = (counter.excess_of_slots())
                .or_else(|| counter.readings.iter().find_map(|reading| counter.wrong_slots(reading)))
                .or_else(|| counter.requests.iter().find_map(Request::wrong_settlement))
                .or_else(|| counter.leak());
            if let Some(wrong) = wrong {
                verdict.violated(format!("{counter}: {wrong}"));
            }
        }
        let is_free =
            |counter: &&Counter<'_>| counter.readings.iter().any(|it| it.operation.last && it.count.used == 0);
        verdict.judged("leases", counters.iter().map(Counter::admissions).sum());
        verdict.judged("keys whose slots are free in the end", counters.iter().filter(is_free).count());
        verdict.truncated()
    }
}

impl Request<'_> {
    fn certainly_held(&self) -> Option<Range<u64>> {
        let released_us = self.settlements.first().map_or(u64::MAX, |settlement| settlement.operation.invoked_us);
        Some(self.admitted?.until_us()..self.lasts_until_us.min(released_us))
    }
}

impl Counter<'_> {
    /// Counts the slots that were certainly held during the whole interval.
    fn held(&self, from_us: u64, until_us: u64) -> u64 {
        let lasts =
            |it: &&Request<'_>| it.certainly_held().is_some_and(|held| held.start <= from_us && until_us < held.end);
        self.requests.iter().filter(lasts).map(|request| request.charge.cost).sum()
    }

    fn excess_of_slots(&self) -> Option<String> {
        let (mut starts, limit) = (self.requests.iter().filter_map(Request::certainly_held), self.greatest_limit());
        let at_us = starts.find(|held| self.held(held.start, held.start) > limit)?.start;
        Some(format!("{} of {limit} slots were held at {}", self.held(at_us, at_us), seconds(at_us)))
    }

    fn wrong_slots(&self, reading: &Reading<'_>) -> Option<String> {
        let (count, at) = (reading.count, seconds(reading.until_us()));
        let own = reading.charge.filter(|_| reading.is_admission).map_or(0, |charge| charge.cost);
        // A lease that was answered in the microsecond in which this call began may be the later one.
        let least = self.held(reading.from_us.saturating_sub(1), reading.until_us()) + own;
        let may_hold = |request: &&Request<'_>| {
            let is_released = request.settled().is_some_and(|settlement| reading.follows(settlement.operation));
            // A check that takes nothing in the end holds its slots until its abort arrives.
            (request.may_be_taken || request.may_be_held) && request.asked_us <= reading.until_us() && !is_released
        };
        let most: u64 = self.requests.iter().filter(may_hold).map(|request| request.charge.cost).sum();
        let (shown, limit) = (count.used, count.limit);
        if reading.is_admission && least > limit {
            Some(format!("the admission at {at} makes at least {least} of {limit} slots"))
        } else if shown < least {
            Some(format!("the answer at {at} counts {shown} slots, although at least {least} were held"))
        } else if shown > most {
            Some(format!("the answer at {at} counts {shown} slots, although at most {most} were held"))
        } else {
            let denied = reading.charge.filter(|charge| !count.allowed && most + charge.cost <= limit);
            denied.map(|_| format!("a slot is denied at {at}, although at most {most} of {limit} were held"))
        }
    }

    fn leak(&self) -> Option<String> {
        let mut last = self.readings.iter().filter(|reading| reading.operation.last);
        let first_us = last.next()?.until_us();
        let late = last.find(|reading| reading.from_us >= first_us + SLOTS_FREE_MAX_US && reading.count.used > 0)?;
        Some(format!("{} slots are in use at {}, long after the last lease", late.count.used, seconds(late.until_us())))
    }
}
