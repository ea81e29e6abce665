//! Limits the number of connections. The settings give the total, and each client may use half of it. So a client that
//! takes its whole share leaves as much for everybody else.
//!
//! Before a new connection is rejected, an idle one is evicted for it: one of the same client, or of a client that has
//! more. So clients that hoard connections can't evict those of a client with few.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::Waker,
    time::Instant,
};

use futures::task::AtomicWaker;
use onceward_dispatch::Cidr;
use parking_lot::Mutex;

use crate::{
    client::{client_network, is_trusted_proxy},
    problem::Problem,
};

/// The maximum number of clients, and of connections, that the search for an idle connection examines.
const SEARCHED_MAX: usize = 8_192;

pub struct ConnectionLimiter {
    max: usize,
    per_client_max: u32,
    held: Arc<Mutex<SlotTable>>,
    /// These proxies may use all connections, because each represents many clients.
    trusted_proxies: Vec<Cidr>,
    epoch: Instant,
}

#[derive(Default)]
struct SlotTable {
    /// The open connections of each client, by connection number.
    clients: HashMap<Client, HashMap<u64, Arc<ConnectionActivity>>>,
    count: usize,
    last_number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Client {
    Network(IpAddr),
    Proxy(IpAddr),
}

struct ConnectionActivity {
    /// [`BUSY`], [`EVICTED`], or the time at which the connection became idle, in microseconds since `epoch`.
    state: AtomicU64,
    task: AtomicWaker,
}

const BUSY: u64 = u64::MAX - 1;
/// The state of a connection whose slot was given to another one.
const EVICTED: u64 = u64::MAX;

/// The reason why a connection gets no slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionLimitError {
    /// All slots are taken.
    Node,
    /// This client already has its share of `max` connections.
    Client { max: u32 },
}

impl From<ConnectionLimitError> for Problem {
    fn from(full: ConnectionLimitError) -> Problem {
        Problem::unavailable(match full {
            ConnectionLimitError::Node => "not applied: too many connections to this node are open".to_owned(),
            ConnectionLimitError::Client { max } => format!(
                "not applied: your address has {max} connections open, its share of http.max_connections; \
                 a proxy may have more if it is listed in http.trusted_proxies"
            ),
        })
    }
}

/// A connection's slot, which is released on drop.
pub struct ConnectionSlot {
    held: Arc<Mutex<SlotTable>>,
    client: Client,
    number: u64,
    activity: Arc<ConnectionActivity>,
    epoch: Instant,
}

impl ConnectionLimiter {
    pub fn new(max: u32, trusted_proxies: Vec<Cidr>) -> ConnectionLimiter {
        let per_client_max = (max / 2).max(1);
        ConnectionLimiter {
            max: max as usize,
            per_client_max,
            held: Arc::default(),
            trusted_proxies,
            epoch: Instant::now(),
        }
    }

    pub fn try_acquire(&self, address: IpAddr) -> Result<ConnectionSlot, ConnectionLimitError> {
        let is_proxy = is_trusted_proxy(&self.trusted_proxies, address);
        let client = if is_proxy { Client::Proxy(address) } else { Client::Network(client_network(address)) };
        let mut held = self.held.lock();
        let own = held.clients.get(&client).map_or(0, HashMap::len);
        if !is_proxy && own >= self.per_client_max as usize {
            held.evict_longest_idle(|owner, _| owner == client)
                .ok_or(ConnectionLimitError::Client { max: self.per_client_max })?;
        } else if held.count >= self.max {
            held.evict_longest_idle(|owner, count| owner == client || count > own).ok_or(ConnectionLimitError::Node)?;
        }
        let activity = Arc::new(ConnectionActivity { state: AtomicU64::new(BUSY), task: AtomicWaker::new() });
        let number = held.last_number + 1;
        (held.last_number, held.count) = (number, held.count + 1);
        held.clients.entry(client).or_default().insert(number, activity.clone());
        Ok(ConnectionSlot { held: self.held.clone(), client, number, activity, epoch: self.epoch })
    }
}

