//! The simulated network between the machines. Its connections behave like those of TCP. Links lose nothing silently,
//! but each direction of a link can be cut, slow, closed to large packets, or closed to calls.
//!
//! If a direction is cut or the receiving node is frozen, packets wait and arrive once it is open again. So a call may
//! arrive long after its caller has given up or died. It is lost only when the called process exits. A connection over
//! a cut link dies after [`DEAD_AFTER_MS`]. Then the caller dials again, and both sides check each other's handshake.
//! The caller learns whether a call was never sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use onceward_core::cluster::NodeId;
use onceward_transport::{
    CallError, CallRefusal, CallerHandle, Hello, InboundRequest, Links, Network, NodeLinks, OnPart, Peer,
    PeerAuthorizer, Request, RequestHandler, TrafficClass, TransportError,
    limits::{BACKOFF_MAX, BACKOFF_MIN, CALL_TIMEOUT_MAX, DEAD_AFTER, HANDSHAKE_TIMEOUT},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use crate::world::World;

/// The time after which the product's keep-alive notices a dead connection.
const DEAD_AFTER_MS: u64 = DEAD_AFTER.as_millis() as u64;
const DIAL_MS_MIN: u64 = BACKOFF_MIN.as_millis() as u64;
const DIAL_MS_MAX: u64 = BACKOFF_MAX.as_millis() as u64;
/// The greatest latency of a packet on a link that is not slow.
const LATENCY_MS_MAX: u64 = 3;

/// The direction from a sending node to a receiving node.
pub type DirectedLink = (NodeId, NodeId);
type Answer = Result<Bytes, CallError>;

/// A handle to the simulated network. It is cheap to clone, and all clones refer to the same network.
#[derive(Clone)]
pub struct Net {
    world: Arc<World>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    ports: BTreeMap<NodeId, Port>,
    connections: BTreeMap<DirectedLink, Connection>,
    cut: BTreeSet<DirectedLink>,
    /// The least and the greatest additional latency in milliseconds.
    slow: BTreeMap<DirectedLink, (u64, u64)>,
    /// For each link with a wrong MTU, the size of the largest body that passes.
    narrow: BTreeMap<DirectedLink, usize>,
    /// The connections, by traffic class, that are stuck behind a large packet, each with the time at which it is
    /// dialled again.
    stuck: BTreeMap<(DirectedLink, TrafficClass), u64>,
    /// The connections that a firewall stops.
    firewalled: BTreeSet<DirectedLink>,
    /// Nodes that neither receive nor send, and have not closed any connection: they are frozen or without power.
    silent: BTreeSet<NodeId>,
    held: BTreeMap<DirectedLink, Vec<Packet>>,
    epochs: u64,
    calls: u64,
    /// How many packets were held up by a cut, which shows whether the cut had an effect.
    held_up: u64,
}

/// A process that listens for connections.
#[derive(Clone)]
struct Port {
    process: u64,
    handler: Arc<dyn RequestHandler>,
    doorkeeper: Arc<dyn PeerAuthorizer>,
    runtime: Handle,
}

/// A connection from one node to another, for the calls of the first one.
#[derive(Default)]
struct Connection {
    /// Distinguishes this connection from earlier and later ones between the same two nodes.
    epoch: u64,
    up: Option<Established>,
    to_be_dialled: bool,
    refusal: Option<String>,
    /// The calls that wait for an answer.
    calls: BTreeMap<u64, PendingCall>,
}

/// The caller of a call that waits for its answer.
struct PendingCall {
    answer: oneshot::Sender<Answer>,
    on_part: Option<OnPart>,
}

#[derive(Clone, Copy)]
struct Established {
    caller: Hello,
    callee: Hello,
    /// The process that listened when the connection was made.
    process: u64,
}

/// A message between two machines. `call` is a number that is unique for each call.
#[expect(clippy::large_enum_variant, reason = "most packets are calls")]
enum Packet {
    Call {
        connection: DirectedLink,
        on: Established,
        call: u64,
        request: Request,
    },
    Part {
        connection: DirectedLink,
        class: TrafficClass,
        call: u64,
        body: Bytes,
    },
    /// The final response to a call. It repeats the parts that were sent before it, because packets can overtake each
    /// other here, unlike on a real connection.
    Answer {
        connection: DirectedLink,
        class: TrafficClass,
        call: u64,
        parts: Vec<Bytes>,
        answer: Answer,
    },
}

impl Packet {
    /// Returns the connection and the traffic class that carry the packet, and the size of its body.
    fn load(&self) -> ((DirectedLink, TrafficClass), usize) {
        match self {
            Packet::Call { connection, request, .. } => ((*connection, request.class), request.body.len()),
            Packet::Part { connection, class, body, .. } => ((*connection, *class), body.len()),
            Packet::Answer { connection, class, answer, .. } => {
                ((*connection, *class), answer.as_ref().map_or(0, Bytes::len))
            }
        }
    }

    fn way(&self) -> DirectedLink {
        match self {
            Packet::Call { connection, .. } => *connection,
            Packet::Part { connection: (caller, callee), .. } | Packet::Answer { connection: (caller, callee), .. } => {
                (*callee, *caller)
            }
        }
    }
}

impl Net {
    pub fn new(world: Arc<World>) -> Net {
        Net { world, state: Arc::default() }
    }

    /// The network as a process of a machine sees it. Each process has a different number in `process`.
    pub fn of(&self, me: NodeId, process: u64, peers: Vec<NodeId>) -> Arc<MachineNetwork> {
        Arc::new(MachineNetwork { net: self.clone(), me, process, peers })
    }

    pub fn cut(&self, ways: impl IntoIterator<Item = DirectedLink>) {
        for way in ways {
            self.state.lock().cut.insert(way);
            self.watch(way);
        }
    }

    pub fn heal(&self, ways: impl IntoIterator<Item = DirectedLink>) {
        for way in ways {
            let held = {
                let mut state = self.state.lock();
                state.cut.remove(&way);
                state.held.remove(&way).unwrap_or_default()
            };
            held.into_iter().for_each(|packet| self.send(packet));
        }
    }

    pub fn heal_all(&self) {
        let (cut, held): (Vec<DirectedLink>, Vec<DirectedLink>) = {
            let mut state = self.state.lock();
            state.slow.clear();
            state.narrow.clear();
            state.stuck.clear();
            state.firewalled.clear();
            (state.cut.iter().copied().collect(), state.held.keys().copied().collect())
        };
        self.heal(cut.into_iter().chain(held));
    }

    pub fn slow(&self, way: DirectedLink, least_ms: u64, most_ms: u64) {
        self.state.lock().slow.insert(way, (least_ms, most_ms));
    }

    /// Simulates a wrong MTU: holds up bodies larger than `bytes_max`, and everything that follows one in its traffic
    /// class.
    pub fn narrow(&self, way: DirectedLink, bytes_max: usize) {
        self.state.lock().narrow.insert(way, bytes_max);
    }

    /// Stops the connection that the first node dials to the second. The opposite one still works.
    pub fn firewall(&self, connection: DirectedLink) {
        self.state.lock().firewalled.insert(connection);
        self.watch(connection);
    }

    /// Marks a node as frozen or without power. The other nodes are not notified, and find out later that their
    /// connections are dead.
    pub fn silence(&self, node: NodeId) {
        self.state.lock().silent.insert(node);
        for other in self.others(node) {
            self.watch((node, other));
        }
    }

    pub fn unsilence(&self, node: NodeId) {
        self.state.lock().silent.remove(&node);
        for other in self.others(node) {
            for way in [(node, other), (other, node)] {
                let held = self.state.lock().held.remove(&way).unwrap_or_default();
                held.into_iter().for_each(|packet| self.send(packet));
            }
        }
    }

    /// Closes a node's listener and its own connections, because its process has exited. Other nodes' connections to it
    /// end at once if `resets_peers` is set, and otherwise when those nodes find that they are dead.
    pub fn close_port(&self, node: NodeId, resets_peers: bool) {
        self.state.lock().ports.remove(&node);
        for other in self.others(node) {
            self.hang_up((node, other));
            match resets_peers {
                true => self.hang_up((other, node)),
                false => self.watch((other, node)),
            }
        }
    }

    pub fn held_up(&self) -> u64 {
        self.state.lock().held_up
    }

    fn others(&self, node: NodeId) -> Vec<NodeId> {
        let state = self.state.lock();
        let known: BTreeSet<NodeId> = state.connections.keys().flat_map(|(a, b)| [*a, *b]).collect();
        known.into_iter().filter(|other| *other != node).collect()
    }

    /// Closes the connections between two nodes if nothing gets through for a long time.
    fn watch(&self, (a, b): DirectedLink) {
        let epochs = {
            let state = self.state.lock();
            [(a, b), (b, a)].map(|way| state.connections.get(&way).map(|connection| connection.epoch))
        };
        let net = self.clone();
        self.world.after(DEAD_AFTER_MS + self.world.between(0, 1_000), move || {
            for (way, epoch) in [(a, b), (b, a)].into_iter().zip(epochs) {
                let dead = {
                    let state = net.state.lock();
                    state.is_blocked(way.0, way.1)
                        && state.connections.get(&way).map(|connection| connection.epoch) == epoch
                };
                if dead {
                    net.hang_up(way);
                }
            }
        });
    }

    /// Ends a connection. The calls on it are lost, and the caller dials again.
    fn hang_up(&self, way: DirectedLink) {
        let calls = {
            let mut state = self.state.lock();
            state.stuck.retain(|(connection, _), _| *connection != way);
            let State { connections, epochs, .. } = &mut *state;
            let Some(connection) = connections.get_mut(&way) else { return };
            *epochs += 1;
            connection.epoch = *epochs;
            connection.up = None;
            std::mem::take(&mut connection.calls)
        };
        for (_, caller) in calls {
            drop(caller.answer.send(Err(CallError::Lost("the connection is gone".to_owned()))));
        }
        self.dial_later(way);
    }

    fn dial_later(&self, way: DirectedLink) {
        {
            let mut state = self.state.lock();
            let Some(connection) = state.connections.get_mut(&way) else { return };
            if std::mem::replace(&mut connection.to_be_dialled, true) {
                return;
            }
        }
        let net = self.clone();
        self.world.after(self.world.between(DIAL_MS_MIN, DIAL_MS_MAX), move || {
            let down = {
                let mut state = net.state.lock();
                let Some(connection) = state.connections.get_mut(&way) else { return };
                connection.to_be_dialled = false;
                connection.up.is_none()
            };
            if down {
                net.dial(way);
            }
        });
    }

    fn dial(&self, way: DirectedLink) {
        let (caller, callee, blocked) = {
            let state = self.state.lock();
            (state.ports.get(&way.0).cloned(), state.ports.get(&way.1).cloned(), !state.can_dial(way))
        };
        // When the process of the caller opens its port, it dials by itself.
        let Some(caller) = caller else { return };
        let Some(callee) = callee.filter(|_| !blocked) else { return self.dial_later(way) };
        let (from, to) = (caller.doorkeeper.hello(), callee.doorkeeper.hello());
        let admitted = callee.doorkeeper.admit(&from).and_then(|()| {
            caller.doorkeeper.on_peer_reached(&to);
            caller.doorkeeper.admit(&to)
        });
        let up = {
            let mut state = self.state.lock();
            let State { connections, epochs, .. } = &mut *state;
            let connection = connections.entry(way).or_default();
            *epochs += 1;
            connection.epoch = *epochs;
            (connection.up, connection.refusal) = match admitted {
                Ok(()) => (Some(Established { caller: from, callee: to, process: callee.process }), None),
                Err(why) => (None, Some(why)),
            };
            connection.up.is_some()
        };
        if !up {
            self.dial_later(way);
        }
    }

    fn send(&self, packet: Packet) {
        let way = packet.way();
        let (least, most) = self.state.lock().slow.get(&way).copied().unwrap_or_default();
        let latency =
            self.world.between(1, LATENCY_MS_MAX) + if most > 0 { self.world.between(least, most) } else { 0 };
        let net = self.clone();
        self.world.after(latency, move || net.arrive(packet));
    }

    fn arrive(&self, packet: Packet) {
        let (from, to) = packet.way();
        let mut state = self.state.lock();
        if state.holds_up(&packet, self.world.now_ms()) {
            state.held_up += 1;
            state.held.entry((from, to)).or_default().push(packet);
            return;
        }
        match packet {
            Packet::Part { connection, call, body, .. } => {
                let connection = state.connections.get(&connection);
                let on_part = connection.and_then(|connection| connection.calls.get(&call)?.on_part.clone());
                drop(state);
                if let Some(on_part) = on_part {
                    on_part(body);
                }
            }
            Packet::Answer { connection, call, parts, answer, .. } => {
                let connection = state.connections.get_mut(&connection);
                let caller = connection.and_then(|connection| connection.calls.remove(&call));
                drop(state);
                // The caller may have given up, or its connection may have died.
                let Some(PendingCall { answer: caller, on_part }) = caller else { return };
                if let Some(on_part) = on_part {
                    parts.into_iter().for_each(|part| on_part(part));
                }
                drop(caller.send(answer));
            }
            Packet::Call { connection, on, call, request } => {
                let port = state.ports.get(&to).filter(|port| port.process == on.process).cloned();
                drop(state);
                if let Some(port) = port {
                    self.handle(&port, connection, on.caller, call, request);
                }
            }
        }
    }

    /// Gives a call to the called process, which answers it.
    fn handle(&self, port: &Port, connection: DirectedLink, hello: Hello, call: u64, request: Request) {
        let (net, handler) = (self.clone(), port.handler.clone());
        port.runtime.spawn(async move {
            let deadline = Instant::now() + request.timeout.min(CALL_TIMEOUT_MAX);
            let Request { class, method, shard, body, .. } = request;
            let from = Peer { hello, address: address(hello.node) };
            let caller = Arc::new(RemoteCaller { net: net.clone(), connection, class, call, parts: Mutex::default() });
            let inbound = InboundRequest { from, class, method, shard, body, deadline, caller: caller.clone() };
            let answer = match handler.try_respond_inline(method, shard, &inbound.body) {
                Some(body) => Ok(body),
                None => match timeout_at(deadline, handler.handle(inbound)).await {
                    Ok(answer) => answer,
                    Err(_) => return,
                },
            };
            let answer = answer.map_err(|CallRefusal { code, message }| CallError::Refused { code, message });
            let parts = std::mem::take(&mut *caller.parts.lock());
            net.send(Packet::Answer { connection, class, call, parts, answer });
        });
    }

    /// Adds a call to those that wait on its connection.
    fn begin(
        &self,
        way: DirectedLink,
        on_part: Option<OnPart>,
    ) -> Result<(Established, u64, oneshot::Receiver<Answer>), CallError> {
        let mut state = self.state.lock();
        let State { connections, calls, .. } = &mut *state;
        let connection = connections.get_mut(&way).and_then(|connection| Some((connection.up?, connection)));
        let (on, connection) = connection.ok_or_else(|| CallError::NotSent("not connected".to_owned()))?;
        *calls += 1;
        let (sender, answer) = oneshot::channel();
        connection.calls.insert(*calls, PendingCall { answer: sender, on_part });
        Ok((on, *calls, answer))
    }

    fn forget(&self, way: DirectedLink, call: u64) {
        if let Some(connection) = self.state.lock().connections.get_mut(&way) {
            connection.calls.remove(&call);
        }
    }
}

/// The caller of a request, as its handler sees it. The number of requests that are handled at the same time is not
/// limited here.
struct RemoteCaller {
    net: Net,
    connection: DirectedLink,
    class: TrafficClass,
    call: u64,
    parts: Mutex<Vec<Bytes>>,
}

impl CallerHandle for RemoteCaller {
    fn send_part(&self, body: Bytes) {
        self.parts.lock().push(body.clone());
        self.net.send(Packet::Part { connection: self.connection, class: self.class, call: self.call, body });
    }

    fn release_permit(&self) {}
}

impl State {
    fn holds_up(&mut self, packet: &Packet, now_ms: u64) -> bool {
        let ((from, to), (stream @ (connection, _), bytes)) = (packet.way(), packet.load());
        self.stuck.retain(|_, until_ms| now_ms < *until_ms);
        if self.narrow.get(&(from, to)).is_some_and(|bytes_max| bytes > *bytes_max) {
            self.stuck.entry(stream).or_insert(now_ms + DEAD_AFTER_MS);
        }
        self.stuck.contains_key(&stream)
            || self.firewalled.contains(&connection)
            || self.cut.contains(&(from, to))
            || self.silent.contains(&from)
            || self.silent.contains(&to)
    }

    /// A handshake takes at least three round trips.
    fn can_dial(&self, (a, b): DirectedLink) -> bool {
        let round_trip_ms = [(a, b), (b, a)].iter().filter_map(|way| Some(self.slow.get(way)?.0)).sum();
        !self.is_blocked(a, b) && 3 * Duration::from_millis(round_trip_ms) < HANDSHAKE_TIMEOUT
    }

    /// Returns whether `a` can't have a connection to `b`.
    fn is_blocked(&self, a: NodeId, b: NodeId) -> bool {
        self.cut.contains(&(a, b))
            || self.firewalled.contains(&(a, b))
            || self.cut.contains(&(b, a))
            || self.silent.contains(&a)
            || self.silent.contains(&b)
            || !self.ports.contains_key(&a)
            || !self.ports.contains_key(&b)
    }
}

fn address(node: NodeId) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), node.0)
}

