//! TCP proxies in this process, with one listener for each route. A dialler that gets the port of the proxy reaches the
//! target through it, as long as both flows allow that.
//!
//! A held flow loses no bytes, just as TCP would not. They wait in limited memory, and the end or the reset of a
//! connection waits, too. Data is queued with the time at which it is due, so a delay doesn't reduce the throughput.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Flow, FlowMode, LinkCondition, Party, SMALL_BYTES_MAX};
use crate::{ports::free_port, rng::SeededRng};

const CHUNK_BYTES: usize = 16 << 10;
/// The most chunks that are queued for one direction of a connection. With [`CHUNK_BYTES`] that is one MiB, which is
/// what kernels buffer.
const QUEUED_CHUNKS_MAX: usize = 64;
/// A throttled flow is written in chunks that take this long, so that it soon notices when it is healed.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(50);
/// How often a connection that must wait checks whether its dialler is still there.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a previous listener to release its port. An aborted task closes its socket as soon as it is
/// scheduled.
const FREE_MAX: Duration = Duration::from_secs(10);
/// The timeout for connecting to a target. Targets are on this machine, so they respond at once or not at all.
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// A route through a proxy: which party dials which, and where the target listens.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    pub flow: Flow,
    pub target: SocketAddr,
}

/// The proxies of all routes. Dropping them ends all connections through them.
pub struct Proxies {
    ways: BTreeMap<Flow, Arc<FlowControl>>,
    listeners: BTreeMap<Flow, Listener>,
    counters: Arc<Counters>,
}

struct Listener {
    port: u16,
    target: SocketAddr,
    /// `None` while the target is down. Then connections are refused, as if there were no proxy.
    task: Option<JoinHandle<()>>,
}

/// One direction of all connections between two parties.
struct FlowControl {
    state: watch::Sender<State>,
    counters: Arc<Counters>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    condition: LinkCondition,
    /// How often connections were reset or half closed on request.
    resets: u64,
    half_closes: u64,
}

impl State {
    fn passes(&self, sender: Sender, bytes: usize) -> bool {
        match self.condition.mode {
            FlowMode::Open => true,
            FlowMode::SmallOnly => bytes <= SMALL_BYTES_MAX,
            FlowMode::AnswersOnly => sender == Sender::Acceptor,
            FlowMode::Hold | FlowMode::Reset => false,
        }
    }
}

/// The end of a connection from which data comes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Dialler,
    Acceptor,
}

#[derive(Default)]
struct Counters {
    connections: AtomicU64,
    bytes: AtomicU64,
    /// Bytes that arrived at a held flow, and connections that had to wait.
    bytes_held: AtomicU64,
    connections_held: AtomicU64,
    connections_reset: AtomicU64,
    half_closed: AtomicU64,
    /// Bytes that were delayed or throttled.
    bytes_slowed: AtomicU64,
    bytes_corrupted: AtomicU64,
}

fn count(counter: &AtomicU64, more: usize) {
    counter.fetch_add(more as u64, Ordering::Relaxed);
}

impl Proxies {
    /// Listens for every route. It needs a tokio runtime.
    pub fn start(routes: &[Route]) -> Proxies {
        let mut proxies = Proxies { ways: BTreeMap::new(), listeners: BTreeMap::new(), counters: Arc::default() };
        for Route { flow, target } in routes {
            proxies.listeners.insert(*flow, Listener { port: free_port(), target: *target, task: None });
            proxies.listen(*flow);
        }
        proxies
    }

    fn listen(&mut self, flow: Flow) {
        let (there, back) = (self.way(flow), self.way(flow.reversed()));
        let listener = self.listeners.get_mut(&flow).expect("a route of this network");
        let (port, target) = (listener.port, listener.target);
        let bound = bind(port);
        listener.task = Some(tokio::spawn(async move {
            let listener = match bound {
                Ok(listener) => listener,
                Err(_) => bind_when_free(port).await,
            };
            listen(listener, target, there, back).await;
        }));
    }

    /// Refuses connections to this party, because its process is down.
    pub fn down(&mut self, to: Party) {
        for (_, listener) in self.listeners.iter_mut().filter(|(flow, _)| flow.to == to) {
            if let Some(task) = listener.task.take() {
                task.abort();
            }
        }
    }

    /// The opposite of [`Proxies::down`].
    pub fn up(&mut self, to: Party) {
        let down = |(flow, listener): (&Flow, &Listener)| (flow.to == to && listener.task.is_none()).then_some(*flow);
        for flow in self.listeners.iter().filter_map(down).collect::<Vec<_>>() {
            self.listen(flow);
        }
    }

    fn way(&mut self, flow: Flow) -> Arc<FlowControl> {
        let counters = &self.counters;
        let fresh = || Arc::new(FlowControl { state: watch::Sender::default(), counters: counters.clone() });
        self.ways.entry(flow).or_insert_with(fresh).clone()
    }

    /// The loopback port at which `flow.from` reaches `flow.to`.
    pub fn port(&self, flow: Flow) -> u16 {
        self.listeners[&flow].port
    }

