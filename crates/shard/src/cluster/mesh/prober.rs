//! Periodically measures the round trip to every other member in each traffic class, and builds the link map from the
//! results.
//!
//! The probe in the control class also requests gossip. The one in the snapshot class may be larger than a packet, so
//! if large packets are dropped, it blocks no connection that ordinary calls need. The peers get that large probe in
//! turn, so that idle traffic doesn't grow with the square of the number of nodes.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use onceward_core::cluster::{NodeId, ShardId};
use onceward_tasks::stderr;
use onceward_transport::{CallError, Request, TrafficClass};
use tokio::time::{Instant, sleep_until};

use super::{
    SAMPLE_INTERVAL,
    gossip::GossipEntry,
    map::{LinkLatency, NodeHealth, SLOW_MS, UNREACHABLE_MS},
    window::{LinkSample, SampleWindow},
};
use crate::{
    cluster::membership::local_node::LocalNode,
    context::MemberContext,
    protocol::wire::{self, Method},
    routing::liveness::estimate_overload_delay,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The body of a large probe. It exceeds a jumbo frame, but fits into TCP's initial window.
static PADDING: [u8; 9_216] = [0; _];
/// While no link is stalled, one large probe is sent per this many sampling rounds, to one peer.
const ROUNDS_PER_LARGE_PROBE: u64 = 3;
/// The connections to a node are closed when this many control probes are unanswered. Otherwise, if only its responses
/// are lost, it would keep receiving heartbeats, which prevent an election.
const UNANSWERED_MAX: usize = 8;
/// A traffic class that has transferred this many bytes since the last sample counts as busy. A slow probe in it then
/// doesn't indicate a fault.
const BUSY_BYTES: u64 = 256 << 10;
/// For how many sampling rounds after its start a node reports that it is starting, and that it is on probation.
const STARTING_ROUNDS: u64 = 9;
const PROBATION_ROUNDS: u64 = 20;

struct Prober {
    node: Arc<LocalNode>,
    context: Arc<MemberContext>,
    peers: BTreeMap<NodeId, PeerProbeState>,
    probes: FuturesUnordered<BoxFuture<'static, ProbeResult>>,
    rounds: u64,
}

struct ProbeResult {
    to: NodeId,
    class: TrafficClass,
    sent: Instant,
    response: Result<Bytes, CallError>,
}

#[derive(Default)]
struct PeerProbeState {
    classes: BTreeMap<TrafficClass, TrafficClassProbeState>,
    window: SampleWindow,
}

#[derive(Default)]
struct TrafficClassProbeState {
    /// The send times of the unanswered probes, oldest first.
    waiting: VecDeque<Instant>,
    last_ms: u16,
    work_done: u64,
}

impl TrafficClassProbeState {
    /// Returns the last round-trip time, or the age of the oldest unanswered probe if that is greater.
    fn round_trip_ms(&self) -> u16 {
        self.last_ms.max(self.waiting.front().map_or(0, |sent| millis(sent.elapsed())))
    }
}

fn millis(time: Duration) -> u16 {
    time.as_millis().try_into().unwrap_or(UNREACHABLE_MS)
}

/// Probes the links to the other members until the node stops.
pub(crate) async fn run(node: Arc<LocalNode>, context: Arc<MemberContext>) {
    let mut prober = Prober { node, context, peers: BTreeMap::new(), probes: FuturesUnordered::new(), rounds: 0 };
    let mut due = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some(probed) = prober.probes.next() => prober.record_result(probed),
            () = sleep_until(due) => {
                prober.update_local_health(millis(estimate_overload_delay(due.elapsed())));
                prober.send_probes();
                due = Instant::now() + SAMPLE_INTERVAL;
            }
        }
    }
}

impl Prober {
    fn update_local_health(&mut self, load_ms: u16) {
        let (context, others) = (self.context.clone(), self.context.other_members());
        let (me, mesh) = (context.me.node, &context.mesh);
        self.rounds += 1;
        self.peers.retain(|node, _| others.contains(node));
        let links: BTreeMap<_, _> = others.into_iter().map(|to| (to, self.sample_link(to, load_ms))).collect();
        let damaged_file = self.node.config.store.integrity().damaged_file();
        if damaged_file.is_some() || !links.is_empty() && links.values().all(|link| link.fault.is_some()) {
            mesh.mark_unfit_to_lead();
        }
        let health = NodeHealth {
            links,
            load_ms,
            is_starting: self.rounds <= STARTING_ROUNDS,
            is_slow: context.speeds.is_slow_now(),
            declines_shards: context.disk.is_low() || self.node.is_stopping(),
            is_on_probation: self.rounds <= PROBATION_ROUNDS || mesh.was_recently_unfit_to_lead() || context.is_slow(),
            drops_log_lines: stderr::is_stalled(),
            damaged_file,
        };
        mesh.gossip.record(me, vec![GossipEntry { node: me, hops: 0, health }]);
        mesh.rebuild_map(me);
    }

