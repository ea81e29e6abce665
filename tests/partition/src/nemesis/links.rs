//! Nemeses of partial link failures. A leader's heartbeats still reach some nodes, so an election alone doesn't help.

use std::time::Duration;

use onceward_tests::links::{Flow, FlowMode, LinkCondition, Party};

use super::{
    context::{NemesisContext, NemesisReport},
    network::flows_between,
};

/// One link of a leader is cut.
pub async fn cut_link(ctx: &mut NemesisContext) -> NemesisReport {
    let (leader, others) = leader_and_others(ctx).await;
    inject_and_probe(
        ctx,
        &flows_between(&[leader], &others[..1]),
        LinkCondition::hold(),
        format!("{leader} and {}", others[0]),
    )
    .await
}

/// Large packets from a leader vanish, or those to it, or both.
pub async fn wrong_mtu(ctx: &mut NemesisContext) -> NemesisReport {
    let (leader, others) = leader_and_others(ctx).await;
    let (direction, outwards) = *ctx.rng.pick(&[("from", Some(true)), ("to", Some(false)), ("from and to", None)]);
    let mut flows = flows_between(&[leader], &others);
    flows.retain(|flow| outwards.is_none_or(|outwards| outwards == (flow.from == Party::Node(leader))));
    let condition = LinkCondition { mode: FlowMode::SmallOnly, ..LinkCondition::default() };
    inject_and_probe(ctx, &flows, condition, format!("{direction} node {leader}")).await
}

/// A leader can call the others, but they can't call it.
pub async fn firewall(ctx: &mut NemesisContext) -> NemesisReport {
    let (leader, others) = leader_and_others(ctx).await;
    let flows: Vec<Flow> = others.iter().map(|other| Flow::between_nodes(*other, leader)).collect();
    let condition = LinkCondition { mode: FlowMode::AnswersOnly, ..LinkCondition::default() };
    inject_and_probe(ctx, &flows, condition, format!("node {leader}")).await
}

/// Makes a leader's round trips longer than its heartbeat interval.
pub async fn distant_node(ctx: &mut NemesisContext) -> NemesisReport {
    let (leader, others) = leader_and_others(ctx).await;
    let condition = LinkCondition { delay: Duration::from_millis(150), ..LinkCondition::default() };
    inject_and_probe(ctx, &flows_between(&[leader], &others), condition, format!("node {leader}")).await
}

/// One node is cut off, and the leader of the system shard reaches only one of the others.
pub async fn lone_link(ctx: &mut NemesisContext) -> NemesisReport {
    let leader = ctx.cluster.leader_of(0).await;
    let mut others = ctx.nodes_except(leader);
    ctx.rng.shuffle(&mut others);
    let (reached, gone) = (others[0], others[1]);
    let flows = [flows_between(&[leader], &others[1..]), flows_between(&[gone], &ctx.nodes_except(gone))].concat();
    inject_and_probe(ctx, &flows, LinkCondition::hold(), format!("{leader} reaches only {reached}, and {gone} nobody"))
        .await
}

async fn leader_and_others(ctx: &mut NemesisContext) -> (u16, Vec<u16>) {
    let leader = ctx.draw_leader().await;
    let mut others = ctx.nodes_except(leader);
    ctx.rng.shuffle(&mut others);
    (leader, others)
}

async fn inject_and_probe(
    ctx: &NemesisContext,
    flows: &[Flow],
    condition: LinkCondition,
    target: String,
) -> NemesisReport {
    let before = ctx.before().await;
    ctx.cluster.add_layer(ctx.layer, flows, condition).await;
    let link = |flow: &Flow| match (flow.from, flow.to) {
        (Party::Node(from), Party::Node(to)) => Some((from, to)),
        _ => None,
    };
    ctx.wait_checking_availability(flows.iter().filter_map(link).collect()).await;
    let effects = ctx.since(&before, ["leaders_changed", "bytes_held", "packets_dropped", "bytes_slowed"]).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    NemesisContext::report(target, effects)
}
