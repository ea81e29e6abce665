//! The node-wide limit on concurrent delivery attempts, with smaller limits for failing and untested endpoints (a
//! bulkhead).

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::bounds::{LARGE_PAYLOAD_BYTES, PAYLOAD_BYTES_MAX};

/// The health class of an endpoint, judged by its recent attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndpointHealth {
    /// Recent attempts have succeeded.
    Healthy,
    /// There was no attempt yet, or none for a while.
    Unknown,
    Failing,
}

impl EndpointHealth {
    pub(crate) const ALL: [EndpointHealth; 3] =
        [EndpointHealth::Healthy, EndpointHealth::Unknown, EndpointHealth::Failing];
}

/// The node's permits for concurrent attempts. Failing endpoints may hold at most half of them, and together with
/// unknown ones three quarters. So each health class has some permits that the worse classes can't take.
pub(crate) struct AttemptPermits {
    /// Three nested limits: for failing endpoints, for failing and unknown ones together, and for all endpoints.
    semaphores: [Arc<Semaphore>; 3],
    /// How many attempts in flight are not the only one of their endpoint, and the limit on that.
    further: AtomicUsize,
    further_max: usize,
    /// The bytes of all payloads in flight.
    payload_bytes: Arc<AtomicUsize>,
    /// Allows one payload of more than [`LARGE_PAYLOAD_BYTES`] to be read and signed at a time.
    large_payload: Semaphore,
}

/// A number of attempts, and the total size of their payloads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct InFlight {
    pub attempts: usize,
    pub payload_bytes: usize,
}

/// A permit for one attempt, which is released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    _parts: Vec<OwnedSemaphorePermit>,
}

impl AttemptPermits {
    pub(crate) fn new(in_flight_max: usize) -> AttemptPermits {
        let all = in_flight_max.clamp(4, Semaphore::MAX_PERMITS);
        let semaphores = [all / 2, all - all / 4, all].map(|permits| Arc::new(Semaphore::new(permits)));
        let (further, further_max) = (AtomicUsize::new(0), all / 2);
        AttemptPermits {
            semaphores,
            further,
            further_max,
            payload_bytes: Arc::default(),
            large_payload: Semaphore::new(1),
        }
    }

    /// Returns how many more attempts may start to endpoints that have one in flight already. The last quarter is for
    /// responsive ones, so that receivers which hang don't cut the others down to one attempt at a time.
    pub(crate) fn further_available(&self, is_responsive: bool) -> usize {
        let reserved = if is_responsive { 0 } else { self.further_max / 4 };
        self.further_max.saturating_sub(reserved + self.further.load(Relaxed))
    }

    /// Records a change in the number of an endpoint's attempts in flight.
    pub(crate) fn count_further(&self, before: usize, after: usize) {
        if before.max(after) > 1 {
            self.further.fetch_add(after.saturating_sub(1).wrapping_sub(before.saturating_sub(1)), Relaxed);
        }
    }

    /// Returns the capacity that is still available to endpoints of this health class and the worse ones together.
    pub(crate) fn available(&self, health: EndpointHealth) -> InFlight {
        let bytes_max = match health {
            EndpointHealth::Healthy => PAYLOAD_BYTES_MAX,
            EndpointHealth::Unknown => PAYLOAD_BYTES_MAX - PAYLOAD_BYTES_MAX / 4,
            EndpointHealth::Failing => PAYLOAD_BYTES_MAX / 2,
        };
        InFlight {
            attempts: self.semaphores_for(health)[0].available_permits(),
            payload_bytes: bytes_max.saturating_sub(self.payload_bytes.load(Relaxed)),
        }
    }

    pub(crate) fn try_acquire(&self, health: EndpointHealth) -> Option<Permit> {
        let take = |semaphore: &Arc<Semaphore>| semaphore.clone().try_acquire_owned().ok();
        let parts: Option<Vec<_>> = self.semaphores_for(health).iter().map(take).collect();
        parts.map(|parts| Permit { _parts: parts })
    }

