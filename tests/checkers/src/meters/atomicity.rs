//! G11: a check of several quotas takes all or nothing, also if it gets no answer. This judges the keys that only one
//! check has used. Once one of them shows its cost as used, every other one shows its own as used or reserved.

use std::collections::HashMap;

use super::{Counter, Reading, gather::counters};
use crate::{
    history::{History, MeterKind, Operation},
    time::seconds,
    verdict::Verdict,
};

/// A client repeats a check within this time.
const RETRY_WINDOW_US: u64 = 10_000_000;

pub(crate) fn check_all_or_nothing(history: &History, verdict: &mut Verdict) {
    let counters = counters(history);
    let mut checks: HashMap<(u64, u64), Vec<&Counter<'_>>> = HashMap::new();
    for counter in counters.iter().filter(|it| it.meter.kind == MeterKind::Month && !it.meter.is_lenient) {
        if let [request] = &counter.requests[..]
            && !request.charge.reserve
            && !overlaps_backup(history, request.first)
        {
            checks.entry((request.asked_us, request.first.process)).or_default().push(counter);
        }
    }
    let mut checks: Vec<_> = checks.into_iter().filter(|(_, parts)| parts.len() > 1).collect();
    checks.sort_unstable_by_key(|(name, _)| *name);
    for (_, parts) in &checks {
        let used = parts.iter().flat_map(|part| part.readings.iter().map(move |reading| (part, reading)));
        let Some((taken, first)) = used.filter(|(_, it)| it.count.used > 0).min_by_key(|(_, it)| it.until_us()) else {
            continue;
        };
        if let Some((part, reading)) = parts.iter().find_map(|part| Some((part, part.untaken_after(first)?))) {
            let (taken_at, untaken_at) = (seconds(first.until_us()), seconds(reading.until_us()));
            verdict.violated(format!(
                "a check has taken from {taken} by {taken_at}, and nothing from {part} at {untaken_at}"
            ));
        }
    }
    verdict.judged("checks of several quotas", checks.len());
}

/// Returns whether the check may have overlapped with a backup. A backup reads one shard after the other, so it may
/// contain only a part of such a check.
fn overlaps_backup(history: &History, check: &Operation) -> bool {
    history
        .restores
        .iter()
        .any(|it| check.invoked_us <= it.formed_us && it.backup_from_us <= check.returned_us + RETRY_WINDOW_US)
}

impl Counter<'_> {
    /// Returns a reading after `taken` that shows no usage, in a period that had begun before the check.
    fn untaken_after(&self, taken: &Reading<'_>) -> Option<&Reading<'_>> {
        let before = self.readings.iter().rfind(|it| it.until_us() < self.requests[0].asked_us)?;
        self.readings.iter().find(|it| {
            taken.until_us() < it.from_us
                && it.count.period_ms == before.count.period_ms
                && it.count.used + it.count.reserved == 0
        })
    }
}
