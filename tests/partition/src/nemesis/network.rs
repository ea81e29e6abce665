//! Nemeses of the network: all kinds of cuts, links that are slow, flaky or corrupt, and clients that are cut off.

use std::time::Duration;

use onceward_checkers::history::{Isolation, Record};
use onceward_tests::links::{Condition, Flow, Party};
use tokio::time::{Instant, sleep};

use super::context::{Bite, NemesisContext};

/// How long a leader stays isolated. Its lease ends, and another leader is elected and serves.
const ISOLATED_MS: (u64, u64) = (4_000, 6_000);
/// The pause between isolating two leaders, so that shards serve again before the next one is lost.
const APART: Duration = Duration::from_secs(2);
/// Each corruption costs a connection, and the links must still carry something.
const CORRUPT_PER_1000: u32 = 5;
/// The counters of held data, for both kinds of network.
const HELD: [&str; 3] = ["bytes_held", "connections_held", "packets_dropped"];

/// Isolates one leader after the other from all other nodes. Requests go to both sides.
pub async fn leader_isolated(ctx: &mut NemesisContext) -> Bite {
    let _cut = ctx.arena.take_links().await;
    let before = ctx.before().await;
    let (mut refused, mut isolated) = (0, Vec::new());
    while ctx.left() > APART {
        let leader = ctx.draw_leader().await;
        let others = ctx.nodes_but(leader);
        isolated.push(leader.to_string());
        let (condition, time) = (drawn_cut(ctx), ctx.draw_ms(ISOLATED_MS.0, ISOLATED_MS.1));
        let (led, began) = (ctx.arena.led_by(leader), Instant::now());
        ctx.arena.lay(ctx.layer, &across(&[leader], &others), condition).await;
        let from_us = ctx.recorder.now_us();
        let loss = ctx.lost(began, &led, &others);
        let shards = ctx.arena.shards();
        let asked = ctx.wait_probing(time, vec![ctx.arena.observer_of(leader).clone()], &shards).await;
        refused += asked.refused();
        ctx.record_failover(loss).await;
        let until_us = ctx.recorder.now_us();
        ctx.recorder.record(Record::Isolation(Isolation { from_us, until_us, node: leader }));
        ctx.arena.lift(ctx.layer).await;
        ctx.undone().await;
        sleep(APART.min(ctx.left())).await;
    }
    let mut effects = ctx.since(&before, ["leaders_changed"]).await;
    effects.push(("refused_in_minority", refused));
    NemesisContext::bite(format!("leaders {}", isolated.join(", ")), effects)
}

pub async fn random_halves(ctx: &mut NemesisContext) -> Bite {
    let mut nodes = ctx.arena.nodes();
    ctx.draw.shuffle(&mut nodes);
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    let _cut = ctx.arena.take_links().await;
    let before = ctx.before().await;
    let mut led: Vec<u16> = minority.iter().flat_map(|node| ctx.arena.led_by(*node)).collect();
    // With five nodes, three vote in a shard, and the smaller side may have two of them. Then the shard correctly stays
    // there.
    led.retain(|shard| {
        let voters = ctx.arena.voters(*shard);
        voters.iter().filter(|voter| majority.contains(voter)).count() * 2 > voters.len()
    });
    let (condition, began) = (drawn_cut(ctx), Instant::now());
    ctx.arena.lay(ctx.layer, &across(minority, majority), condition).await;
    let loss = ctx.lost(began, &led, majority);
    let asked = minority.iter().map(|node| ctx.arena.observer_of(*node).clone()).collect();
    let tally = ctx.wait_probing(Duration::MAX, asked, &ctx.arena.shards()).await;
    ctx.record_failover(loss).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    let mut effects = ctx.since(&before, ["leaders_changed"]).await;
    effects.push(("refused_in_minority", tally.refused()));
    NemesisContext::bite(format!("{minority:?} from {majority:?}"), effects)
}

/// Cuts one direction between a leader and one or all other nodes. The other direction keeps working.
pub async fn one_way(ctx: &mut NemesisContext) -> Bite {
    let node = ctx.draw_leader().await;
    let others = ctx.nodes_but(node);
    let one = *ctx.draw.pick(&others);
    let said = |to: &[u16]| to.iter().map(|to| Flow::between_nodes(node, *to)).collect::<Vec<Flow>>();
    let (flows, target) = match ctx.draw.below(4) {
        0 => (said(&[one]), format!("{node} to {one}")),
        1 => (vec![Flow::between_nodes(one, node)], format!("{one} to {node}")),
        2 => (said(&others), format!("all from {node}")),
        _ => (said(&others).into_iter().map(Flow::back).collect(), format!("all to {node}")),
    };
    let _cut = ctx.arena.take_links().await;
    held(ctx, &flows, target).await
}

/// Two halves reach each other only through a node between them.
pub async fn bridge(ctx: &mut NemesisContext) -> Bite {
    let mut nodes = ctx.arena.nodes();
    ctx.draw.shuffle(&mut nodes);
    let (between, halves) = nodes.split_first().expect("clusters have nodes");
    let (left, right) = halves.split_at(halves.len() / 2);
    let _cut = ctx.arena.take_links().await;
    held(ctx, &across(left, right), format!("{left:?} – {between} – {right:?}")).await
}

