//! Writes gates and the rate-limit configurations of Envoy's domains to the system shard, and keeps an in-memory copy
//! of both for serving requests.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use onceward_core::{
    cluster::{NodeId, ShardId},
    gates::{ANY_HOST, GateName, GateSpec, HashSecret},
    query::Query,
    seams::Entropy,
    system::{EnvoyDomain, Gate, GateConfigHeader, GatePage, GateReply, GateSet, SystemCommand, gate_set_if_newer},
    webhooks::QualifiedInboxName,
};
use onceward_transport::{CallError, Request, TrafficClass};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tracing::warn;

use crate::{
    actor::shard_actor::Shard,
    protocol::{
        outcome::ServiceError,
        wire::{self, Method},
    },
    routing::router::Router,
};

/// How often to check whether a replica that started empty has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a write waits for a broken link before it reports the node as pending. A link is redialled within a second.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// The result of creating or replacing a gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutGateOutcome {
    /// The gate was stored, and applies to all later requests, except on `pending_nodes`. Those get it once the cluster
    /// reaches them.
    Stored { gate: Box<Gate>, created: bool, pending_nodes: Vec<NodeId> },
    /// Another gate already serves this host.
    HostTaken { host: String, gate: GateName },
    /// The cluster already has the maximum of `max` gates.
    TooMany { max: u64 },
}

/// The result of creating or replacing one of Envoy's domains. See [`PutGateOutcome`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PutDomainOutcome {
    Stored { created: bool, pending_nodes: Vec<NodeId> },
    TooMany { max: u64 },
}

/// An immutable snapshot of all gates and Envoy domains, indexed for routing requests.
#[derive(Debug, Default)]
pub struct GateTable {
    /// The revision and the hash secret that all gates share, or `None` if no gate was ever written.
    pub head: Option<GateConfigHeader>,
    by_name: BTreeMap<String, Arc<Gate>>,
    by_host: BTreeMap<String, Arc<Gate>>,
    /// The gates with wildcard hosts, keyed by suffix: `*.example.com` is stored as `.example.com`.
    by_suffix: BTreeMap<String, Arc<Gate>>,
    /// The rate-limit configurations of Envoy's domains, sorted by name.
    pub domains: Vec<EnvoyDomain>,
}

impl GateTable {
    pub fn new(set: GateSet) -> GateTable {
        let GateSet { head, gates, domains } = set;
        let gates: Vec<Arc<Gate>> = gates.into_iter().map(Arc::new).collect();
        let hosts = gates.iter().flat_map(|gate| gate.spec.hosts.iter().map(|host| (host.clone(), gate.clone())));
        let (wildcards, by_host): (BTreeMap<_, _>, _) = hosts.partition(|(host, _)| host.starts_with("*."));
        let by_suffix = wildcards.into_iter().map(|(host, gate)| (host[1..].to_owned(), gate)).collect();
        let by_name = gates.into_iter().map(|gate| (gate.name.as_str().to_owned(), gate)).collect();
        GateTable { head: Some(head), by_host, by_suffix, by_name, domains }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Gate>> {
        self.by_name.values()
    }

    pub fn inboxes(&self) -> impl Iterator<Item = QualifiedInboxName> {
        let gates = self.by_name.values();
        gates.flat_map(|gate| {
            gate.spec.receiving_routes().map(|(_, spec)| QualifiedInboxName::new(&gate.name, &spec.inbox))
        })
    }

    pub fn get_by_name(&self, name: &str) -> Option<&Arc<Gate>> {
        self.by_name.get(name)
    }

    /// Returns the gate that serves `host`, which must be in lower case and without a port. An exact match wins, then
    /// the longest wildcard, then the catch-all.
    pub fn for_host(&self, host: &str) -> Option<&Arc<Gate>> {
        let by_wildcard = || host.match_indices('.').find_map(|(at, _)| self.by_suffix.get(&host[at..]));
        self.by_host.get(host).or_else(by_wildcard).or_else(|| self.by_host.get(ANY_HOST))
    }

    /// Returns the newest revision of the gates and domains.
    pub fn revision(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.revision)
    }
}

/// A cache of the gates in this node's replica of the system shard. It is `None` until that replica has data, because a
/// node with a new disk would otherwise report that there are no gates.
#[derive(Default)]
pub(crate) struct GateCache(watch::Sender<Option<Arc<GateTable>>>);

impl GateCache {
    pub(crate) fn current(&self) -> Option<Arc<GateTable>> {
        self.0.borrow().clone()
    }

    /// Creates or replaces a gate.
    pub(crate) async fn put_gate(
        &self,
        router: &Router,
        name: GateName,
        spec: GateSpec,
        deadline: Instant,
    ) -> Result<PutGateOutcome, ServiceError> {
        let (spec, secret) = (Box::new(spec), random_secret(router.context.entropy.as_ref()));
        match submit_gate_command(router, SystemCommand::PutGate { name, spec, secret }, deadline).await? {
            GateReply::Stored { gate, created } => {
                let pending_nodes = self.wait_for_all_nodes(router, gate.revision, deadline).await;
                Ok(PutGateOutcome::Stored { gate, created, pending_nodes })
            }
            GateReply::HostTaken { host, gate } => Ok(PutGateOutcome::HostTaken { host, gate }),
            GateReply::TooMany { max } => Ok(PutGateOutcome::TooMany { max }),
            GateReply::Deleted { .. } | GateReply::NotFound | GateReply::DomainStored { .. } => {
                Err(ServiceError::Unknown)
            }
        }
    }

