//! Nemeses of partial link failures. A leader's heartbeats still reach some nodes, so an election alone doesn't help.

use std::time::Duration;

use onceward_tests::links::{Condition, Flow, FlowMode, Party};

use super::{
    context::{Bite, NemesisContext},
    network::across,
};

/// One link of a leader is cut.
pub async fn cut_link(ctx: &mut NemesisContext) -> Bite {
    let (leader, others) = leader_and_others(ctx).await;
    last(ctx, &across(&[leader], &others[..1]), Condition::hold(), format!("{leader} and {}", others[0])).await
}

/// Large packets from a leader vanish, or those to it, or both.
pub async fn wrong_mtu(ctx: &mut NemesisContext) -> Bite {
    let (leader, others) = leader_and_others(ctx).await;
    let (direction, outwards) = *ctx.draw.pick(&[("from", Some(true)), ("to", Some(false)), ("from and to", None)]);
    let mut flows = across(&[leader], &others);
    flows.retain(|flow| outwards.is_none_or(|outwards| outwards == (flow.from == Party::Node(leader))));
    let condition = Condition { mode: FlowMode::SmallOnly, ..Condition::default() };
    last(ctx, &flows, condition, format!("{direction} node {leader}")).await
}

/// A leader can call the others, but they can't call it.
pub async fn firewall(ctx: &mut NemesisContext) -> Bite {
    let (leader, others) = leader_and_others(ctx).await;
    let flows: Vec<Flow> = others.iter().map(|other| Flow::between_nodes(*other, leader)).collect();
    let condition = Condition { mode: FlowMode::AnswersOnly, ..Condition::default() };
    last(ctx, &flows, condition, format!("node {leader}")).await
}

/// Makes a leader's round trips longer than its heartbeat interval.
pub async fn distant_node(ctx: &mut NemesisContext) -> Bite {
    let (leader, others) = leader_and_others(ctx).await;
    let condition = Condition { delay: Duration::from_millis(150), ..Condition::default() };
    last(ctx, &across(&[leader], &others), condition, format!("node {leader}")).await
}

/// One node is cut off, and the leader of the system shard reaches only one of the others.
pub async fn lone_link(ctx: &mut NemesisContext) -> Bite {
    let leader = ctx.arena.leader_of(0).await;
    let mut others = ctx.nodes_but(leader);
    ctx.draw.shuffle(&mut others);
    let (reached, gone) = (others[0], others[1]);
    let flows = [across(&[leader], &others[1..]), across(&[gone], &ctx.nodes_but(gone))].concat();
    last(ctx, &flows, Condition::hold(), format!("{leader} reaches only {reached}, and {gone} nobody")).await
}

async fn leader_and_others(ctx: &mut NemesisContext) -> (u16, Vec<u16>) {
    let leader = ctx.draw_leader().await;
    let mut others = ctx.nodes_but(leader);
    ctx.draw.shuffle(&mut others);
    (leader, others)
}

async fn last(ctx: &NemesisContext, flows: &[Flow], condition: Condition, target: String) -> Bite {
    let before = ctx.before().await;
    ctx.arena.lay(ctx.layer, flows, condition).await;
    let link = |flow: &Flow| match (flow.from, flow.to) {
        (Party::Node(from), Party::Node(to)) => Some((from, to)),
        _ => None,
    };
    ctx.last_probing(flows.iter().filter_map(link).collect()).await;
    let effects = ctx.since(&before, ["leaders_changed", "bytes_held", "packets_dropped", "bytes_slowed"]).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    NemesisContext::bite(target, effects)
}
