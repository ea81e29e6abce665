//! Rate-limits invalid API tokens by client address. Valid tokens are not counted, so no number of guesses can lock one
//! out.

use std::{
    array,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use crate::{
    bounds::{AUTH_FAILURE_REFILL_INTERVAL, AUTH_FAILURES_BURST},
    client::client_network,
};

/// The size of the table into which addresses are hashed. After a collision, the worst case is that a client with an
/// invalid token waits because of another client.
const SLOTS: usize = 4_096;

/// The minimum interval between warnings, so that a client that guesses from many addresses can't flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub struct AuthFailureLimiter {
    start: Instant,
    /// For each slot, the time at which its addresses have their full burst again, in microseconds since `start`.
    refilled_at_us: Box<[AtomicU64; SLOTS]>,
    hasher: RandomState,
    /// The earliest time for the next warning, in microseconds since `start`.
    next_warning_us: AtomicU64,
}

/// The error for an address that has sent too many invalid tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Throttled {
    /// How long the address should wait before it tries another token.
    pub wait: Duration,
    /// Whether to log a warning about the address. Warnings are rate-limited.
    pub should_warn: bool,
}

impl AuthFailureLimiter {
    pub fn new(start: Instant) -> AuthFailureLimiter {
        AuthFailureLimiter {
            start,
            refilled_at_us: Box::new(array::from_fn(|_| AtomicU64::new(0))),
            hasher: RandomState::new(),
            next_warning_us: AtomicU64::new(0),
        }
    }

    /// Counts an invalid token. Returns an error if the address has sent too many.
    pub fn record_failure(&self, client: IpAddr, now: Instant) -> Result<(), Throttled> {
        let now_us = micros(now.saturating_duration_since(self.start));
        let (each_us, most_us) =
            (micros(AUTH_FAILURE_REFILL_INTERVAL), micros(AUTH_FAILURE_REFILL_INTERVAL * AUTH_FAILURES_BURST));
        let slot = &self.refilled_at_us[self.hasher.hash_one(client_network(client)) as usize % SLOTS];
        let counted = slot.try_update(Ordering::Relaxed, Ordering::Relaxed, |refilled_at_us| {
            let next_us = refilled_at_us.max(now_us) + each_us;
            (next_us <= now_us + most_us).then_some(next_us)
        });
        let Err(refilled_at_us) = counted else { return Ok(()) };
        let should_warn = self.next_warning_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |next_warning_us| {
            (next_warning_us <= now_us).then_some(now_us + micros(WARNING_INTERVAL))
        });
        let wait = Duration::from_micros(refilled_at_us + each_us - now_us - most_us);
        Err(Throttled { wait, should_warn: should_warn.is_ok() })
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends an invalid token, and returns how long the client is told to wait.
    fn wait(wrong_tokens: &AuthFailureLimiter, client: IpAddr, now: Instant) -> Option<Duration> {
        wrong_tokens.record_failure(client, now).err().map(|throttled| throttled.wait)
    }

    #[test]
    fn tries_refill_at_a_fixed_rate_regardless_of_rejected_attempts() {
        let start = Instant::now();
        let wrong_tokens = AuthFailureLimiter::new(start);
        let client = IpAddr::from([192, 0, 2, 1]);
        for _ in 0..AUTH_FAILURES_BURST {
            assert_eq!(wrong_tokens.record_failure(client, start), Ok(()));
        }
        let throttled = |should_warn| Err(Throttled { wait: AUTH_FAILURE_REFILL_INTERVAL, should_warn });
        assert_eq!(wrong_tokens.record_failure(client, start), throttled(true));
        for _ in 0..1_000 {
            assert_eq!(wrong_tokens.record_failure(client, start), throttled(false), "it was told a moment ago");
        }
        let later = start + AUTH_FAILURE_REFILL_INTERVAL;
        assert_eq!(wrong_tokens.record_failure(client, later), Ok(()));
        assert_eq!(wrong_tokens.record_failure(client, later), throttled(false));
        assert_eq!(wrong_tokens.record_failure(client, start + WARNING_INTERVAL * 100), Ok(()));
    }

    #[test]
    fn each_ipv6_64_network_counts_as_one_client() {
        let now = Instant::now();
        let wrong_tokens = AuthFailureLimiter::new(now);
        for host in 0..AUTH_FAILURES_BURST as u16 {
            assert_eq!(wait(&wrong_tokens, IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, host]), now), None);
        }
        assert!(wait(&wrong_tokens, IpAddr::from([0x2001, 0xdb8, 0, 0, 9, 9, 9, 9]), now).is_some());
        // Some of the other networks may hash to the same slot.
        let others = (1..9).map(|subnet| IpAddr::from([0x2001, 0xdb8, 0, subnet, 9, 9, 9, 9]));
        assert!(others.filter(|other| wait(&wrong_tokens, *other, now).is_none()).count() > 4);
    }
}
