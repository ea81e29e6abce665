//! Tests of layout changes. After any sequence of orders, the moves terminate, keep majorities, spread the replicas,
//! and never reuse a replica's serial.

use std::collections::BTreeSet;

use onceward_core::{
    cluster::{Generation, Manifest, NodeEntry, NodeId, ShardId},
    format::Format,
    layout::{ClusterHealthSnapshot, Layout, LayoutChange, LayoutChangeError, NODES_MAX, ReplicaRole},
};
use proptest::{collection::vec, prelude::*};

fn entry(id: u16) -> NodeEntry {
    let (http_address, peer_address) = (format!("n{id}:4001"), format!("n{id}:4101"));
    NodeEntry { id: NodeId(id), generation: Generation(0), incarnation: id.into(), http_address, peer_address }
}

fn join(id: u16) -> LayoutChange {
    LayoutChange::Join { node: NodeId(id), peer_address: entry(id).peer_address }
}

fn drain(id: u16) -> LayoutChange {
    LayoutChange::Drain { nodes: vec![NodeId(id)] }
}

/// A model of the planner and of the shards' leaders.
struct Model {
    layout: Layout,
    zones: u16,
    down: BTreeSet<NodeId>,
    names: BTreeSet<(ShardId, NodeId, u16)>,
}

impl Model {
    fn new(nodes: u16, data_shards: u16, zones: u16) -> Model {
        let manifest =
            Manifest { cluster_id: 1, data_shards, nodes: (1..=nodes).map(entry).collect(), format: Format::THREE };
        let mut layout = Layout { revision: 1, ..Layout::initial(&manifest) };
        layout.nodes.iter_mut().for_each(|(id, node)| node.zone = (id.0 % zones).to_string());
        let names =
            layout.shard_ids().flat_map(|id| layout.shard(id).replicas.iter().map(move |it| (id, it.node, it.serial)));
        Model { names: names.collect(), layout, zones, down: BTreeSet::new() }
    }

    fn health(&self) -> ClusterHealthSnapshot {
        let healthy: BTreeSet<NodeId> =
            self.layout.nodes.keys().copied().filter(|id| !self.down.contains(id)).collect();
        let leader = |shard| {
            let (up, down): (Vec<_>, Vec<_>) = self.voters(shard).into_iter().partition(|id| healthy.contains(id));
            (up.len() > down.len()).then(|| (shard, up[0]))
        };
        ClusterHealthSnapshot {
            leaders: self.layout.shard_ids().filter_map(leader).collect(),
            healthy,
            ..ClusterHealthSnapshot::default()
        }
    }

    fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        self.layout.shard(shard).nodes_with_role(ReplicaRole::Voter).collect()
    }

    fn order(&mut self, order: &LayoutChange) -> Result<(), LayoutChangeError> {
        let healthy = self.health().healthy;
        self.layout.apply_change(order, &healthy)?;
        for id in self.layout.awaited.clone().into_keys() {
            self.layout.admit_node(entry(id.0), (id.0 % self.zones).to_string());
        }
        Ok(())
    }

    /// Makes one move, or begins it and reverses it. Returns whether there was a move to make.
    fn step(&mut self, reverses: bool) -> bool {
        self.layout.remove_drained_nodes();
        let health = self.health();
        let Some(chosen) = self.layout.next_move(&health) else { return false };
        let (shard, before) = (chosen.shard, self.voters(chosen.shard));
        self.layout.begin_move(chosen);
        assert_eq!(self.layout.next_move(&health).filter(|it| it.shard == shard), None);
        if let Some(to) = chosen.to.filter(|_| !shard.is_system()) {
            let name = (shard, to, self.layout.shard(shard).replica_on(to).unwrap().serial);
            assert!(self.names.insert(name), "{name:?} is used twice");
        }
        if reverses {
            self.layout.reverse_move(shard);
        }
        self.layout.finish_move(shard);
        let after = self.voters(shard);
        let healthy = |voters: &[NodeId]| voters.iter().filter(|id| health.healthy.contains(id)).count();
        assert!(!reverses || after == before);
        assert!(healthy(&after) > after.len() / 2, "{chosen:?} leaves no majority");
        assert!(healthy(&after) >= healthy(&before) || after.len() < before.len(), "{chosen:?}");
        true
    }

    fn settle(&mut self) -> usize {
        (0..2_000).find(|_| !self.step(false)).expect("the moves come to an end")
    }

    fn loads(&self) -> Vec<usize> {
        self.layout.nodes.keys().map(|id| self.layout.data_replica_count(*id)).collect()
    }
}