/// The network that a process opens its links with.
pub struct MachineNetwork {
    net: Net,
    me: NodeId,
    process: u64,
    peers: Vec<NodeId>,
}

impl Network for MachineNetwork {
    fn open(
        &self,
        doorkeeper: Arc<dyn PeerAuthorizer>,
        handler: Arc<dyn RequestHandler>,
    ) -> BoxFuture<'_, Result<Arc<dyn NodeLinks>, TransportError>> {
        let (net, me, process) = (self.net.clone(), self.me, self.process);
        let port = Port { process, handler, doorkeeper, runtime: Handle::current() };
        net.state.lock().ports.insert(me, port);
        for peer in self.peers.iter().filter(|peer| **peer != me) {
            for way in [(me, *peer), (*peer, me)] {
                net.state.lock().connections.entry(way).or_default();
                // A machine that has started again reports that it doesn't know earlier connections.
                net.hang_up(way);
            }
        }
        Box::pin(async move { Ok(Arc::new(MachineLinks { net, me, process }) as Arc<dyn NodeLinks>) })
    }
}

struct MachineLinks {
    net: Net,
    me: NodeId,
    process: u64,
}

/// A guard for a call that waits for its response. If the caller gives up, dropping the guard removes the call from its
/// connection.
struct PendingCallGuard {
    net: Net,
    way: DirectedLink,
    call: u64,
}

