//! Nemeses of the network: all kinds of cuts, links that are slow, flaky or corrupt, and clients that are cut off.

use std::time::Duration;

use onceward_checkers::history::{Isolation, Record};
use onceward_tests::links::{Flow, LinkCondition, Party};
use tokio::time::{Instant, sleep};

use super::context::{NemesisContext, NemesisReport};

/// How long a leader stays isolated. Its lease ends, and another leader is elected and serves.
const ISOLATED_MS: (u64, u64) = (4_000, 6_000);
/// The pause between isolating two leaders, so that shards serve again before the next one is lost.
const PAUSE_BETWEEN_LEADERS: Duration = Duration::from_secs(2);
/// Each corruption costs a connection, and the links must still carry something.
const CORRUPT_PER_1000: u32 = 5;
/// The counters of held data, for both kinds of network.
const HELD: [&str; 3] = ["bytes_held", "connections_held", "packets_dropped"];

/// Isolates one leader after the other from all other nodes. Requests go to both sides.
pub async fn leader_isolated(ctx: &mut NemesisContext) -> NemesisReport {
    let _cut = ctx.cluster.lock_links().await;
    let before = ctx.before().await;
    let (mut refused, mut isolated) = (0, Vec::new());
    while ctx.time_left() > PAUSE_BETWEEN_LEADERS {
        let leader = ctx.draw_leader().await;
        let others = ctx.nodes_except(leader);
        isolated.push(leader.to_string());
        let (condition, time) = (random_cut(ctx), ctx.draw_ms(ISOLATED_MS.0, ISOLATED_MS.1));
        let (led, began) = (ctx.cluster.led_by(leader), Instant::now());
        ctx.cluster.add_layer(ctx.layer, &flows_between(&[leader], &others), condition).await;
        let from_us = ctx.recorder.now_us();
        let loss = ctx.start_failover_timer(began, &led, &others);
        let shards = ctx.cluster.shards();
        let asked = ctx.wait_probing(time, vec![ctx.cluster.direct_client(leader).clone()], &shards).await;
        refused += asked.refused();
        ctx.record_failover(loss).await;
        let until_us = ctx.recorder.now_us();
        ctx.recorder.record(Record::Isolation(Isolation { from_us, until_us, node: leader }));
        ctx.cluster.remove_layer(ctx.layer).await;
        ctx.record_recovery().await;
        sleep(PAUSE_BETWEEN_LEADERS.min(ctx.time_left())).await;
    }
    let mut effects = ctx.since(&before, ["leaders_changed"]).await;
    effects.push(("refused_in_minority", refused));
    NemesisContext::report(format!("leaders {}", isolated.join(", ")), effects)
}

pub async fn random_halves(ctx: &mut NemesisContext) -> NemesisReport {
    let mut nodes = ctx.cluster.nodes();
    ctx.rng.shuffle(&mut nodes);
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let _cut = ctx.cluster.lock_links().await;
    let before = ctx.before().await;
    let mut led: Vec<u16> = minority.iter().flat_map(|node| ctx.cluster.led_by(*node)).collect();
    // With five nodes, three vote in a shard, and the smaller side may have two of them. Then the shard correctly stays
    // there.
    led.retain(|shard| {
        let voters = ctx.cluster.voters(*shard);
        voters.iter().filter(|voter| majority.contains(voter)).count() * 2 > voters.len()
    });
    let (condition, began) = (random_cut(ctx), Instant::now());
    ctx.cluster.add_layer(ctx.layer, &flows_between(minority, majority), condition).await;
    let loss = ctx.start_failover_timer(began, &led, majority);
    let asked = minority.iter().map(|node| ctx.cluster.direct_client(*node).clone()).collect();
    let tally = ctx.wait_probing(Duration::MAX, asked, &ctx.cluster.shards()).await;
    ctx.record_failover(loss).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    let mut effects = ctx.since(&before, ["leaders_changed"]).await;
    effects.push(("refused_in_minority", tally.refused()));
    NemesisContext::report(format!("{minority:?} from {majority:?}"), effects)
}

/// Cuts one direction between a leader and one or all other nodes. The other direction keeps working.
pub async fn one_way(ctx: &mut NemesisContext) -> NemesisReport {
    let node = ctx.draw_leader().await;
    let others = ctx.nodes_except(node);
    let one = *ctx.rng.pick(&others);
    let said = |to: &[u16]| to.iter().map(|to| Flow::between_nodes(node, *to)).collect::<Vec<Flow>>();
    let (flows, target) = match ctx.rng.below(4) {
        0 => (said(&[one]), format!("{node} to {one}")),
        1 => (vec![Flow::between_nodes(one, node)], format!("{one} to {node}")),
        2 => (said(&others), format!("all from {node}")),
        _ => (said(&others).into_iter().map(Flow::reversed).collect(), format!("all to {node}")),
    };
    let _cut = ctx.cluster.lock_links().await;
    hold_flows(ctx, &flows, target).await
}

/// Two halves reach each other only through a node between them.
pub async fn bridge(ctx: &mut NemesisContext) -> NemesisReport {
    let mut nodes = ctx.cluster.nodes();
    ctx.rng.shuffle(&mut nodes);
    let (between, halves) = nodes.split_first().expect("clusters have nodes");
    let (left, right) = halves.split_at(halves.len() / 2);
    let _cut = ctx.cluster.lock_links().await;
    hold_flows(ctx, &flows_between(left, right), format!("{left:?} – {between} – {right:?}")).await
}

