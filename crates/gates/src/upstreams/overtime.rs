//! Lets an upstream call with an idempotency key outlast its timeout. The client gets its 504, but the gate listens on
//! and stores a late response, so that no person has to find out whether the work was done.

use std::{
    pin::pin,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use onceward_http::call::attach_permit;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::budget::{MemoryReservation, ResponseMemoryBudget};
use crate::bounds::OVERTIME_MAX;

/// A node's bounds for calls in overtime. They may be half of its open calls, so that an upstream that hangs leaves
/// the rest to new requests.
#[derive(Clone)]
pub struct OvertimeBudget {
    calls: Arc<Semaphore>,
    responses: Arc<ResponseMemoryBudget>,
}

/// The overtime of one call. It begins at the call's first timeout, if the request has been sent and the node has
/// capacity then.
pub struct Overtime {
    budget: OvertimeBudget,
    account: String,
    grant: OnceLock<Option<Grant>>,
    begun: CancellationToken,
    /// The request's body holds a second reference until it is sent.
    unsent: Arc<()>,
}

struct Grant {
    ends_at: Instant,
    _call: OwnedSemaphorePermit,
    _memory: MemoryReservation,
}

/// A timeout of an upstream call, which its overtime prolongs for as long as that exists.
#[derive(Clone)]
pub struct CallTimeout {
    pub duration: Duration,
    overtime: Weak<Overtime>,
}

impl OvertimeBudget {
    pub fn new(open_calls_max: usize, responses: Arc<ResponseMemoryBudget>) -> OvertimeBudget {
        OvertimeBudget { calls: Arc::new(Semaphore::new(open_calls_max / 2)), responses }
    }

    pub fn for_call(&self, account: &str) -> Arc<Overtime> {
        let (grant, begun) = (OnceLock::new(), CancellationToken::new());
        Arc::new(Overtime { budget: self.clone(), account: account.to_owned(), grant, begun, unsent: Arc::default() })
    }
}

impl Overtime {
    /// Returns the request's body, which prevents overtime until it is dropped. It counts against the node's budget for
    /// large bodies, which an upstream that reads nothing would otherwise use up.
    pub fn require_sent(&self, body: Bytes) -> Bytes {
        attach_permit(body, self.unsent.clone())
    }

    /// Runs `work`, and calls `on_begin` if the overtime begins meanwhile, or has begun.
    pub async fn watch<T>(&self, work: impl Future<Output = T>, on_begin: impl FnOnce()) -> T {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            () = self.begun.cancelled() => on_begin(),
            done = &mut work => return done,
        }
        work.await
    }

    pub fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// Begins the overtime unless it has begun, and returns its end. Returns `None` if the call gets none.
    fn begin(&self) -> Option<Instant> {
        let grant = self.grant.get_or_init(|| {
            if Arc::strong_count(&self.unsent) > 1 {
                return None;
            }
            let _call = self.budget.calls.clone().try_acquire_owned().ok()?;
            let _memory = self.budget.responses.reserve(&self.account)?;
            self.begun.cancel();
            Some(Grant { ends_at: Instant::now() + OVERTIME_MAX, _call, _memory })
        });
        grant.as_ref().map(|grant| grant.ends_at)
    }
}

impl CallTimeout {
    pub fn with_overtime(duration: Duration, overtime: &Arc<Overtime>) -> CallTimeout {
        CallTimeout { duration, overtime: Arc::downgrade(overtime) }
    }

    /// Completes when the timeout and any overtime are over.
    pub async fn elapse(self) {
        sleep(self.duration).await;
        self.spend_overtime().await;
    }

    /// Completes when the overtime is over, or at once if there is none. Call it when the timeout has passed.
    pub async fn spend_overtime(&self) {
        if let Some(end) = self.overtime.upgrade().and_then(|overtime| overtime.begin()) {
            sleep_until(end).await;
        }
    }
}

impl From<Duration> for CallTimeout {
    fn from(duration: Duration) -> CallTimeout {
        CallTimeout { duration, overtime: Weak::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    async fn time_of(overtime: &Arc<Overtime>) -> Duration {
        let began = Instant::now();
        CallTimeout::with_overtime(TIMEOUT, overtime).elapse().await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_has_one_overtime_for_all_its_timeouts() {
        let overtime = OvertimeBudget::new(2, ResponseMemoryBudget::new(1 << 30)).for_call("ann");
        let (began, mut told_after) = (Instant::now(), None);
        let took = overtime.watch(time_of(&overtime), || told_after = Some(began.elapsed())).await;
        assert_eq!((told_after, took), (Some(TIMEOUT), TIMEOUT + OVERTIME_MAX));
        assert_eq!(time_of(&overtime).await, TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_whose_body_is_not_sent_gets_no_overtime() {
        let budget = OvertimeBudget::new(4, ResponseMemoryBudget::new(1 << 30));
        let [sent, unsent] = ["ann"; 2].map(|account| budget.for_call(account));
        drop(sent.require_sent(Bytes::from_static(b"{}")));
        let _body = unsent.require_sent(Bytes::from_static(b"{}"));
        assert_eq!([time_of(&sent).await, time_of(&unsent).await], [TIMEOUT + OVERTIME_MAX, TIMEOUT]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_half_of_the_open_calls_get_overtime() {
        let budget = OvertimeBudget::new(2, ResponseMemoryBudget::new(1 << 30));
        let [first, second, third] = ["ann"; 3].map(|account| budget.for_call(account));
        assert_eq!([time_of(&first).await, time_of(&second).await], [TIMEOUT + OVERTIME_MAX, TIMEOUT]);
        drop(first);
        assert_eq!(time_of(&third).await, TIMEOUT + OVERTIME_MAX);
    }
}