async fn held(ctx: &NemesisContext, flows: &[Flow], target: String) -> Bite {
    let before = ctx.before().await;
    ctx.arena.lay(ctx.layer, flows, Condition::hold()).await;
    ctx.last().await;
    let mut effects = ctx.since(&before, HELD).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    effects.extend(ctx.since(&before, ["leaders_changed"]).await);
    NemesisContext::bite(target, effects)
}

/// Links have a delay of tens of milliseconds in each direction, and half a megabyte per second.
pub async fn slow_links(ctx: &mut NemesisContext) -> Bite {
    let condition = Condition {
        delay: ctx.draw_ms(10, 40),
        jitter: ctx.draw_ms(10, 60),
        bytes_per_s: Some(512 << 10),
        ..Condition::default()
    };
    let before = ctx.before().await;
    ctx.arena.lay(ctx.layer, &all(&ctx.arena.nodes()), condition).await;
    ctx.last().await;
    let effects = ctx.since(&before, ["bytes_slowed"]).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    NemesisContext::bite(format!("all, by {:?} and up to {:?} more", condition.delay, condition.jitter), effects)
}

/// One link after the other is cut for a moment, reset, half closed or throttled.
pub async fn flaky_links(ctx: &mut NemesisContext) -> Bite {
    let before = ctx.before().await;
    let mut flows = all(&ctx.arena.nodes());
    while !ctx.left().is_zero() {
        ctx.draw.shuffle(&mut flows);
        let (flow, moment) = (flows[0], ctx.draw_ms(100, 1_500));
        match ctx.draw.below(4) {
            0 => ctx.arena.lay(ctx.layer, &[flow], Condition::hold()).await,
            1 => {
                let throttled = Condition { bytes_per_s: Some(20 << 10), ..Condition::default() };
                ctx.arena.lay(ctx.layer, &[flow, flow.back()], throttled).await;
            }
            2 => ctx.arena.reset(flow).await,
            _ => ctx.arena.half_close(flow).await,
        }
        ctx.last_for(moment).await;
        ctx.arena.lift(ctx.layer).await;
    }
    ctx.undone().await;
    let names = ["connections_reset", "half_closed", "bytes_held", "packets_dropped", "packets_rejected"];
    let effects = ctx.since(&before, names).await;
    NemesisContext::bite("one link after the other", effects)
}

pub async fn corrupt(ctx: &mut NemesisContext) -> Bite {
    let before = ctx.before().await;
    let condition = Condition { corrupt_per_1000: CORRUPT_PER_1000, ..Condition::default() };
    ctx.arena.lay(ctx.layer, &all(&ctx.arena.nodes()), condition).await;
    ctx.last().await;
    let effects = ctx.since(&before, ["bytes_corrupted", "packets_dropped"]).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    NemesisContext::bite("all links between nodes", effects)
}

/// Clients cannot reach one node, or don't get its answers, or both.
pub async fn client_links(ctx: &mut NemesisContext) -> Bite {
    let node = ctx.draw_node();
    let there = Flow::new(Party::Clients, Party::Node(node));
    let (flows, target) = match ctx.draw.below(3) {
        0 => (vec![there], format!("clients to {node}")),
        1 => (vec![there.back()], format!("{node} to clients")),
        _ => (vec![there, there.back()], format!("clients and {node}")),
    };
    let condition = drawn_cut(ctx);
    ctx.arena.lay(ctx.layer, &flows, condition).await;
    let client = vec![ctx.arena.client_of(node).clone()];
    let tally = ctx.wait_probing(Duration::MAX, client, &ctx.arena.shards()).await;
    ctx.arena.lift(ctx.layer).await;
    ctx.undone().await;
    // A cut link lets nothing through. If the node refuses requests, another nemesis is the reason.
    let lost = if tally.served() == 0 { tally.refused() } else { 0 };
    NemesisContext::bite(target, [("requests_lost", lost)])
}

/// Picks a silent cut or one that resets connections, because peers notice these in different ways.
fn drawn_cut(ctx: &mut NemesisContext) -> Condition {
    match ctx.draw.below(3) {
        0 => Condition::reset(),
        _ => Condition::hold(),
    }
}

/// Both directions of all links between two sides.
pub fn across(left: &[u16], right: &[u16]) -> Vec<Flow> {
    let there = left.iter().flat_map(|from| right.iter().map(|to| Flow::between_nodes(*from, *to)));
    there.flat_map(|flow| [flow, flow.back()]).collect()
}

/// Both directions of all links.
fn all(nodes: &[u16]) -> Vec<Flow> {
    let from = |from: &u16| nodes.iter().filter(|to| *to != from).map(|to| Flow::between_nodes(*from, *to)).collect();
    nodes.iter().flat_map(|node| -> Vec<Flow> { from(node) }).collect()
}
