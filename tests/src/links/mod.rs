//! The network between the nodes of a test, and between nodes and clients, with links that can be made to fail. It is
//! made of proxies in this process, which need no privileges, or of network namespaces, which need root.
//!
//! A test sets conditions of directed flows, and gets counters of what they did. It need not know which of the two
//! networks it uses.

pub mod namespaces;
mod proxies;

use std::{collections::BTreeMap, time::Duration};

pub use namespaces::Namespaces;
pub use proxies::{Proxies, Route};
use tokio::task::block_in_place;

/// An end of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Party {
    Node(u16),
    /// All clients except the observers, whose links never fail.
    Clients,
}

/// The data that one party sends to the other, no matter which of them dialled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    pub from: Party,
    pub to: Party,
}

/// What happens to the data of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkCondition {
    pub mode: FlowMode,
    /// Each packet waits for `delay`, and for up to `jitter` in addition.
    pub delay: Duration,
    pub jitter: Duration,
    pub bytes_per_s: Option<u32>,
    /// How many of a thousand packets arrive with a changed bit. For proxies, a packet is what they read at a time.
    /// Namespaces lose the packets instead, because TCP's checksums would discard them anyway.
    pub corrupt_per_1000: u32,
}

/// The size of the largest packet that passes [`FlowMode::SmallOnly`].
pub const SMALL_BYTES_MAX: usize = 1400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FlowMode {
    #[default]
    Open,
    /// Large packets vanish, as with a wrong MTU. A connection hangs from its first one on.
    SmallOnly,
    /// The connections that the sender has dialled hang, as behind a firewall. It can still answer on the others.
    AnswersOnly,
    /// Nothing passes, and neither end is notified. Connections hang, and continue afterwards if they still exist.
    Hold,
    /// Existing connections are reset, and so are new ones.
    Reset,
}

impl LinkCondition {
    pub fn hold() -> LinkCondition {
        LinkCondition { mode: FlowMode::Hold, ..LinkCondition::default() }
    }

    pub fn reset() -> LinkCondition {
        LinkCondition { mode: FlowMode::Reset, ..LinkCondition::default() }
    }
}

impl Flow {
    pub fn new(from: Party, to: Party) -> Flow {
        Flow { from, to }
    }

    pub fn between_nodes(from: u16, to: u16) -> Flow {
        Flow::new(Party::Node(from), Party::Node(to))
    }

    pub fn reversed(self) -> Flow {
        Flow { from: self.to, to: self.from }
    }
}

/// The kinds of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NetworkKind {
    /// Nodes and clients reach each other directly. Nothing can be made to fail.
    #[default]
    Direct,
    Proxies,
    Namespaces,
}

/// A network that can be made to fail. Namespaces block while their commands run, so they need a multi-threaded
/// runtime.
pub enum Network {
    Proxies(Proxies),
    Namespaces(Namespaces),
}

impl Network {
    /// Sets conditions, which stay until others are set.
    pub fn set(&mut self, conditions: &[(Flow, LinkCondition)]) {
        match self {
            Network::Proxies(proxies) => conditions.iter().for_each(|(flow, condition)| proxies.set(*flow, *condition)),
            Network::Namespaces(namespaces) => block_in_place(|| namespaces.set(conditions)),
        }
    }

    /// Resets the existing connections between two parties.
    pub async fn reset(&mut self, flow: Flow) {
        match self {
            Network::Proxies(proxies) => proxies.reset(flow),
            Network::Namespaces(namespaces) => namespaces.reset(flow).await,
        }
    }

    /// Ends the flow's direction of all its connections, while the other direction continues. Namespaces reset the
    /// connections instead, because only the ends of a connection can close one half.
    pub async fn half_close(&mut self, flow: Flow) {
        match self {
            Network::Proxies(proxies) => proxies.half_close(flow),
            Network::Namespaces(namespaces) => namespaces.reset(flow).await,
        }
    }

    /// Call this when a node's process is gone, so that connections to it are refused, as on a network without proxies.
    pub fn down(&mut self, node: u16) {
        if let Network::Proxies(proxies) = self {
            proxies.down(Party::Node(node));
        }
    }

    /// Call this before a node's process is started.
    pub fn up(&mut self, node: u16) {
        if let Network::Proxies(proxies) = self {
            proxies.up(Party::Node(node));
        }
    }

    /// Removes all conditions.
    pub fn heal(&mut self) {
        match self {
            Network::Proxies(proxies) => proxies.heal(),
            Network::Namespaces(namespaces) => block_in_place(|| namespaces.heal()),
        }
    }

    /// Returns the counts of what the conditions have done so far, by name.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        match self {
            Network::Proxies(proxies) => proxies.counters(),
            Network::Namespaces(namespaces) => block_in_place(|| namespaces.counters()),
        }
    }
}