    fn change(&self, flow: Flow, change: impl FnOnce(&mut State)) {
        self.ways.get(&flow).expect("a flow of this network").state.send_modify(change);
    }

    pub fn set(&self, flow: Flow, condition: LinkCondition) {
        self.change(flow, |state| state.condition = condition);
    }

    pub fn reset(&self, flow: Flow) {
        self.change(flow, |state| state.resets += 1);
    }

    pub fn half_close(&self, flow: Flow) {
        self.change(flow, |state| state.half_closes += 1);
    }

    pub fn heal(&self) {
        self.ways.values().for_each(|way| way.state.send_modify(|state| state.condition = LinkCondition::default()));
    }

    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        let Counters {
            connections,
            bytes,
            bytes_held,
            connections_held,
            connections_reset,
            half_closed,
            bytes_slowed,
            bytes_corrupted,
        } = &*self.counters;
        let named = [
            ("connections", connections),
            ("bytes", bytes),
            ("bytes_held", bytes_held),
            ("connections_held", connections_held),
            ("connections_reset", connections_reset),
            ("half_closed", half_closed),
            ("bytes_slowed", bytes_slowed),
            ("bytes_corrupted", bytes_corrupted),
        ];
        named.into_iter().map(|(name, counter)| (name, counter.load(Ordering::Relaxed))).collect()
    }
}

impl Drop for Proxies {
    fn drop(&mut self) {
        self.listeners.values().filter_map(|listener| listener.task.as_ref()).for_each(JoinHandle::abort);
    }
}