async fn hold_flows(ctx: &NemesisContext, flows: &[Flow], target: String) -> NemesisReport {
    let before = ctx.before().await;
    ctx.cluster.add_layer(ctx.layer, flows, LinkCondition::hold()).await;
    ctx.wait_until_end().await;
    let mut effects = ctx.since(&before, HELD).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    effects.extend(ctx.since(&before, ["leaders_changed"]).await);
    NemesisContext::report(target, effects)
}

/// Links have a delay of tens of milliseconds in each direction, and half a megabyte per second.
pub async fn slow_links(ctx: &mut NemesisContext) -> NemesisReport {
    let condition = LinkCondition {
        delay: ctx.draw_ms(10, 40),
        jitter: ctx.draw_ms(10, 60),
        bytes_per_s: Some(512 << 10),
        ..LinkCondition::default()
    };
    let before = ctx.before().await;
    ctx.cluster.add_layer(ctx.layer, &all(&ctx.cluster.nodes()), condition).await;
    ctx.wait_until_end().await;
    let effects = ctx.since(&before, ["bytes_slowed"]).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    NemesisContext::report(format!("all, by {:?} and up to {:?} more", condition.delay, condition.jitter), effects)
}

/// One link after the other is cut for a moment, reset, half closed or throttled.
pub async fn flaky_links(ctx: &mut NemesisContext) -> NemesisReport {
    let before = ctx.before().await;
    let mut flows = all(&ctx.cluster.nodes());
    while !ctx.time_left().is_zero() {
        ctx.rng.shuffle(&mut flows);
        let (flow, moment) = (flows[0], ctx.draw_ms(100, 1_500));
        match ctx.rng.below(4) {
            0 => ctx.cluster.add_layer(ctx.layer, &[flow], LinkCondition::hold()).await,
            1 => {
                let throttled = LinkCondition { bytes_per_s: Some(20 << 10), ..LinkCondition::default() };
                ctx.cluster.add_layer(ctx.layer, &[flow, flow.reversed()], throttled).await;
            }
            2 => ctx.cluster.reset(flow).await,
            _ => ctx.cluster.half_close(flow).await,
        }
        ctx.wait_at_most(moment).await;
        ctx.cluster.remove_layer(ctx.layer).await;
    }
    ctx.record_recovery().await;
    let names = ["connections_reset", "half_closed", "bytes_held", "packets_dropped", "packets_rejected"];
    let effects = ctx.since(&before, names).await;
    NemesisContext::report("one link after the other", effects)
}

pub async fn corrupt(ctx: &mut NemesisContext) -> NemesisReport {
    let before = ctx.before().await;
    let condition = LinkCondition { corrupt_per_1000: CORRUPT_PER_1000, ..LinkCondition::default() };
    ctx.cluster.add_layer(ctx.layer, &all(&ctx.cluster.nodes()), condition).await;
    ctx.wait_until_end().await;
    let effects = ctx.since(&before, ["bytes_corrupted", "packets_dropped"]).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    NemesisContext::report("all links between nodes", effects)
}

/// Clients cannot reach one node, or don't get its answers, or both.
pub async fn client_links(ctx: &mut NemesisContext) -> NemesisReport {
    let node = ctx.draw_node();
    let there = Flow::new(Party::Clients, Party::Node(node));
    let (flows, target) = match ctx.rng.below(3) {
        0 => (vec![there], format!("clients to {node}")),
        1 => (vec![there.reversed()], format!("{node} to clients")),
        _ => (vec![there, there.reversed()], format!("clients and {node}")),
    };
    let condition = random_cut(ctx);
    ctx.cluster.add_layer(ctx.layer, &flows, condition).await;
    let client = vec![ctx.cluster.client_of(node).clone()];
    let tally = ctx.wait_probing(Duration::MAX, client, &ctx.cluster.shards()).await;
    ctx.cluster.remove_layer(ctx.layer).await;
    ctx.record_recovery().await;
    // A cut link lets nothing through. If the node refuses requests, another nemesis is the reason.
    let lost = if tally.served() == 0 { tally.refused() } else { 0 };
    NemesisContext::report(target, [("requests_lost", lost)])
}

/// Picks a silent cut or one that resets connections, because peers notice these in different ways.
fn random_cut(ctx: &mut NemesisContext) -> LinkCondition {
    match ctx.rng.below(3) {
        0 => LinkCondition::reset(),
        _ => LinkCondition::hold(),
    }
}

/// Both directions of all links between two sides.
pub fn flows_between(left: &[u16], right: &[u16]) -> Vec<Flow> {
    let there = left.iter().flat_map(|from| right.iter().map(|to| Flow::between_nodes(*from, *to)));
    there.flat_map(|flow| [flow, flow.reversed()]).collect()
}

/// Both directions of all links.
fn all(nodes: &[u16]) -> Vec<Flow> {
    let from = |from: &u16| nodes.iter().filter(|to| *to != from).map(|to| Flow::between_nodes(*from, *to)).collect();
    nodes.iter().flat_map(|node| -> Vec<Flow> { from(node) }).collect()
}
