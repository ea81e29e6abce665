//! What the nodes say about the layout: which nodes are members, and which replicas each shard has.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// A part of a node's answer to `GET /v1/cluster`. Nodes that are no members have none.
#[derive(Debug, Deserialize)]
pub(super) struct LayoutView {
    node_id: u16,
    replicas: u8,
    settled: bool,
    nodes: Vec<Member>,
    shards: Vec<Shard>,
}

#[derive(Debug, Deserialize)]
struct Member {
    id: u16,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Shard {
    id: u16,
    replicas: Vec<Replica>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Replica {
    node: u16,
    serial: u16,
    role: String,
}

#[derive(Debug, Default)]
pub(super) struct Layouts {
    /// The view of each node that responded to the last poll.
    views: BTreeMap<u16, LayoutView>,
    /// The serial of the replica that each node has of each shard, according to that node.
    serials: BTreeMap<(u16, u16), Option<u16>>,
    /// How often a node gained or lost a replica.
    pub changes: u64,
}

impl Layouts {
    /// Updates the views from one round of polling. Returns the node, shard and serial of each replica that changed.
    pub(super) fn update(&mut self, views: impl Iterator<Item = LayoutView>) -> Vec<(u16, u16, Option<u16>)> {
        self.views = views.map(|view| (view.node_id, view)).collect();
        let mut changed = Vec::new();
        for (&node, view) in &self.views {
            for shard in &view.shards {
                let serial = shard.replicas.iter().find(|replica| replica.node == node).map(|replica| replica.serial);
                let before = self.serials.insert((node, shard.id), serial);
                if before != Some(serial) {
                    self.changes += u64::from(before.is_some());
                    changed.push((node, shard.id, serial));
                }
            }
        }
        changed
    }

    /// Returns the voters of a shard, if a node knows them.
    pub(super) fn voters(&self, shard: u16) -> Option<Vec<u16>> {
        let replicas = &self.views.values().next()?.shards.get(usize::from(shard))?.replicas;
        Some(replicas.iter().filter(|replica| replica.role == "voter").map(|replica| replica.node).collect())
    }

    /// Returns whether all members agree on a layout with these members and this many replicas, in which nothing moves.
    pub(super) fn are_settled(&self, members: &BTreeSet<u16>, replicas: u8) -> bool {
        let views: Option<Vec<&LayoutView>> = members.iter().map(|member| self.views.get(member)).collect();
        views.is_some_and(|views| {
            views.iter().all(|view| {
                (view.settled, view.replicas, &view.shards) == (true, replicas, &views[0].shards)
                    && view.nodes.iter().map(|member| &member.id).eq(members)
            })
        })
    }

    /// Says what each node is waiting for.
    pub(super) fn describe(&self) -> String {
        let describe = |view: &LayoutView| {
            let replicas = view.shards.iter().flat_map(|shard| shard.replicas.iter().map(|it| (shard.id, it)));
            let moving = replicas.filter(|(_, it)| it.role == "joining" || it.role == "leaving");
            let moving: Vec<_> =
                moving.map(|(shard, it)| format!("shard {shard} {} node {}", it.role, it.node)).collect();
            let members: Vec<u16> = view.nodes.iter().map(|member| member.id).collect();
            format!("node {} sees the members {members:?} and the moves [{}]", view.node_id, moving.join(", "))
        };
        self.views.values().map(describe).collect::<Vec<_>>().join("; ")
    }
}