#[derive(Debug, Clone)]
enum Event {
    Order(LayoutChange),
    Toggle(u16),
    Step { reverses: bool },
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..=9_u16).prop_map(|id| Event::Order(join(id))),
        2 => (1..=9_u16).prop_map(|id| Event::Order(drain(id))),
        1 => prop_oneof![Just(3), Just(5)].prop_map(|replicas| Event::Order(LayoutChange::Replicas(replicas))),
        1 => (1..=9_u16).prop_map(Event::Toggle),
        12 => proptest::bool::weighted(0.2).prop_map(|reverses| Event::Step { reverses }),
    ]
}

proptest! {
    #[test]
    fn any_sequence_of_layout_changes_ends_with_replicas_spread_evenly(
        founded in prop_oneof![Just(1_u16), Just(3), Just(5)],
        data_shards in 1..=12_u16,
        zones in 1..=4_u16,
        events in vec(event(), 0..120),
    ) {
        let mut model = Model::new(founded, data_shards, zones);
        for event in events {
            match event {
                Event::Order(order) => drop(model.order(&order)),
                Event::Toggle(id) => model.down = &model.down ^ &[NodeId(id)].into(),
                Event::Step { reverses } => drop(model.step(reverses)),
            }
        }
        model.down.clear();
        model.settle();
        let layout = &model.layout;
        prop_assert!(layout.is_stable());
        let (nodes, replicas) = (layout.nodes.len(), usize::from(layout.replicas));
        let zones_of = |ids: &[NodeId]| ids.iter().map(|id| &layout.nodes[id].zone).collect::<BTreeSet<_>>().len();
        let zones = zones_of(&layout.nodes.keys().copied().collect::<Vec<_>>());
        for shard in layout.shard_ids() {
            let voters = model.voters(shard);
            let may_have_five = shard.is_system() && nodes >= 5;
            let has_its_number = if voters.len() == 5 { may_have_five || replicas == 5 } else { voters.len() == nodes.min(replicas) };
prop_assert!(has_its_number);
            prop_assert!(!may_have_five || zones > 2 || voters.len() == 5);
            prop_assert_eq!(zones_of(&voters), zones.min(voters.len()));
            let places: BTreeSet<u8> = layout.shard(shard).replicas.iter().map(|replica| replica.election_rank).collect();
            prop_assert_eq!(places.len(), layout.shard(shard).replicas.len());
        }
        prop_assert_eq!(layout.shard(ShardId::SYSTEM).replicas.len(), nodes);
        prop_assert!(zones < 3 || replicas == 5 || layout.critical_zones().is_empty(), "{:?}", layout.critical_zones());
        let loads = model.loads();
        prop_assert!(zones > 1 || loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{:?}", loads);
    }
}

#[test]
fn growing_to_nine_nodes_balances_replicas_and_leaders_with_the_fewest_moves() {
    let mut model = Model::new(3, 9, 1);
    (4..=9).for_each(|id| model.order(&join(id)).unwrap());
    assert_eq!(model.settle(), 18 + 2, "three replicas for each new node, and two more voters of the system shard");
    assert_eq!(model.loads(), [3; 9]);
    let mut health = model.health();
    let handovers = (0..100).map_while(|_| {
        let (shard, to) = model.layout.next_handover(&health)?;
        assert!(model.voters(shard).contains(&to));
        health.leaders.insert(shard, to)
    });
    assert!((1..100).contains(&handovers.count()));
    let leads = |node| health.leaders.iter().filter(|(shard, leader)| !shard.is_system() && leader.0 == node).count();
    assert!((1..=9).all(|node| leads(node) <= 2), "{health:?}");
}

#[test]
fn system_shard_has_five_voters_unless_one_zone_would_hold_a_majority() {
    for (zones, voters, vital) in [("aaabc", 3, ""), ("aabbc", 5, ""), ("aaabb", 5, "ab")] {
        let mut model = Model::new(5, 6, 1);
        model.layout.nodes.values_mut().zip(zones.chars()).for_each(|(node, zone)| node.zone = zone.into());
        model.settle();
        assert_eq!(model.voters(ShardId::SYSTEM).len(), voters, "{zones}");
        assert_eq!(model.layout.critical_zones().into_keys().collect::<String>(), vital, "{zones}");
    }
}

#[test]
fn nodes_with_full_disks_give_up_replicas_and_receive_none() {
    let mut model = Model::new(3, 4, 1);
    (4..=6).for_each(|id| model.order(&join(id)).unwrap());
    let (full, healthy) = ([1, 2, 3].map(NodeId).into(), [4, 5, 6].map(NodeId).into());
    let health = ClusterHealthSnapshot { full, healthy, ..model.health() };
    let settle = |layout: &mut Layout| {
        while let Some(chosen) = layout.next_move(&health) {
            assert!(chosen.to.is_none_or(|to| health.healthy.contains(&to)));
            layout.begin_move(chosen);
            layout.finish_move(chosen.shard);
        }
        layout.remove_drained_nodes();
    };
    settle(&mut model.layout);
    assert_eq!(model.loads(), [2; 6]);
    model
        .layout
        .apply_change(&LayoutChange::Drain { nodes: health.full.iter().copied().collect() }, &health.healthy)
        .unwrap();
    settle(&mut model.layout);
    assert_eq!(model.loads(), [4; 3]);
}

#[test]
fn replica_moves_from_the_node_with_the_most_bytes_when_counts_are_equal() {
    let mut model = Model::new(5, 5, 1);
    model.settle();
    model.order(&join(6)).unwrap();
    let heavy = ShardId(3);
    let health = ClusterHealthSnapshot { bytes: [(heavy, 1 << 30)].into(), ..model.health() };
    assert!(model.voters(heavy).contains(&model.layout.next_move(&health).unwrap().from.unwrap()));
}

#[test]
fn layout_changes_that_would_lose_replicas_or_a_majority_are_rejected() {
    let mut model = Model::new(3, 4, 1);
    let refused = |model: &mut Model, order: LayoutChange| {
        let before = model.layout.clone();
        let refusal = model.order(&order).unwrap_err();
        assert_eq!(model.layout, before);
        refusal
    };
    assert_eq!(refused(&mut model, drain(3)), LayoutChangeError::TooFewLeft { needed: 3, left: 2 });
    assert_eq!(refused(&mut model, drain(7)), LayoutChangeError::NoSuchNode(NodeId(7)));
    assert_eq!(
        refused(&mut model, LayoutChange::Replicas(5)),
        LayoutChangeError::TooFewNodes { replicas: 5, nodes: 3 }
    );
    let at = |id, address: &str| LayoutChange::Join { node: NodeId(id), peer_address: address.to_owned() };
    assert_eq!(refused(&mut model, at(4, "n1:4101")), LayoutChangeError::AddressTaken(NodeId(1)));
    assert!(matches!(refused(&mut model, at(1, "other:1")), LayoutChangeError::IsMember { .. }));
    model.order(&join(4)).unwrap();
    let both = LayoutChange::Drain { nodes: vec![NodeId(3), NodeId(4)] };
    assert_eq!(refused(&mut model, both), LayoutChangeError::TooFewLeft { needed: 3, left: 2 });
    model.down.insert(NodeId(2));
    assert_eq!(refused(&mut model, drain(3)), LayoutChangeError::TooFewHealthy { needed: 3, down: vec![NodeId(2)] });
    model.order(&drain(2)).unwrap();
    model.settle();
    assert_eq!(model.layout.nodes.keys().map(|id| id.0).collect::<Vec<_>>(), [1, 3, 4], "a dead node can be drained");
    (5..).take(NODES_MAX - 3).for_each(|id| model.order(&join(id)).unwrap());
    assert_eq!(refused(&mut model, join(99)), LayoutChangeError::TooManyNodes);
    assert_eq!(refused(&mut Model::new(1, 1, 1), drain(1)), LayoutChangeError::TooFewLeft { needed: 1, left: 0 });
}

#[test]
fn only_a_restored_cluster_copies_several_shards_at_a_time() {
    for (nodes, is_forming) in [(3, true), (5, true), (3, false)] {
        let mut model = Model::new(1, 16, 1);
        model.layout.is_forming = is_forming;
        (2..=nodes).for_each(|id| model.layout.admit_node(entry(id), "0".to_owned()));
        let (mut most, mut moves) = (0, 0);
        while !model.layout.is_stable() {
            let (health, layout, mut begun) = (model.health(), &mut model.layout, BTreeSet::new());
            while let Some(next) = layout.next_move(&health).or_else(|| layout.next_parallel_copy(&health)) {
                layout.begin_move(next);
                assert!(begun.insert(next.shard));
            }
            (most, moves) = (most.max(begun.len()), moves + begun.len());
            begun.into_iter().for_each(|shard| layout.finish_move(shard));
        }
        assert_eq!((most, model.layout.current_and_target_voter_counts()), (if is_forming { 8 } else { 1 }, (51, 51)));
        // With five nodes, the first one gives away its excess replicas, and the system shard gets two more voters.
        assert_eq!(moves, if nodes == 3 { 34 } else { 34 + 6 + 2 });
    }
}
