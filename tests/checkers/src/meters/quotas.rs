//! G13: in each period a key is admitted at most its quota, and a crash changes no count. A period begins only when a
//! majority of wall clocks says so, and never goes back. Each threshold is notified once for each key and period, and
//! again only under a higher limit.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{Counter, Reading, counts, gather::counters};
use crate::{
    bounds::DRIFT_PERCENT,
    history::{History, MeterKind, Threshold},
    surviving_history,
    time::seconds,
    verdict::{Checker, Verdict},
};

/// The system's clock may be corrected by this much during a run.
const CORRECTION_MS: u64 = 1_000;

pub struct QuotaChecker;

impl Checker for QuotaChecker {
    fn promise(&self) -> &'static str {
        "G13"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut verdict, mut counters) = (Verdict::new(self.promise()), quotas(history));
        for counter in &counters {
            let wrong = |reading| too_early(history, reading).or_else(|| counter.goes_back(reading));
            if let Some(wrong) = counter.readings.iter().find_map(wrong) {
                verdict.violated(format!("{counter}: {wrong}"));
            }
        }
        verdict.judged("keys in several periods", counters.iter().filter(|it| it.periods().len() > 1).count());
        unnotified(history, &counters).into_iter().for_each(|sentence| verdict.violated(sentence));
        check_notified_once(history, &mut verdict);
        counters.retain(|counter| !counter.has_leases());
        counts::judge(&counters, &mut verdict);
        verdict.truncated()
    }
}

/// Counts the periods that answers have shown.
pub fn periods_seen(history: &History) -> usize {
    quotas(history).iter().flat_map(Counter::periods).collect::<BTreeSet<_>>().len()
}

/// Returns a sentence for each threshold that was reached, and that no receiver has got yet.
pub fn unnotified_thresholds(history: &History) -> Vec<String> {
    unnotified(history, &quotas(&surviving_history(history)))
}

fn quotas(history: &History) -> Vec<Counter<'_>> {
    counters(history).into_iter().filter(|counter| counter.meter.kind == MeterKind::Month).collect()
}

/// Reports a period that began before two nodes' wall clocks can have reached its start. Every majority has at least
/// two nodes, except in a restored cluster, which begins with one.
fn too_early(history: &History, reading: &Reading<'_>) -> Option<String> {
    let until_us = reading.until_us();
    let mut reached_ms: BTreeMap<u16, u64> = BTreeMap::new();
    for clock in history.wall_clocks.iter().filter(|clock| clock.at_us <= until_us) {
        let passed_ms = (until_us - clock.at_us) * (100 + DRIFT_PERCENT) / 100 / 1_000;
        let reached_ms = reached_ms.entry(clock.node).or_default();
        *reached_ms = (*reached_ms).max(clock.wall_ms + passed_ms + CORRECTION_MS);
    }
    let mut reached_ms: Vec<u64> = reached_ms.into_values().collect();
    reached_ms.sort_unstable();
    let date_ms = reached_ms.into_iter().nth_back(usize::from(history.restores_before(until_us) == 0))?;
    let early_ms = reading.count.period_ms?.checked_sub(date_ms)?;
    Some(format!("the period at {} has begun {early_ms} ms before a majority of clocks says so", seconds(until_us)))
}

impl Counter<'_> {
    fn periods(&self) -> BTreeSet<u64> {
        self.readings.iter().filter_map(|reading| reading.count.period_ms).collect()
    }

    /// Reports a reading whose period is older than that of an earlier admission. Only an admission binds later
    /// responses, because a read leaves no date in the log.
    fn goes_back(&self, reading: &Reading<'_>) -> Option<String> {
        let mut admissions = self.requests.iter().filter_map(|request| request.admitted);
        let earlier =
            admissions.find(|it| reading.follows(it.operation) && it.count.period_ms > reading.count.period_ms)?;
        Some(format!("the period at {} is before that at {}", seconds(reading.until_us()), seconds(earlier.until_us())))
    }
}

fn name(event: &Threshold) -> (&str, &str, u64, u64, Option<u64>) {
    (&event.policy, &event.key, event.period_ms, event.percent, event.limit)
}

fn unnotified(history: &History, counters: &[Counter<'_>]) -> Vec<String> {
    // For each threshold, the highest limit under which it was notified.
    let mut known = BTreeMap::new();
    for (policy, key, period_ms, percent, limit) in history.thresholds.iter().map(name) {
        let highest = known.entry((policy, key, period_ms, percent)).or_insert(0);
        *highest = limit.unwrap_or(u64::MAX).max(*highest);
    }
    let mut untold = Vec::new();
    for counter in counters {
        for admission in counter.requests.iter().filter_map(|request| request.admitted) {
            let (count, at) = (admission.count, seconds(admission.until_us()));
            for &percent in counter.meter.notify_at.iter().filter(|&percent| count.used * 100 >= percent * count.limit)
            {
                let highest =
                    known.entry((counter.policy, counter.key, count.period_ms.unwrap_or(0), percent)).or_insert(0);
                if *highest < count.limit {
                    *highest = count.limit;
                    untold.push(format!("{counter}: {percent} % were reached at {at}, and never told"));
                }
            }
        }
    }
    untold
}

/// Checks that each threshold is notified by only one message. That message may be redelivered, and one that a restore
/// has lost may be published again with another id.
fn check_notified_once(history: &History, verdict: &mut Verdict) {
    let may_be_lost = |us: u64| history.restores.iter().any(|it| (it.backup_from_us..=it.at_us).contains(&us));
    let (mut by_name, mut by_id) = (HashMap::new(), HashMap::new());
    for event in history.thresholds.iter().filter(|event| !may_be_lost(event.at_us)) {
        let Threshold { policy, key, percent, message_id, .. } = event;
        let (first, at) = (*by_name.entry(name(event)).or_insert(event), seconds(event.at_us));
        if first.message_id != *message_id {
            verdict.violated(format!("{policy}/{key}: {percent} % were told at {} and at {at}", seconds(first.at_us)));
        }
        if *by_id.entry(message_id).or_insert(name(event)) != name(event) {
            verdict.violated(format!("{policy}/{key}: {percent} % were told at {at} with the id of another message"));
        }
    }
    verdict.judged("thresholds told", by_name.len());
}
