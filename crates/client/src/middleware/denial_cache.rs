//! A short-lived cache of denials. When the nodes keep denying the same check, the middleware reuses the denial for a
//! moment, so that a flood on one key costs few calls. The cache never admits a request.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::{Answer, FAKE_HEADER};

/// The number of consecutive denials within [`STREAK_WITHIN`] after which the last one is cached.
const STREAK_MIN: u32 = 10;
const STREAK_WITHIN: Duration = Duration::from_secs(1);
/// The longest time that a denial is cached. It is never cached beyond its retry time.
const CACHE_TTL: Duration = Duration::from_millis(100);
/// The most checks that are tracked. When the map is full, it is cleared.
const STREAKS_MAX: usize = 1_000;

/// The streaks of denials, keyed by the body of their check.
#[derive(Default)]
pub(super) struct DenialCache(HashMap<String, DenialStreak>);

struct DenialStreak {
    begun: Instant,
    length: u32,
    /// The cached denial, and when it expires.
    cached: Option<(Answer, Instant)>,
}

impl DenialCache {
    pub(super) fn cached_denial(&self, check: &str, now: Instant) -> Option<Answer> {
        let (answer, until) = self.0.get(check)?.cached.as_ref()?;
        (now < *until).then(|| answer.clone())
    }

    /// Records a node's response to a check that was sent at `sent_at`.
    pub(super) fn record(&mut self, check: String, answer: &Answer, sent_at: Instant, now: Instant) {
        let decision = (answer.status == 429 && !answer.headers.contains_key(FAKE_HEADER))
            .then(|| answer.parse_decision())
            .flatten();
        let Some(decision) = decision.filter(|it| it.results.iter().all(|result| result.degraded.is_none())) else {
            self.0.remove(&check);
            return;
        };
        if self.0.len() >= STREAKS_MAX && !self.0.contains_key(&check) {
            self.0.clear();
        }
        let new = || DenialStreak { begun: now, length: 0, cached: None };
        let streak = self.0.entry(check).or_insert_with(new);
        if now.duration_since(streak.begun) > STREAK_WITHIN {
            *streak = new();
        }
        streak.length += 1;
        if streak.length >= STREAK_MIN {
            let wait_end = decision.retry_after.and_then(|wait| sent_at.checked_add(wait));
            let until = wait_end.map_or(now + CACHE_TTL, |end| end.min(now + CACHE_TTL));
            streak.cached = Some((answer.clone(), until));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, wait_ms: u64) -> Answer {
        let body = format!(r#"{{"results": [{{"allowed": {}, "retry_after_ms": {wait_ms}}}]}}"#, status == 200);
        Answer { status, headers: Default::default(), body }
    }

    #[test]
    fn denial_is_cached_after_ten_in_a_second_and_never_beyond_its_retry_time() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        // Each case has the response statuses, the time between them, their retry time, and how long the last one is
        // cached.
        for (statuses, every_ms, wait_ms, repeated_ms) in [
            (vec![429; 10], 1, 5_000, 100),
            (vec![429; 10], 1, 30, 30),
            (vec![429; 9], 1, 5_000, 0),
            (vec![429; 10], 120, 5_000, 0),
            ([vec![429; 10], vec![200], vec![429; 9]].concat(), 1, 5_000, 0),
        ] {
            let (mut refusals, mut now_ms) = (DenialCache::default(), 0);
            for status in &statuses {
                now_ms += every_ms;
                refusals.record("a".to_owned(), &answer(*status, wait_ms), at(now_ms), at(now_ms));
            }
            let cached = (now_ms..now_ms + 200).filter(|ms| refusals.cached_denial("a", at(*ms)).is_some());
            assert_eq!(cached.count(), repeated_ms, "{statuses:?} every {every_ms} ms");
        }
    }

    #[test]
    fn denial_cache_size_is_bounded() {
        let (mut refusals, now) = (DenialCache::default(), Instant::now());
        (0..3 * STREAKS_MAX).for_each(|key| refusals.record(key.to_string(), &answer(429, 1), now, now));
        assert!(refusals.0.len() <= STREAKS_MAX);
    }
}