fn bind(port: u16) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Binds the port, and waits if the previous listener still has it.
async fn bind_when_free(port: u16) -> TcpListener {
    let free = async {
        loop {
            match bind(port) {
                Ok(listener) => return listener,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    };
    timeout(FREE_MAX, free).await.expect("nobody else takes the port of a proxy")
}

/// Accepts connections. They end together with this task.
async fn listen(listener: TcpListener, target: SocketAddr, there: Arc<FlowControl>, back: Arc<FlowControl>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((dialler, _)) => {
                    connections.spawn(proxy_connection(dialler, target, there.clone(), back.clone()));
                }
                // There are no free file descriptors. Connections that wait may find some later.
                Err(_) => sleep(POLL_INTERVAL).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn proxy_connection(mut dialler: TcpStream, target: SocketAddr, there: Arc<FlowControl>, back: Arc<FlowControl>) {
    count(&there.counters.connections, 1);
    let mut reset = pin!(wait_for_reset(&there, &back));
    let connected = tokio::select! {
        connected = connect(&dialler, target, &there, &back) => connected,
        () = &mut reset => None,
    };
    let Some(mut acceptor) = connected else {
        return end_abruptly(&there.counters, [dialler]);
    };
    let ended = {
        let (dialler_reads, dialler_writes) = dialler.split();
        let (acceptor_reads, acceptor_writes) = acceptor.split();
        let both = async {
            tokio::join!(
                pump(dialler_reads, acceptor_writes, &there, Sender::Dialler),
                pump(acceptor_reads, dialler_writes, &back, Sender::Acceptor)
            )
        };
        let broken = async {
            let (there_ended, back_ended) = both.await;
            there_ended.and(back_ended)
        };
        tokio::select! {
            ended = broken => ended,
            () = &mut reset => Err(io::ErrorKind::ConnectionReset.into()),
        }
    };
    if ended.is_err() {
        end_abruptly(&there.counters, [dialler, acceptor]);
    }
}

/// Resets both ends.
fn end_abruptly<const N: usize>(counters: &Counters, streams: [TcpStream; N]) {
    count(&counters.connections_reset, 1);
    for stream in streams {
        // An end that is already closed needs no reset.
        let _ = stream.set_zero_linger();
    }
}

/// Waits until the current connections must be reset.
async fn wait_for_reset(there: &FlowControl, back: &FlowControl) {
    let one = async |way: &FlowControl| {
        let mut state = way.state.subscribe();
        let resets = state.borrow().resets;
        let _ = state.wait_for(|state| state.resets != resets || state.condition.mode == FlowMode::Reset).await;
    };
    tokio::select! {
        () = one(there) => {}
        () = one(back) => {}
    }
}

/// Dials the target as soon as packets pass in both directions. `None` if the dialler is gone or nobody answers.
async fn connect(
    dialler: &TcpStream,
    target: SocketAddr,
    there: &FlowControl,
    back: &FlowControl,
) -> Option<TcpStream> {
    let is_open = || there.state.borrow().passes(Sender::Dialler, 0) && back.state.borrow().passes(Sender::Acceptor, 0);
    if !is_open() {
        count(&there.counters.connections_held, 1);
    }
    while !is_open() {
        sleep(POLL_INTERVAL).await;
        let gone = timeout(Duration::ZERO, dialler.ready(Interest::READABLE)).await;
        if gone.is_ok_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed())) {
            return None;
        }
    }
    let acceptor = timeout(CONNECT_MAX, TcpStream::connect(target)).await.ok()?.ok()?;
    acceptor.set_nodelay(true).ok()?;
    dialler.set_nodelay(true).ok()?;
    Some(acceptor)
}

enum Chunk {
    Bytes(Vec<u8>),
    End,
    /// The sender is gone without an orderly end.
    Broken,
}

/// Carries one direction of a connection. Returns an error if the sender broke off.
async fn pump(from: ReadHalf<'_>, to: WriteHalf<'_>, way: &FlowControl, sender: Sender) -> io::Result<()> {
    let (queue, queued) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let ((), written) = tokio::join!(read(from, queue, way, sender), write(queued, to, way, sender));
    written
}

async fn read(mut from: ReadHalf<'_>, queue: mpsc::Sender<(Instant, Chunk)>, way: &FlowControl, sender: Sender) {
    // These numbers need not come from the seed of the run, because the timing of bytes doesn't either.
    let mut rng = SeededRng::new(way.counters.connections.load(Ordering::Relaxed), "read");
    let mut last_due = Instant::now();
    loop {
        let mut bytes = vec![0; CHUNK_BYTES];
        let chunk = match from.read(&mut bytes).await {
            Ok(0) => Chunk::End,
            Ok(length) => {
                bytes.truncate(length);
                Chunk::Bytes(bytes)
            }
            Err(_) => Chunk::Broken,
        };
        let condition = way.state.borrow().condition;
        let jitter = condition.jitter.mul_f64(rng.below(1000) as f64 / 1000.0);
        // Data is never due before earlier data, because TCP keeps the order.
        last_due = last_due.max(Instant::now() + condition.delay + jitter);
        let last = !matches!(chunk, Chunk::Bytes(_));
        if let Chunk::Bytes(bytes) = &chunk {
            way.count_read(&condition, sender, bytes.len());
        }
        if queue.send((last_due, chunk)).await.is_err() || last {
            return;
        }
    }
}

async fn write(
    mut queued: mpsc::Receiver<(Instant, Chunk)>,
    mut to: WriteHalf<'_>,
    way: &FlowControl,
    sender: Sender,
) -> io::Result<()> {
    let mut state = way.state.subscribe();
    let half_closes = state.borrow().half_closes;
    let mut rng = SeededRng::new(way.counters.connections.load(Ordering::Relaxed), "write");
    let mut half_closed = way.state.subscribe();
    let carrying = async {
        while let Some((due, chunk)) = queued.recv().await {
            sleep_until(due).await;
            let length = if let Chunk::Bytes(bytes) = &chunk { bytes.len() } else { 0 };
            if state.wait_for(|state| state.passes(sender, length)).await.is_err() {
                return Ok(());
            }
            match chunk {
                Chunk::Bytes(mut bytes) => {
                    way.corrupt(&mut bytes, &mut rng);
                    if write_throttled(&mut to, &bytes, way).await.is_err() {
                        // The receiver is gone. The sender learns that from the other direction.
                        return Ok(());
                    }
                }
                Chunk::End => return Ok(()),
                Chunk::Broken => return Err(io::ErrorKind::ConnectionReset.into()),
            }
        }
        Ok(())
    };
    let ended = tokio::select! {
        ended = carrying => ended,
        _ = half_closed.wait_for(|state| state.half_closes != half_closes) => {
            count(&way.counters.half_closed, 1);
            Ok(())
        }
    };
    if ended.is_ok() {
        // This fails if the receiver is gone.
        let _ = to.shutdown().await;
    }
    ended
}

/// Writes as fast as the flow's rate allows, and reads that rate again for each chunk.
async fn write_throttled(to: &mut WriteHalf<'_>, bytes: &[u8], way: &FlowControl) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let bytes_per_s = way.state.borrow().condition.bytes_per_s;
        let Some(bytes_per_s) = bytes_per_s else {
            return to.write_all(rest).await;
        };
        let chunk_max = (f64::from(bytes_per_s) * THROTTLE_INTERVAL.as_secs_f64()).max(1.0);
        let (chunk, after) = rest.split_at(rest.len().min(chunk_max as usize));
        to.write_all(chunk).await?;
        sleep(THROTTLE_INTERVAL.mul_f64(chunk.len() as f64 / chunk_max)).await;
        rest = after;
    }
    Ok(())
}

impl FlowControl {
    fn count_read(&self, condition: &LinkCondition, sender: Sender, bytes: usize) {
        count(&self.counters.bytes, bytes);
        if condition.mode != FlowMode::Reset && !self.state.borrow().passes(sender, bytes) {
            count(&self.counters.bytes_held, bytes);
        }
        if condition.bytes_per_s.is_some() || !condition.delay.is_zero() {
            count(&self.counters.bytes_slowed, bytes);
        }
    }

    fn corrupt(&self, bytes: &mut [u8], rng: &mut SeededRng) {
        if rng.below(1000) < u64::from(self.state.borrow().condition.corrupt_per_1000) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << rng.below(8);
            count(&self.counters.bytes_corrupted, 1);
        }
    }
}

#[cfg(test)]
mod tests;
