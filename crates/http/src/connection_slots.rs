//! Limits the number of a port's connections, and the bytes of their unfinished requests. The settings give the totals,
//! and each client may use half of the connections.
//!
//! Before a new connection is rejected, one that waits for its client is evicted: an idle one, or one whose client is
//! slow to send a request or to read a response. It belongs to the client that has most, who is the same one or has more.
//! So clients that hoard connections can't evict those of a client with few. In the same way, the client whose unfinished
//! requests have most bytes loses its oldest ones.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Instant,
};

use onceward_dispatch::Cidr;
use parking_lot::Mutex;

use crate::{
    bounds::{BODY_BYTES_UNCOUNTED, SLOW_CLIENT_AFTER},
    client::{client_network, is_trusted_proxy},
    connection_activity::{ClientWait, ConnectionActivity},
    problem::Problem,
};

/// The maximum number of clients, and of each one's connections, that the search for a waiting connection examines.
const SEARCHED_MAX: usize = 8_192;

pub struct ConnectionLimiter {
    max: usize,
    per_client_max: u32,
    port: Arc<Port>,
    /// These proxies may use all connections, because each represents many clients.
    trusted_proxies: Vec<Cidr>,
}

struct Port {
    held: Mutex<SlotTable>,
    unfinished_bytes_max: usize,
    stalled_bodies: AtomicU32,
}

#[derive(Default)]
struct SlotTable {
    /// The open connections of each client, by connection number.
    clients: HashMap<Client, HashMap<u64, Arc<ConnectionActivity>>>,
    count: usize,
    last_number: u64,
    /// The clients that have unfinished requests.
    unfinished: HashMap<Client, UnfinishedRequests>,
    unfinished_bytes: usize,
}

