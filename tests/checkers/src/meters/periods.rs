//! G17: over all periods, a key's counts add up to what it was charged, and each credit is spent once. A final period
//! never changes, and is announced by exactly one event.

use std::collections::{BTreeMap, HashMap};

use super::{Counter, Request, gather::billed_counters};
use crate::{
    history::{History, KeyPeriod, Operation},
    surviving_history,
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct PeriodChecker;

impl Checker for PeriodChecker {
    fn promise(&self) -> &'static str {
        "G17"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, counters) = (Verdict::new(self.promise()), billed_counters(history));
        for counter in &counters {
            let wrong_sum = || counter.period_reads.iter().find_map(|(read, periods)| counter.wrong_sum(read, periods));
            if let Some(wrong) = wrong_sum().or_else(|| counter.wrong_credits()).or_else(|| counter.changed()) {
                verdict.violated(format!("{counter}: {wrong}"));
            }
        }
        unnotified(history, &counters).into_iter().for_each(|sentence| verdict.violated(sentence));
        check_notified_once(history, &counters, &mut verdict);
        verdict.judged("keys", counters.iter().filter(|counter| !counter.period_reads.is_empty()).count());
        verdict.judged("keys with credits", counters.iter().filter(|counter| !counter.purchases.is_empty()).count());
        verdict.truncated()
    }
}

/// Returns a sentence for each period that was read as final, and that no receiver has got yet.
pub fn unnotified_periods(history: &History) -> Vec<String> {
    unnotified(history, &billed_counters(&surviving_history(history)))
}

fn sum(periods: &[KeyPeriod], part: fn(&KeyPeriod) -> u64) -> u64 {
    periods.iter().map(part).sum()
}

impl Request<'_> {
    /// Returns the least and the most that this request has been charged when `read` takes effect.
    fn charged(&self, read: &Operation) -> (u64, u64) {
        let precedes = |operation: &Operation| operation.returned_us < read.invoked_us;
        if self.asked_us > read.returned_us || !self.may_be_taken && !self.may_be_held {
            return (0, 0);
        }
        let most = self.costs(read.returned_us).fold(0, u64::max);
        match self.settled().filter(|settlement| precedes(settlement.operation)) {
            Some(settlement) => (settlement.cost, settlement.cost),
            None if self.admitted.is_some_and(|it| precedes(it.operation)) => (self.least_cost(read.returned_us), most),
            None => (0, most),
        }
    }
}

impl Counter<'_> {
    fn wrong_sum(&self, read: &Operation, periods: &[KeyPeriod]) -> Option<String> {
        let (charged, at) = (sum(periods, |it| it.charged), seconds(read.returned_us));
        let bounds = self.requests.iter().map(|request| request.charged(read));
        let (least, most) = bounds.fold((0, 0), |(least, most), it| (least + it.0, most + it.1));
        if !(least..=most).contains(&charged) {
            return Some(format!("the periods at {at} add up to {charged}, although {least} to {most} were charged"));
        }
        // Only what calls cost beyond their estimates can be a debt.
        let beyond = |request: &Request<'_>| request.costs(read.returned_us).fold(0, u64::max) - request.charge.cost;
        let unpaid_max = self.greatest_limit() + self.requests.iter().map(beyond).sum::<u64>();
        periods.iter().find_map(|KeyPeriod { charged, prepaid, overage, .. }| match self.meter.overage {
            Some(cap) if *overage > cap => {
                Some(format!("a period at {at} has an overage of {overage}, where {cap} are allowed"))
            }
            _ if *charged > unpaid_max + prepaid + overage => {
                Some(format!("a period at {at} has {charged}, which nothing has paid for"))
            }
            _ => None,
        })
    }

    /// Compares the credits that are left or spent in the end with those that were added.
    fn wrong_credits(&self) -> Option<String> {
        let (_, periods) = self.period_reads.iter().rfind(|(read, _)| read.last)?;
        let left = self.readings.iter().rfind(|reading| reading.operation.last)?.count.credits;
        let added = |is_meant: fn(&Operation) -> bool| {
            let by_id = self.purchases.iter().filter(|(call, ..)| is_meant(call)).map(|(_, id, amount)| (id, amount));
            by_id.collect::<BTreeMap<_, _>>().into_values().sum::<u64>()
        };
        // The hold of a check that was not admitted may end between the two reads.
        let held: u64 =
            self.requests.iter().filter(|it| it.may_be_held && it.admitted.is_none()).map(|it| it.charge.cost).sum();
        let (least, most, found) =
            (added(|call| call.reply().is_some()), added(|_| true), left + sum(periods, |it| it.prepaid));
        (found + held < least || found > most + held)
            .then(|| format!("{found} credits are left or spent, although {least} to {most} were added"))
    }

    fn finals(&self) -> impl Iterator<Item = (&Operation, &KeyPeriod)> {
        self.period_reads
            .iter()
            .flat_map(|(read, periods)| periods.iter().filter(|it| it.is_final).map(move |it| (*read, it)))
    }

    fn changed(&self) -> Option<String> {
        self.finals().find_map(|(first, period)| {
            let mut later = self.period_reads.iter().filter(|(read, _)| first.returned_us < read.invoked_us);
            let (read, _) = later.find(|(_, periods)| !periods.contains(period))?;
            Some(format!(
                "a period that was final at {} has changed by {}",
                seconds(first.returned_us),
                seconds(read.returned_us)
            ))
        })
    }
}

/// Returns a violation for each key with a final period that no event announced. Periods that only the final reads
/// found are skipped, because the run doesn't wait for their events.
fn unnotified(history: &History, counters: &[Counter<'_>]) -> Vec<String> {
    let untold = |counter: &Counter<'_>| {
        let event: Vec<_> =
            history.closed.iter().filter(|it| (&*it.policy, &*it.key) == (counter.policy, counter.key)).collect();
        let (read, _) =
            counter.finals().find(|(read, period)| !read.last && event.iter().all(|it| it.period != **period))?;
        Some(format!("{counter}: a period was final at {}, and never told with that count", seconds(read.returned_us)))
    };
    counters.iter().filter_map(untold).collect()
}

/// Checks that each closed period is announced by only one message, with the stored count. That message may be
/// redelivered, and one that a restore has lost may be published again with another id.
fn check_notified_once(history: &History, counters: &[Counter<'_>], verdict: &mut Verdict) {
    let may_be_lost = |us: u64| history.restores.iter().any(|it| (it.backup_from_us..=it.at_us).contains(&us));
    let mut first_events = HashMap::new();
    for event in history.closed.iter().filter(|event| !may_be_lost(event.at_us)) {
        let (name, at) = ((event.policy.as_str(), event.key.as_str()), seconds(event.at_us));
        let first = *first_events.entry((name, event.period.start_ms)).or_insert(event);
        if first.message_id != event.message_id {
            verdict.violated(format!(
                "{}/{}: a period was told at {} and at {at}",
                name.0,
                name.1,
                seconds(first.at_us)
            ));
        }
        let Some(counter) = counters.iter().find(|counter| (counter.policy, counter.key) == name) else { continue };
        if counter
            .period_reads
            .iter()
            .any(|(read, periods)| event.at_us < read.invoked_us && !periods.contains(&event.period))
        {
            verdict.violated(format!("{counter}: the period that was told at {at} is not kept with that count"));
        }
    }
    verdict.judged("periods told", first_events.len());
}
