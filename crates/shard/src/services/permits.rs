//! Limits how many calls with large responses a node makes at once, and shares that limit fairly among accounts.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::Hash,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};

use crate::protocol::outcome::NotApplied;

/// The most calls of one account that may hold or wait for a permit. Further ones are refused, so that one account
/// can't use up all the HTTP port's request slots.
const CALLS_MAX: usize = 512;

pub(crate) struct FairSemaphore<Account: Eq + Hash + Clone> {
    all: Semaphore,
    /// The most permits that one account may hold at once.
    per_account: usize,
    accounts: Mutex<HashMap<Account, AccountSemaphore>>,
}

/// One account's own semaphore, and the number of its calls that hold or wait for a permit.
struct AccountSemaphore {
    permits: Arc<Semaphore>,
    number: usize,
}

/// The permit to make one call with a large response. It is released when dropped.
pub(crate) struct FairPermit<'p, Account: Eq + Hash + Clone> {
    _of_all: SemaphorePermit<'p>,
    _own: OwnedSemaphorePermit,
    _call: CallGuard<'p, Account>,
}

struct CallGuard<'p, Account: Eq + Hash + Clone> {
    permits: &'p FairSemaphore<Account>,
    account: Account,
}

impl<Account: Eq + Hash + Clone> FairSemaphore<Account> {
    pub(crate) fn new(all: usize, per_account: usize) -> Self {
        FairSemaphore { all: Semaphore::new(all), per_account, accounts: Mutex::default() }
    }

    /// Waits for a permit until `deadline`. A call first queues behind those of its own account, and only then for the
    /// shared limit.
    pub(crate) async fn acquire(
        &self,
        account: Account,
        deadline: Instant,
    ) -> Result<FairPermit<'_, Account>, NotApplied> {
        let (call, own) = self.register_call(account)?;
        let waiting = async {
            let own = own.acquire_owned().await.expect("nobody closes it");
            FairPermit { _of_all: self.all.acquire().await.expect("nobody closes it"), _own: own, _call: call }
        };
        timeout_at(deadline, waiting).await.map_err(|_| NotApplied::Overloaded)
    }

    fn register_call(&self, account: Account) -> Result<(CallGuard<'_, Account>, Arc<Semaphore>), NotApplied> {
        let mut accounts = self.accounts.lock();
        let new = || AccountSemaphore { permits: Arc::new(Semaphore::new(self.per_account)), number: 0 };
        let calls = accounts.entry(account.clone()).or_insert_with(new);
        if calls.number >= CALLS_MAX {
            return Err(NotApplied::Overloaded);
        }
        calls.number += 1;
        let own = calls.permits.clone();
        drop(accounts);
        Ok((CallGuard { permits: self, account }, own))
    }
}

impl<Account: Eq + Hash + Clone> Drop for CallGuard<'_, Account> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut calls) = self.permits.accounts.lock().entry(self.account.clone()) {
            calls.get_mut().number -= 1;
            if calls.get().number == 0 {
                calls.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn greedy_account_leaves_permits_for_others_and_its_state_is_removed_afterwards() {
        let permits = FairSemaphore::new(4, 2);
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut greedy: Vec<_> = (0..CALLS_MAX).map(|_| Box::pin(permits.acquire("greedy", deadline))).collect();
        let got: Vec<_> = greedy.iter_mut().filter_map(|call| call.now_or_never()).collect();
        assert_eq!(got.iter().filter(|permit| permit.is_ok()).count(), 2);
        assert!(matches!(permits.acquire("greedy", deadline).now_or_never(), Some(Err(NotApplied::Overloaded))));
        let normal = permits.acquire("normal", deadline).now_or_never();
        assert!(matches!(normal, Some(Ok(_))), "nobody has to wait for another account's queue");
        drop((got, greedy, normal));
        assert!(permits.accounts.lock().is_empty());
        assert_eq!(permits.all.available_permits(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn call_waits_for_a_permit_only_until_its_deadline() {
        let permits = FairSemaphore::new(1, 1);
        let _taken = permits.acquire("one", Instant::now()).await;
        let deadline = Instant::now() + Duration::from_secs(1);
        assert!(matches!(permits.acquire("other", deadline).await, Err(NotApplied::Overloaded)));
        assert_eq!(Instant::now(), deadline);
    }
}
