//! The changes that an operator can make to the layout, and their validation.

use std::collections::BTreeSet;

use super::{Layout, NODES_MAX};
use crate::cluster::NodeId;

/// An operator's change to the layout. Applying the same change twice has no further effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LayoutChange {
    /// Adds a node. For an existing member, it updates the address and cancels any draining.
    Join { node: NodeId, peer_address: String },
    /// Drains all of these nodes, or none if that fails for any of them. For a node that has not joined yet, it cancels
    /// the join.
    Drain { nodes: Vec<NodeId> },
    /// Sets the replication factor, which must be one of [`REPLICA_COUNTS`](super::REPLICA_COUNTS).
    Replicas(u8),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutChangeError {
    #[error("there is no node {0}")]
    NoSuchNode(NodeId),
    #[error("there is no node {0} any more: it was drained")]
    WasDrained(NodeId),
    #[error("a cluster has at most {NODES_MAX} nodes")]
    TooManyNodes,
    #[error("node {0} has this peer address")]
    AddressTaken(NodeId),
    #[error("node {node} is a member already, and answers at {peer_address}: give the new node another number")]
    IsMember { node: NodeId, peer_address: String },
    #[error("the shards need {needed} of the nodes, and {left} would stay: let another node join first")]
    TooFewLeft { needed: usize, left: usize },
    #[error("{replicas} replicas need as many nodes, and the cluster has {nodes}: let more nodes join first")]
    TooFewNodes { replicas: u8, nodes: usize },
    #[error("the shards need {needed} healthy nodes that stay, and these are down or have a full disk: {}", format_node_list(.down))]
    TooFewHealthy { needed: usize, down: Vec<NodeId> },
}

fn format_node_list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

impl Layout {
    /// Applies an operator's change to the layout. `healthy` are the nodes that respond and have free disk space.
    pub fn apply_change(&mut self, change: &LayoutChange, healthy: &BTreeSet<NodeId>) -> Result<(), LayoutChangeError> {
        match *change {
            LayoutChange::Join { node, ref peer_address } => self.join(node, peer_address, healthy),
            LayoutChange::Drain { ref nodes } => {
                let mut drained = self.clone();
                nodes.iter().try_for_each(|node| drained.drain(*node, healthy))?;
                *self = drained;
                Ok(())
            }
            LayoutChange::Replicas(replicas) => {
                let nodes = self.non_draining_nodes().count();
                if replicas > self.replicas && usize::from(replicas) > nodes {
                    return Err(LayoutChangeError::TooFewNodes { replicas, nodes });
                }
                self.replicas = replicas;
                Ok(())
            }
        }
    }

    fn join(&mut self, id: NodeId, address: &str, healthy: &BTreeSet<NodeId>) -> Result<(), LayoutChangeError> {
        let members = self.nodes.iter().map(|(id, node)| (id, &node.entry.peer_address));
        if let Some((other, _)) = members.chain(&self.awaited).find(|(other, own)| **other != id && *own == address) {
            return Err(LayoutChangeError::AddressTaken(*other));
        }
        let is_full = self.nodes.len() + self.awaited.len() >= NODES_MAX || !self.shards[0].has_serials_left();
        match self.nodes.get_mut(&id) {
            Some(node) if node.entry.peer_address != address && healthy.contains(&id) => {
                return Err(LayoutChangeError::IsMember { node: id, peer_address: node.entry.peer_address.clone() });
            }
            Some(node) => (node.entry.peer_address, node.is_draining) = (address.to_owned(), false),
            None if is_full && !self.awaited.contains_key(&id) => return Err(LayoutChangeError::TooManyNodes),
            None => drop(self.awaited.insert(id, address.to_owned())),
        }
        Ok(())
    }

    fn drain(&mut self, id: NodeId, healthy: &BTreeSet<NodeId>) -> Result<(), LayoutChangeError> {
        if self.awaited.remove(&id).is_some() {
            return Ok(());
        }
        let others: Vec<NodeId> = self.non_draining_nodes().filter(|other| *other != id).collect();
        let node = self.nodes.get_mut(&id).ok_or(LayoutChangeError::NoSuchNode(id))?;
        if node.is_draining {
            return Ok(());
        }
        // A cluster with fewer nodes than its replication factor may shrink down to one node.
        let (left, replicas) = (others.len(), usize::from(self.replicas));
        let needed = if left + 1 >= replicas { replicas } else { left.max(1) };
        if left < needed {
            return Err(LayoutChangeError::TooFewLeft { needed, left });
        }
        let down: Vec<NodeId> = others.into_iter().filter(|other| !healthy.contains(other)).collect();
        if left - down.len() < needed {
            return Err(LayoutChangeError::TooFewHealthy { needed, down });
        }
        node.is_draining = true;
        Ok(())
    }
}