#[derive(Default)]
struct UnfinishedRequests {
    bytes: usize,
    /// The bytes of each connection, and since when it has had any.
    by_connection: HashMap<u64, (usize, Instant)>,
    by_age: BTreeSet<(Instant, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Client {
    Network(IpAddr),
    Proxy(IpAddr),
}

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
pub struct ConnectionSlot(pub Arc<ConnectionActivity>);

/// Where a connection stands in its port's table.
pub struct SlotAddress {
    port: Arc<Port>,
    client: Client,
    number: u64,
}

impl ConnectionLimiter {
    pub fn new(max: u32, unfinished_bytes_max: usize, trusted_proxies: Vec<Cidr>) -> ConnectionLimiter {
        let port = Arc::new(Port { held: Mutex::default(), unfinished_bytes_max, stalled_bodies: AtomicU32::new(0) });
        ConnectionLimiter { max: max as usize, per_client_max: (max / 2).max(1), port, trusted_proxies }
    }

    pub fn try_acquire(&self, address: IpAddr, now: Instant) -> Result<ConnectionSlot, ConnectionLimitError> {
        let is_proxy = is_trusted_proxy(&self.trusted_proxies, address);
        let client = if is_proxy { Client::Proxy(address) } else { Client::Network(client_network(address)) };
        let mut held = self.port.held.lock();
        let own = held.clients.get(&client).map_or(0, HashMap::len);
        // A request that has only just begun to arrive yields only to a client with far fewer connections.
        let yields = |count, wait: ClientWait| wait.is_idle || now - wait.since >= SLOW_CLIENT_AFTER || count > 2 * own;
        if !is_proxy && own >= self.per_client_max as usize {
            held.evict_waiting(|owner, _| owner == client, yields)
                .ok_or(ConnectionLimitError::Client { max: self.per_client_max })?;
        } else if held.count >= self.max {
            held.evict_waiting(|owner, count| owner == client || count > own, yields)
                .ok_or(ConnectionLimitError::Node)?;
        }
        let number = held.last_number + 1;
        (held.last_number, held.count) = (number, held.count + 1);
        let activity = ConnectionActivity::new(Some(SlotAddress { port: self.port.clone(), client, number }));
        held.clients.entry(client).or_default().insert(number, activity.clone());
        Ok(ConnectionSlot(activity))
    }
}

impl SlotTable {
    /// Evicts a waiting connection of the client that has most: an idle one if it has any, and the one that has waited
    /// longest. Both filters get the client's number of connections.
    fn evict_waiting(
        &mut self,
        may_evict: impl Fn(Client, usize) -> bool,
        yields: impl Fn(usize, ClientWait) -> bool,
    ) -> Option<()> {
        let owners = self.clients.iter().take(SEARCHED_MAX).filter(|(client, all)| may_evict(**client, all.len()));
        let mut owners = Vec::from_iter(owners);
        owners.sort_unstable_by_key(|(_, all)| Reverse(all.len()));
        let (client, number) = owners.chunk_by(|one, next| one.1.len() == next.1.len()).find_map(|equals| {
            let all = equals.iter().flat_map(|&(client, all)| all.iter().map(move |one| (*client, all.len(), one)));
            let waiting = all.take(SEARCHED_MAX).filter_map(|(client, count, (number, activity))| {
                Some((activity.client_wait().filter(|wait| yields(count, *wait))?, client, *number, activity))
            });
            let (_, client, number, activity) = waiting.min_by_key(|(wait, ..)| (!wait.is_idle, wait.since))?;
            activity.try_evict().then_some((client, number))
        })?;
        self.release_slot(client, number);
        Some(())
    }

    fn release_slot(&mut self, client: Client, number: u64) -> Option<Arc<ConnectionActivity>> {
        self.take_unfinished(client, number);
        let connections = self.clients.get_mut(&client)?;
        let activity = connections.remove(&number)?;
        self.count -= 1;
        if connections.is_empty() {
            self.clients.remove(&client);
        }
        Some(activity)
    }

    /// Stops counting a connection's unfinished bytes. Returns them, and since when it has had any.
    fn take_unfinished(&mut self, client: Client, number: u64) -> Option<(usize, Instant)> {
        let requests = self.unfinished.get_mut(&client)?;
        let (bytes, since) = requests.by_connection.remove(&number)?;
        requests.by_age.remove(&(since, number));
        (requests.bytes, self.unfinished_bytes) = (requests.bytes - bytes, self.unfinished_bytes - bytes);
        if requests.bytes == 0 {
            self.unfinished.remove(&client);
        }
        Some((bytes, since))
    }

    fn put_unfinished(&mut self, client: Client, number: u64, (bytes, since): (usize, Instant)) {
        let requests = self.unfinished.entry(client).or_default();
        requests.by_connection.insert(number, (bytes, since));
        requests.by_age.insert((since, number));
        (requests.bytes, self.unfinished_bytes) = (requests.bytes + bytes, self.unfinished_bytes + bytes);
    }

    /// Returns the oldest unfinished request of the client with most such bytes. A client that has no more
    /// than one request's worth is passed over until that is slow.
    fn unfinished_to_evict(&self, now: Instant) -> Option<(Client, u64)> {
        let oldest = self.unfinished.iter().filter_map(|(client, all)| Some((*client, all.bytes, all.by_age.first()?)));
        let worst = oldest.max_by_key(|(_, bytes, (since, _))| {
            (*bytes > 2 * BODY_BYTES_UNCOUNTED || now - *since >= SLOW_CLIENT_AFTER, *bytes)
        });
        worst.map(|(client, _, (_, number))| (client, *number))
    }
}

impl SlotAddress {
    /// Changes the bytes of one unfinished request, and evicts connections until all fit into the budget.
    pub fn change_unfinished_bytes(&self, before: usize, after: usize, now: Instant) {
        let mut held = self.port.held.lock();
        if !held.clients.get(&self.client).is_some_and(|all| all.contains_key(&self.number)) {
            return;
        }
        let (bytes, since) = held.take_unfinished(self.client, self.number).unwrap_or((0, now));
        if bytes + after > before {
            held.put_unfinished(self.client, self.number, (bytes + after - before, since));
        }
        while held.unfinished_bytes > self.port.unfinished_bytes_max
            && let Some((client, number)) = held.unfinished_to_evict(now)
        {
            held.release_slot(client, number).iter().for_each(|activity| activity.evict());
        }
    }

    pub fn count_stalled_body(&self, is_stalled: bool) {
        match is_stalled {
            true => self.port.stalled_bodies.fetch_add(1, Relaxed),
            false => self.port.stalled_bodies.fetch_sub(1, Relaxed),
        };
    }

    pub fn stalled_bodies(&self) -> u32 {
        self.port.stalled_bodies.load(Relaxed)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let Some(SlotAddress { port, client, number }) = self.0.slot() {
            port.held.lock().release_slot(*client, *number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, pin::pin};

    use futures::FutureExt;

    use super::*;

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.0.run_until_evicted(pin!(pending::<()>())).now_or_never().is_some()
    }

    #[test]
    fn client_gets_half_of_the_slots_and_a_trusted_proxy_gets_all() {
        let slots = ConnectionLimiter::new(8, 100, vec!["10.0.0.0/8".parse().expect("a range")]);
        let take = |client: &str| {
            let slot = slots.try_acquire(client.parse().expect("an address"), Instant::now())?;
            Ok::<_, ConnectionLimitError>((slot.0.begin_request(), slot))
        };
        let mut one: Vec<_> = (0..4).filter_map(|host| take(&format!("2001:db8::{host}")).ok()).collect();
        assert_eq!(take("2001:db8::9").err(), Some(ConnectionLimitError::Client { max: 4 }));
        let other = take("2001:db8:0:1::9");
        assert!(other.is_ok());
        let proxy: Vec<_> = (0..3).map(|_| take("10.0.0.1")).collect();
        assert!(proxy.iter().all(Result::is_ok));
        assert_eq!(take("192.0.2.1").err(), Some(ConnectionLimitError::Node));

        one.pop();
        assert_eq!(take("2001:db8::9").err(), None);
        drop((one, other, proxy));
        let held = slots.port.held.lock();
        assert!(held.clients.is_empty() && held.unfinished.is_empty(), "clients that are gone are forgotten");
        assert_eq!(held.count, 0);
    }

    #[test]
    fn idle_connection_is_evicted_only_by_its_own_client_or_one_with_fewer_connections() {
        let slots = ConnectionLimiter::new(8, 100, Vec::new());
        let take = |host: u8| slots.try_acquire([192, 0, 2, host].into(), Instant::now());
        let all = [1, 2, 2, 2, 2, 3, 3, 3].map(|host| take(host).expect("there is room"));
        let mut busy = Vec::from_iter(all.iter().map(|slot| slot.0.begin_request()));
        busy.remove(0);
        assert_eq!(
            (take(2).err(), take(3).err()),
            (Some(ConnectionLimitError::Client { max: 4 }), Some(ConnectionLimitError::Node))
        );
        busy.remove(0);
        let _newer = take(3).expect("an idle connection yields");
        assert!(!is_evicted(&all[0]) && is_evicted(&all[1]));
    }

    #[test]
    fn unfinished_request_of_the_client_with_most_yields_to_its_equals_only_once_it_is_slow() {
        let (slots, now) = (ConnectionLimiter::new(8, 100, Vec::new()), Instant::now());
        let take = |host: u8, now| slots.try_acquire([192, 0, 2, host].into(), now);
        let all = [1, 3, 3, 3, 2, 2, 2, 2].map(|host| take(host, now).expect("there is room"));
        let evicted = || Vec::from_iter((0..8).filter(|at| is_evicted(&all[*at])));
        assert!(take(2, now).is_err() && take(3, now).is_err());
        let _own = take(2, Instant::now() + SLOW_CLIENT_AFTER).expect("a slow one yields");
        assert_eq!(evicted(), [4]);
        let _stranger = take(4, now).expect("the oldest of the four yields");
        assert_eq!(evicted(), [4, 5]);
    }

    #[test]
    fn client_with_most_unfinished_bytes_loses_its_oldest_requests() {
        let slots = ConnectionLimiter::new(8, 100, Vec::new());
        let all = [(1, 10), (2, 0), (2, 40), (2, 40), (3, 45)].map(|(host, bytes)| {
            let slot = slots.try_acquire([192, 0, 2, host].into(), Instant::now()).expect("there is room");
            slot.0.change_unfinished_bytes(0, bytes);
            slot
        });
        assert_eq!(all.each_ref().map(is_evicted), [false, false, true, false, false]);
        all[2].0.change_unfinished_bytes(40, 0);
        drop(all);
        assert_eq!(slots.port.held.lock().unfinished_bytes, 0);
    }

    #[test]
    fn a_burst_of_one_client_evicts_no_slow_request_of_another() {
        let (slots, now) = (ConnectionLimiter::new(8, 150_000, Vec::new()), Instant::now());
        let later = now + SLOW_CLIENT_AFTER;
        let all =
            [(1, 5_000, now), (2, 60_000, later), (2, 60_000, later), (2, 60_000, later)].map(|(host, bytes, now)| {
                let slot = slots.try_acquire([192, 0, 2, host].into(), now).expect("there is room");
                slot.0.slot().expect("it has a slot").change_unfinished_bytes(0, bytes, now);
                slot
            });
        assert_eq!(all.each_ref().map(is_evicted), [false, true, false, false]);
    }

    #[test]
    fn a_stalled_request_yields_before_a_larger_one_that_arrives_on_an_older_connection() {
        let now = Instant::now();
        for hosts in [[1, 1, 1], [1, 2, 3]] {
            let slots = ConnectionLimiter::new(8, 100, Vec::new());
            let all = hosts.map(|host| slots.try_acquire([192, 0, 2, host].into(), now).expect("there is room"));
            for (at, bytes, now) in [(2, 30, now), (1, 20, now + SLOW_CLIENT_AFTER), (0, 60, now + SLOW_CLIENT_AFTER)] {
                all[at].0.slot().expect("it has a slot").change_unfinished_bytes(0, bytes, now);
            }
            assert_eq!(all.each_ref().map(is_evicted), [false, false, true], "{hosts:?}");
        }
    }
}
