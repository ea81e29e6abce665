//! Shares limited resources fairly between callers, so that a caller that asks for a lot only delays itself.

use std::collections::{BTreeMap, VecDeque};

/// A fair queue: each caller has its own FIFO queue, and the callers are served round robin.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    /// The queue of each caller. Empty queues are removed.
    queues: BTreeMap<K, VecDeque<T>>,
    /// The order in which callers are served. Each caller with queued items appears once.
    order: VecDeque<K>,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> FairQueue<K, T> {
        FairQueue { queues: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<K: Ord + Copy, T> FairQueue<K, T> {
    pub fn push(&mut self, caller: K, item: T) {
        let queue = self.queues.entry(caller).or_default();
        if queue.is_empty() {
            self.order.push_back(caller);
        }
        queue.push_back(item);
    }

    pub fn pop(&mut self) -> Option<T> {
        self.pop_if(|_, _| true)
    }

    /// Pops the item of the first caller whose next item satisfies `fits`. Callers that are skipped keep their
    /// position.
    pub fn pop_if(&mut self, mut fits: impl FnMut(K, &T) -> bool) -> Option<T> {
        let first = |caller: &K| self.queues.get(caller).and_then(VecDeque::front);
        let position = self.order.iter().position(|caller| first(caller).is_some_and(|item| fits(*caller, item)))?;
        let caller = self.order.remove(position)?;
        let queue = self.queues.get_mut(&caller)?;
        let item = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&caller);
        } else {
            self.order.push_back(caller);
        }
        item
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

/// A budget that callers share fairly. A caller may hold at most as much as remains free afterwards. So a single caller
/// gets half, two callers get a third each, and some is always left for a new caller.
#[derive(Debug)]
pub struct FairBudget<K> {
    max: usize,
    used: usize,
    by_caller: BTreeMap<K, usize>,
}

impl<K: Ord + Copy> FairBudget<K> {
    pub fn new(max: usize) -> FairBudget<K> {
        FairBudget { max, used: 0, by_caller: BTreeMap::new() }
    }

    /// Returns whether a caller stays within its fair share if it takes `amount` more. A caller that holds nothing
    /// always does, so also check [`FairBudget::has_capacity`].
    pub fn may_take(&self, caller: K, amount: usize) -> bool {
        let own = self.by_caller.get(&caller).copied().unwrap_or_default();
        is_within_fair_share(own, amount, self.max.saturating_sub(self.used + amount))
    }

    pub fn has_capacity(&self, amount: usize) -> bool {
        self.used + amount <= self.max
    }

    pub fn take(&mut self, caller: K, amount: usize) {
        self.used += amount;
        *self.by_caller.entry(caller).or_default() += amount;
    }

    pub fn release(&mut self, caller: K, amount: usize) {
        self.used = self.used.saturating_sub(amount);
        if let Some(own) = self.by_caller.get_mut(&caller) {
            *own = own.saturating_sub(amount);
            if *own == 0 {
                self.by_caller.remove(&caller);
            }
        }
    }
}

/// Returns whether a caller that holds `own` may take `more`, if that leaves `left` free.
pub fn is_within_fair_share(own: usize, more: usize, left: usize) -> bool {
    own == 0 || own + more <= left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_is_round_robin_and_a_skipped_caller_keeps_its_position() {
        let mut turns = FairQueue::default();
        for (caller, item) in [(1, 10), (1, 11), (1, 12), (2, 20), (3, 30)] {
            turns.push(caller, item);
        }
        assert_eq!([(); 3].map(|()| turns.pop()), [10, 20, 30].map(Some));
        turns.push(2, 21);
        assert_eq!(turns.pop_if(|_, item| *item > 20), Some(21));
        assert_eq!(turns.pop_if(|_, item| *item > 20), None);
        assert_eq!([(); 3].map(|()| turns.pop()), [Some(11), Some(12), None]);
        assert!(turns.is_empty());
    }

    #[test]
    fn first_caller_gets_half_of_the_budget_and_the_next_half_of_the_rest() {
        let mut shares = FairBudget::new(120);
        let mut take_all = |caller| {
            let mut taken = 0;
            while shares.may_take(caller, 1) && shares.has_capacity(1) {
                shares.take(caller, 1);
                taken += 1;
            }
            taken
        };
        assert_eq!([1, 2, 3].map(&mut take_all), [60, 30, 15]);
        shares.release(1, 60);
        assert!(shares.may_take(1, 500) && !shares.has_capacity(500), "the first is judged by the room alone");
        assert!(shares.may_take(2, 1));
    }
}