    fn sample_link(&mut self, to: NodeId, own_load_ms: u16) -> LinkLatency {
        let (peer, links) = (self.peers.entry(to).or_default(), self.node.direct_links());
        let its_load_ms = self.context.mesh.map.load().0.get(&to).map_or(0, |health| health.load_ms);
        let mut look = LinkSample { load_ms: own_load_ms.saturating_add(its_load_ms), ..LinkSample::default() };
        for class in TrafficClass::ALL {
            let (probes, work_done) = (peer.classes.entry(class).or_default(), links.bytes_completed(to, class));
            let is_busy = work_done >= std::mem::replace(&mut probes.work_done, work_done) + BUSY_BYTES;
            if class == TrafficClass::Control {
                look.control_ms = probes.round_trip_ms();
            }
            if class == TrafficClass::Control || !is_busy {
                look.slowest_ms = look.slowest_ms.max(probes.round_trip_ms());
            }
            if probes.waiting.len() >= UNANSWERED_MAX {
                links.drop_connections_of(to);
            }
        }
        peer.window.record(look)
    }

    /// Sends this round's probes. The control class is probed every round, and the other classes every second round
    /// unless they were slow.
    fn send_probes(&mut self) {
        let unheard = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.classes[&TrafficClass::Control].round_trip_ms() >= millis(SAMPLE_INTERVAL));
        let wanted = wire::encode(&unheard.map(|(node, _)| *node).collect::<Vec<_>>());
        let turn = self.rounds % (ROUNDS_PER_LARGE_PROBE * self.peers.len().max(1) as u64);
        // While a link is stalled, a relay or a new leader may need any other link, so test them all with large probes.
        let are_all_large = self.context.mesh.map.load().has_stalled_link();
        for (index, (&to, peer)) in (0..).zip(&mut self.peers) {
            let control_ms = peer.classes[&TrafficClass::Control].last_ms;
            for (&class, probes) in &mut peer.classes {
                let has_turn = class == TrafficClass::Snapshot && turn == index * ROUNDS_PER_LARGE_PROBE;
                let is_due = probes.waiting.is_empty()
                    && (has_turn || self.rounds.is_multiple_of(2) || probes.last_ms >= SLOW_MS);
                // Keep a slow link on large probes, or a small one would hide the fault that a large one has found.
                let is_large = has_turn || are_all_large || probes.last_ms >= control_ms.saturating_add(SLOW_MS);
                let (method, body) = match class {
                    TrafficClass::Control => (Method::Gossip, wanted.clone()),
                    _ if !is_due => continue,
                    TrafficClass::Snapshot if is_large => (Method::Ping, Bytes::from_static(&PADDING)),
                    TrafficClass::Snapshot | TrafficClass::Data | TrafficClass::Log => (Method::Ping, Bytes::new()),
                };
                let request =
                    Request { class, method: method.code(), shard: ShardId::SYSTEM, body, timeout: PROBE_TIMEOUT };
                let (sent, call) = (Instant::now(), self.node.direct_links().call(to, request));
                probes.waiting.push_back(sent);
                self.probes.push(call.map(move |response| ProbeResult { to, class, sent, response }).boxed());
            }
        }
    }

    fn record_result(&mut self, ProbeResult { to, class, sent, response }: ProbeResult) {
        let Some(probes) = self.peers.get_mut(&to).and_then(|peer| peer.classes.get_mut(&class)) else { return };
        let mesh = &self.context.mesh;
        if response == Err(CallError::TimedOut) && probes.last_ms < UNREACHABLE_MS && mesh.relay_to(to).is_some() {
            // Drop the connections, so that the calls that hang on this link fail and can be retried through the relay.
            self.node.direct_links().drop_connections_of(to);
        }
        probes.waiting.retain(|at| *at != sent);
        probes.last_ms = match response {
            Ok(_) | Err(CallError::Refused { .. }) => millis(sent.elapsed()),
            Err(_) => UNREACHABLE_MS,
        };
        if let (TrafficClass::Control, Ok(body)) = (class, response) {
            mesh.gossip.record(to, wire::decode(&body).unwrap_or_default());
        }
    }
}