    /// Waits for a permit.
    pub(crate) async fn acquire(&self, health: EndpointHealth) -> Permit {
        let mut parts = Vec::with_capacity(3);
        // Always acquire in the same order, to avoid deadlock.
        for semaphore in self.semaphores_for(health) {
            parts.push(semaphore.clone().acquire_owned().await.expect("the semaphores are never closed"));
        }
        Permit { _parts: parts }
    }

    /// Waits until a payload of this size may be read and signed. The caller holds the returned permit while doing so.
    pub(crate) async fn acquire_for_signing(&self, payload_bytes: usize) -> Option<SemaphorePermit<'_>> {
        if payload_bytes <= LARGE_PAYLOAD_BYTES {
            return None;
        }
        Some(self.large_payload.acquire().await.expect("the semaphore is never closed"))
    }

    /// Counts the payload as in flight until the result is dropped.
    pub(crate) fn track_payload(&self, bytes: usize) -> PayloadBytesGuard {
        self.payload_bytes.fetch_add(bytes, Relaxed);
        PayloadBytesGuard { all: self.payload_bytes.clone(), bytes }
    }

    /// Returns the semaphores that an endpoint of this health must acquire. The last one is shared by all endpoints.
    fn semaphores_for(&self, health: EndpointHealth) -> &[Arc<Semaphore>] {
        match health {
            EndpointHealth::Healthy => &self.semaphores[2..],
            EndpointHealth::Unknown => &self.semaphores[1..],
            EndpointHealth::Failing => &self.semaphores[..],
        }
    }
}

pub(crate) struct PayloadBytesGuard {
    all: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for PayloadBytesGuard {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn each_health_class_has_reserved_permits_and_dropped_permits_are_released() {
        let permits = AttemptPermits::new(8);
        let all_of = |health| std::iter::from_fn(|| permits.try_acquire(health)).collect::<Vec<Permit>>();
        let left = || EndpointHealth::ALL.map(|health| permits.available(health).attempts);
        assert_eq!(left(), [8, 6, 4]);
        let failing = all_of(EndpointHealth::Failing);
        let unknown = all_of(EndpointHealth::Unknown);
        let proven = all_of(EndpointHealth::Healthy);
        assert_eq!((failing.len(), unknown.len(), proven.len(), left()), (4, 2, 2, [0; 3]));
        drop(proven);
        assert!(
            permits.try_acquire(EndpointHealth::Failing).is_none()
                && permits.try_acquire(EndpointHealth::Unknown).is_none()
        );
        drop(failing);
        assert_eq!(all_of(EndpointHealth::Unknown).len(), 4);
    }

    #[test]
    fn large_payloads_are_prepared_one_at_a_time_without_blocking_small_ones() {
        let permits = AttemptPermits::new(8);
        let turn = |bytes| permits.acquire_for_signing(bytes).now_or_never();
        let first = turn(LARGE_PAYLOAD_BYTES + 1).expect("nobody else has it");
        assert!(turn(LARGE_PAYLOAD_BYTES + 1).is_none());
        assert!(turn(LARGE_PAYLOAD_BYTES).is_some());
        drop(first);
        assert!(turn(LARGE_PAYLOAD_BYTES + 1).is_some());
    }

    #[test]
    fn large_payloads_to_failing_endpoints_leave_capacity_for_others() {
        let permits = AttemptPermits::new(8);
        let left = || EndpointHealth::ALL.map(|health| permits.available(health).payload_bytes * 4 / PAYLOAD_BYTES_MAX);
        let half = permits.track_payload(PAYLOAD_BYTES_MAX / 2);
        assert_eq!(left(), [2, 1, 0]);
        let rest = permits.track_payload(PAYLOAD_BYTES_MAX / 2);
        assert_eq!(left(), [0; 3]);
        drop((half, rest));
        assert_eq!(left(), [4, 3, 2]);
    }
}