impl Drop for PendingCallGuard {
    fn drop(&mut self) {
        self.net.forget(self.way, self.call);
    }
}

impl MachineLinks {
    fn call_node(&self, to: NodeId, request: Request, on_part: Option<OnPart>) -> BoxFuture<'static, Answer> {
        let (net, way) = (self.net.clone(), (self.me, to));
        Box::pin(async move {
            let (on, call, answer) = net.begin(way, on_part)?;
            let wait_max: Duration = request.timeout.min(CALL_TIMEOUT_MAX);
            let waiting = PendingCallGuard { net: net.clone(), way, call };
            net.send(Packet::Call { connection: way, on, call, request });
            let answered = timeout(wait_max, answer).await;
            drop(waiting);
            match answered {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(CallError::Lost("the connection is gone".to_owned())),
                Err(_) => Err(CallError::TimedOut),
            }
        })
    }
}

impl Links for MachineLinks {
    fn call(&self, to: NodeId, request: Request) -> BoxFuture<'static, Answer> {
        self.call_node(to, request, None)
    }

    fn is_connected(&self, to: NodeId) -> bool {
        self.peer_hello(to).is_some()
    }
}

impl NodeLinks for MachineLinks {
    fn call_in_parts(&self, to: NodeId, request: Request, on_part: OnPart) -> BoxFuture<'static, Answer> {
        self.call_node(to, request, Some(on_part))
    }

    fn peer_hello(&self, node: NodeId) -> Option<Hello> {
        self.net.state.lock().connections.get(&(self.me, node))?.up.map(|hellos| hellos.callee)
    }

    fn last_refusal(&self, node: NodeId) -> Option<String> {
        self.net.state.lock().connections.get(&(self.me, node))?.refusal.clone()
    }

    fn set_peer(&self, node: NodeId, _address: String) {
        if node != self.me {
            self.net.state.lock().connections.entry((self.me, node)).or_default();
        }
    }

    fn forget_peer(&self, node: NodeId) {
        self.drop_connections_of(node);
    }

    fn drop_connections_of(&self, node: NodeId) {
        self.net.hang_up((self.me, node));
        self.net.hang_up((node, self.me));
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        let still_mine = self.net.state.lock().ports.get(&self.me).is_some_and(|port| port.process == self.process);
        if still_mine {
            self.net.close_port(self.me, true);
        }
        Box::pin(std::future::ready(()))
    }
}
