//! Idle connections, kept for the next request to the same server.
//!
//! When the pool is full, the oldest connection of the owner with the most idle connections is evicted. So an
//! application with a hundred webhook receivers doesn't force the others to reconnect each time.

use std::{
    borrow::Borrow,
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Weak},
    time::Duration,
};

use onceward_tasks::abort_on_panic;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// A connection that a [`Pool`] can keep.
pub trait PoolableConnection: Send + 'static {
    /// The key that identifies the server at the other end.
    type Server: Clone + Eq + Hash + Send;
    /// The key that identifies the user of a connection. The pool's capacity is shared fairly among owners.
    type Owner: Copy + Eq + Hash + Send;

    /// Returns whether another request may be sent on this connection.
    fn is_reusable(&mut self) -> bool;
}

pub struct Pool<C: PoolableConnection> {
    idle: Mutex<IdleConnections<C>>,
    idle_timeout: Duration,
    idle_max: usize,
}

struct IdleConnections<C: PoolableConnection> {
    /// The idle connections to each server, with the most recently used one last. The periodic sweep removes empty
    /// lists.
    by_server: HashMap<C::Server, Vec<IdleConnection<C>>>,
    count: usize,
    /// The number of idle connections of each owner that has any.
    by_owner: HashMap<C::Owner, usize>,
    has_sweep_task: bool,
}

struct IdleConnection<C: PoolableConnection> {
    since: Instant,
    /// The owner that used the connection last.
    owner: C::Owner,
    connection: C,
}

impl<C: PoolableConnection> IdleConnections<C> {
    fn add(&mut self, server: C::Server, kept: IdleConnection<C>) {
        self.count += 1;
        *self.by_owner.entry(kept.owner).or_default() += 1;
        self.by_server.entry(server).or_default().push(kept);
    }

    fn record_removal(&mut self, owner: C::Owner) {
        self.count -= 1;
        if let Some(count) = self.by_owner.get_mut(&owner) {
            *count -= 1;
            if *count == 0 {
                self.by_owner.remove(&owner);
            }
        }
    }

    /// Evicts the oldest connection of the owner that has the most, to free a slot for `owner`. Returns `false` and
    /// evicts nothing if no other owner has more idle connections than `owner`.
    fn evict_for(&mut self, owner: C::Owner) -> bool {
        let own = self.by_owner.get(&owner).copied().unwrap_or_default();
        let most = self.by_owner.iter().max_by_key(|(_, count)| **count).filter(|(_, count)| **count > own);
        let Some((&most, _)) = most else { return false };
        let oldest = self.by_server.values_mut().filter_map(|kept| {
            let index = kept.iter().position(|kept| kept.owner == most)?;
            Some((kept, index))
        });
        let Some((kept, index)) = oldest.min_by_key(|(kept, index)| kept[*index].since) else { return false };
        kept.remove(index);
        self.record_removal(most);
        true
    }
}

impl<C: PoolableConnection> Pool<C> {
    /// Creates a pool that keeps at most `idle_max` connections, each for at most `idle_timeout`.
    pub fn new(idle_timeout: Duration, idle_max: usize) -> Arc<Pool<C>> {
        let idle =
            IdleConnections { by_server: HashMap::new(), count: 0, by_owner: HashMap::new(), has_sweep_task: false };
        Arc::new(Pool { idle: Mutex::new(idle), idle_timeout, idle_max })
    }

    /// Takes the most recently used connection to `server` that is still reusable.
    pub fn take<S: Eq + Hash + ?Sized>(&self, server: &S) -> Option<C>
    where
        C::Server: Borrow<S>,
    {
        loop {
            let mut idle = self.idle.lock();
            let IdleConnection { since, owner, mut connection } = idle.by_server.get_mut(server)?.pop()?;
            idle.record_removal(owner);
            drop(idle);
            if since.elapsed() < self.idle_timeout && connection.is_reusable() {
                return Some(connection);
            }
        }
    }

    /// Returns a connection to the pool, after its last response was read completely. It is dropped instead if it isn't
    /// reusable, or if the pool is full and nothing can be evicted.
    pub fn put(self: &Arc<Self>, owner: C::Owner, server: C::Server, mut connection: C) {
        if !connection.is_reusable() {
            return;
        }
        let mut idle = self.idle.lock();
        if idle.count >= self.idle_max && !idle.evict_for(owner) {
            return;
        }
        idle.add(server, IdleConnection { since: Instant::now(), owner, connection });
        // Start the sweep task if it isn't running. Without a runtime, the process is exiting and needs none.
        if !idle.has_sweep_task
            && let Ok(runtime) = Handle::try_current()
        {
            idle.has_sweep_task = true;
            runtime.spawn(abort_on_panic(sweep(Arc::downgrade(self))));
        }
    }

    /// Closes the connections that have been idle for too long. Returns whether the pool is now empty.
    fn close_expired(&self) -> bool {
        let mut idle = self.idle.lock();
        let mut old = Vec::new();
        idle.by_server.retain(|_, kept| {
            old.extend(kept.extract_if(.., |kept| kept.since.elapsed() >= self.idle_timeout));
            !kept.is_empty()
        });
        old.iter().for_each(|kept| idle.record_removal(kept.owner));
        idle.has_sweep_task = idle.count > 0;
        idle.count == 0
    }
}

/// Periodically closes expired connections, until the pool is empty or dropped.
async fn sweep<C: PoolableConnection>(pool: Weak<Pool<C>>) {
    loop {
        sleep(SWEEP_EVERY).await;
        if pool.upgrade().is_none_or(|pool| pool.close_expired()) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In these tests a connection is a number, and an odd number is a closed connection.
    impl PoolableConnection for u32 {
        type Server = &'static str;
        type Owner = char;

        fn is_reusable(&mut self) -> bool {
            self.is_multiple_of(2)
        }
    }

    #[test]
    fn full_pool_evicts_from_the_owner_with_the_most_idle_connections() {
        let pool = Pool::<u32>::new(Duration::MAX, 3);
        for (owner, server, connection) in [('a', "x", 2), ('a', "x", 4), ('a', "x", 6), ('a', "x", 8), ('b', "y", 10)]
        {
            pool.put(owner, server, connection);
        }
        pool.put('c', "z", 11);
        let taken = ["x", "x", "x", "y", "z"].map(|server| pool.take(&server));
        assert_eq!(taken, [Some(6), Some(4), None, Some(10), None]);
    }

    #[test]
    fn connection_is_not_reused_after_the_idle_timeout() {
        let pool = Pool::<u32>::new(Duration::ZERO, 3);
        pool.put('a', "x", 2);
        assert_eq!(pool.take(&"x"), None);
    }
}