    /// Creates or replaces the limits of a domain.
    pub(crate) async fn put_domain(
        &self,
        router: &Router,
        name: String,
        text: String,
        deadline: Instant,
    ) -> Result<PutDomainOutcome, ServiceError> {
        let secret = random_secret(router.context.entropy.as_ref());
        match submit_gate_command(router, SystemCommand::PutDomain { name, text, secret }, deadline).await? {
            GateReply::DomainStored { revision, created } => {
                let pending_nodes = self.wait_for_all_nodes(router, revision, deadline).await;
                Ok(PutDomainOutcome::Stored { created, pending_nodes })
            }
            GateReply::TooMany { max } => Ok(PutDomainOutcome::TooMany { max }),
            _ => Err(ServiceError::Unknown),
        }
    }

    /// Deletes a gate or a domain. Returns the nodes that still use it, or `None` if it didn't exist.
    pub(crate) async fn delete_gate_or_domain(
        &self,
        router: &Router,
        command: SystemCommand,
        deadline: Instant,
    ) -> Result<Option<Vec<NodeId>>, ServiceError> {
        match submit_gate_command(router, command, deadline).await? {
            GateReply::Deleted { revision } => Ok(Some(self.wait_for_all_nodes(router, revision, deadline).await)),
            GateReply::NotFound => Ok(None),
            _ => Err(ServiceError::Unknown),
        }
    }

    /// Waits until every node has applied this revision of the gates. Returns the nodes that haven't by the deadline.
    async fn wait_for_all_nodes(&self, router: &Router, revision: u64, deadline: Instant) -> Vec<NodeId> {
        let me = router.context.me.node;
        let layout = router.context.layout();
        let reached = join_all(layout.nodes.keys().map(|&node| async move {
            let reached = match node == me {
                true => self.wait_for_revision(revision, deadline).await,
                false => wait_for_remote_revision(router, node, revision, deadline).await,
            };
            (node, reached)
        }));
        reached.await.into_iter().filter(|(_, reached)| !reached).map(|(node, _)| node).collect()
    }

    /// Waits until this node has applied the revision `wanted` of the gates. Returns false if the deadline passes
    /// first.
    pub(crate) async fn wait_for_revision(&self, wanted: u64, deadline: Instant) -> bool {
        let mut gates = self.0.subscribe();
        let has = |gates: &Option<Arc<GateTable>>| gates.as_ref().is_some_and(|gates| gates.revision() >= wanted);
        matches!(timeout_at(deadline, gates.wait_for(has)).await, Ok(Ok(_)))
    }

    /// Keeps the cache up to date with the system shard's replica, until its Raft group stops.
    pub(crate) async fn sync_from_replica(self: Arc<Self>, system: Arc<Shard>) {
        let mut applied = system.group.applied_index();
        while !system.catch_up.has_usable_data(&system.group.status()) {
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        loop {
            let known = self.current();
            match system.group.read(|rows| gate_set_if_newer(rows, known.as_ref().map_or(0, |gates| gates.revision())))
            {
                Ok(Some(set)) => drop(self.0.send_replace(Some(Arc::new(GateTable::new(set))))),
                Ok(None) if known.is_none() => drop(self.0.send_replace(Some(Arc::default()))),
                Ok(None) => {}
                Err(error) => warn!(%error, "the gates of this replica can't be read"),
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}

async fn submit_gate_command(
    router: &Router,
    command: SystemCommand,
    deadline: Instant,
) -> Result<GateReply, ServiceError> {
    router.submit(ShardId::SYSTEM, command, deadline).await.downcast().into_result()
}

fn random_secret(entropy: &dyn Entropy) -> HashSecret {
    let halves = [entropy.nonce().to_le_bytes(), entropy.nonce().to_le_bytes()];
    HashSecret::new(std::array::from_fn(|at| halves[at / 16][at % 16]))
}

async fn wait_for_remote_revision(router: &Router, node: NodeId, revision: u64, deadline: Instant) -> bool {
    let last_try = deadline.min(Instant::now() + RECONNECT_TIMEOUT);
    loop {
        let request = Request {
            class: TrafficClass::Control,
            method: Method::Gates.code(),
            shard: ShardId::SYSTEM,
            body: wire::encode(&revision),
            timeout: deadline.saturating_duration_since(Instant::now()),
        };
        match router.context.links.call(node, request).await {
            Err(CallError::NotSent(_) | CallError::Lost(_)) if Instant::now() + RECONNECT_BACKOFF < last_try => {
                sleep(RECONNECT_BACKOFF).await;
            }
            answer => return answer.is_ok_and(|body| wire::decode(&body) == Ok(true)),
        }
    }
}

/// Reads all gates from the leader of the system shard, sorted by name.
pub(crate) async fn list(router: &Router, deadline: Instant) -> Result<Vec<Gate>, ServiceError> {
    let mut all: Vec<Gate> = Vec::new();
    loop {
        let query = Query::Gates { after: all.last().map(|gate| gate.name.clone()) };
        let GatePage { gates, more } = router.query(ShardId::SYSTEM, query, deadline).await.into_result()?;
        all.extend(gates);
        if !more {
            return Ok(all);
        }
    }
}
