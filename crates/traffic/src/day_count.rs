//! Counts the denials of one key over the last day, in time slots of an hour.

use crate::REFUSALS_KEPT_MS;

const SLOT_MS: u64 = 3_600_000;

#[derive(Debug, Default)]
pub(crate) struct DayCount {
    /// The slots that have denials, oldest first.
    slots: Box<[Slot]>,
    pub(crate) last_ms: u64,
}

/// The denials in the hour that begins with the one at `first_ms`.
#[derive(Debug, Clone, Copy)]
struct Slot {
    first_ms: u64,
    count: u64,
}

pub(crate) fn is_recent(at_ms: u64, now_ms: u64) -> bool {
    at_ms > now_ms.saturating_sub(REFUSALS_KEPT_MS)
}

impl DayCount {
    pub(crate) fn record(&mut self, now_ms: u64) {
        // Denials may be recorded out of order, so compare the absolute difference of the times.
        if let Some(slot) = self.slots.last_mut().filter(|slot| slot.first_ms.abs_diff(now_ms) < SLOT_MS) {
            (slot.first_ms, slot.count) = (slot.first_ms.min(now_ms), slot.count + 1);
            self.last_ms = self.last_ms.max(now_ms);
            return;
        }
        // Drop old slots, and future ones, which exist if the clock was set back.
        let kept = self.slots.iter().filter(|slot| is_recent(slot.first_ms, now_ms) && slot.first_ms < now_ms);
        self.slots = kept.copied().chain([Slot { first_ms: now_ms, count: 1 }]).collect();
        self.last_ms = now_ms;
    }

    /// Returns the number of denials that certainly lie in the last day, and the time of the first of them. A slot that
    /// began before that day is left out, except for the key's last denial, whose time is known.
    pub(crate) fn count_and_first_ms(&self, now_ms: u64) -> Option<(u64, u64)> {
        let recent = self.slots.iter().filter(|slot| is_recent(slot.first_ms, now_ms));
        let first_ms = recent.clone().next().map_or(self.last_ms, |slot| slot.first_ms);
        is_recent(self.last_ms, now_ms).then(|| (recent.map(|slot| slot.count).sum::<u64>().max(1), first_ms))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: u64 = 1_800_000_000_000;

    #[test]
    fn count_has_no_denial_older_than_a_day_and_all_of_the_last_23_hours() {
        for step_ms in [61_000, SLOT_MS - 1, SLOT_MS, 7 * SLOT_MS, 23 * SLOT_MS, 25 * SLOT_MS] {
            let (mut day, mut times) = (DayCount::default(), Vec::new());
            for at_ms in (AT..AT + 4 * REFUSALS_KEPT_MS).step_by(step_ms as usize) {
                day.record(at_ms);
                times.push(at_ms);
                assert!(day.slots.len() <= 24);
                for now_ms in [0, SLOT_MS / 2, REFUSALS_KEPT_MS - 1, REFUSALS_KEPT_MS].map(|later| at_ms + later) {
                    let within = |span_ms| (times.len() - times.partition_point(|at| at + span_ms <= now_ms)) as u64;
                    let (count, first_ms) = day.count_and_first_ms(now_ms).unwrap_or((0, now_ms));
                    assert!((within(23 * SLOT_MS)..=within(24 * SLOT_MS)).contains(&count), "{step_ms} {now_ms}");
                    assert_eq!(count, within(now_ms - first_ms + 1));
                    assert_eq!(count > 0, is_recent(at_ms, now_ms));
                }
            }
        }
    }

    #[test]
    fn denials_from_the_future_are_dropped_when_the_clock_is_set_back() {
        let mut day = DayCount::default();
        [AT, AT + 5 * SLOT_MS, AT + 2 * SLOT_MS].into_iter().for_each(|at_ms| day.record(at_ms));
        assert_eq!((day.count_and_first_ms(AT + 2 * SLOT_MS), day.last_ms), (Some((2, AT)), AT + 2 * SLOT_MS));
    }
}