impl SlotTable {
    /// Evicts the connection that has been idle longest. `may_evict` selects the eligible clients, given each client
    /// and its number of connections.
    fn evict_longest_idle(&mut self, may_evict: impl Fn(Client, usize) -> bool) -> Option<()> {
        let owners = self.clients.iter().take(SEARCHED_MAX).filter(|(client, all)| may_evict(**client, all.len()));
        let connections = owners.flat_map(|(client, all)| all.iter().map(move |one| (*client, one)));
        let (client, (&number, activity)) =
            connections.take(SEARCHED_MAX).min_by_key(|(_, (_, activity))| activity.state.load(SeqCst))?;
        activity.state.try_update(SeqCst, SeqCst, |state| (state < BUSY).then_some(EVICTED)).ok()?;
        activity.task.wake();
        self.release_slot(client, number);
        Some(())
    }

    fn release_slot(&mut self, client: Client, number: u64) {
        let Some(connections) = self.clients.get_mut(&client) else { return };
        self.count -= usize::from(connections.remove(&number).is_some());
        if connections.is_empty() {
            self.clients.remove(&client);
        }
    }
}

impl ConnectionSlot {
    /// Marks the connection as idle, so that a new connection may take its slot. `task` is woken if that happens.
    pub fn mark_idle(&self, task: &Waker) {
        self.activity.task.register(task);
        self.activity.state.store(self.epoch.elapsed().as_micros() as u64, SeqCst);
    }

    /// Marks the connection as busy again. Returns false if it has been evicted, and must close without serving another
    /// request.
    pub fn try_mark_busy(&self) -> bool {
        self.activity.state.fetch_max(BUSY, SeqCst) != EVICTED
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.held.lock().release_slot(self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_gets_half_of_the_slots_and_a_trusted_proxy_gets_all() {
        let slots = ConnectionLimiter::new(8, vec!["10.0.0.0/8".parse().expect("a range")]);
        let take = |client: &str| slots.try_acquire(client.parse().expect("an address"));
        let full = |taken: Result<ConnectionSlot, ConnectionLimitError>| taken.err();
        let mut one: Vec<ConnectionSlot> = (0..4).filter_map(|host| take(&format!("2001:db8::{host}")).ok()).collect();
        assert_eq!(full(take("2001:db8::9")), Some(ConnectionLimitError::Client { max: 4 }));
        let other = take("2001:db8:0:1::9");
        assert!(other.is_ok());
        let proxy: Vec<_> = (0..3).map(|_| take("10.0.0.1")).collect();
        assert!(proxy.iter().all(Result::is_ok));
        assert_eq!(full(take("192.0.2.1")), Some(ConnectionLimitError::Node));

        one.pop();
        assert_eq!(full(take("2001:db8::9")), None);
        drop((one, other, proxy));
        let held = slots.held.lock();
        assert!(held.clients.is_empty(), "clients that are gone are forgotten");
        assert_eq!(held.count, 0);
    }

    #[test]
    fn idle_connection_is_evicted_only_by_its_own_client_or_one_with_fewer_connections() {
        let slots = ConnectionLimiter::new(8, Vec::new());
        let take = |host: u8| slots.try_acquire([192, 0, 2, host].into());
        let [modest, hoarded @ ..] = [1, 2, 2, 2, 2, 3, 3, 3].map(|host| take(host).expect("there is room"));
        modest.mark_idle(Waker::noop());
        assert_eq!(
            (take(2).err(), take(3).err()),
            (Some(ConnectionLimitError::Client { max: 4 }), Some(ConnectionLimitError::Node))
        );
        hoarded[0].mark_idle(Waker::noop());
        let _newer = take(3).expect("an idle connection yields");
        assert!(modest.try_mark_busy() && !hoarded[0].try_mark_busy());
        assert_eq!(take(4).err(), Some(ConnectionLimitError::Node));
    }
}
