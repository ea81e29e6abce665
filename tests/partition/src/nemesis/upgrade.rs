//! Nemeses of a mixed-version cluster: nodes are upgraded and rolled back one at a time, and in the end the upgrade is
//! finished. A node keeps its data directory, whether it was stopped gracefully or killed.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::context::{NemesisContext, NemesisReport};
use crate::test_cluster::Build;

/// The names of the effects.
pub const UPGRADES: &str = "upgrades";
pub const ROLLBACKS: &str = "steps_back";
pub const AFTER_KILL: &str = "after_kill";
pub const REPLICAS_UPGRADED: &str = "replicas_risen";
pub const SYSTEM_STATES_COMPARED: &str = "system_states_compared";
pub const DATA_STATES_COMPARED: &str = "data_states_compared";

const FINISH_PATH: &str = "/v1/cluster/upgrade/finish";
/// How long a healthy cluster on a busy machine may take to accept the request to finish the upgrade, and then to
/// upgrade its format.
const FINISH_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The changes of builds that one nemesis has made.
struct BuildChanges {
    /// Whether the next node is killed. Kills alternate with graceful stops.
    kills_next: bool,
    descriptions: Vec<String>,
    effects: BTreeMap<&'static str, u64>,
}

impl BuildChanges {
    fn new(ctx: &mut NemesisContext) -> BuildChanges {
        BuildChanges { kills_next: ctx.rng.below(2) == 0, descriptions: Vec::new(), effects: BTreeMap::new() }
    }

    /// Picks a random node that runs the other build, and restarts it with `build`.
    async fn switch_node_to(&mut self, ctx: &mut NemesisContext, build: Build) {
        let (other, effect, verb) = match build {
            Build::New => (Build::Old, UPGRADES, "upgraded"),
            Build::Old => (Build::New, ROLLBACKS, "rolled back"),
        };
        let node = *ctx.rng.pick(&ctx.cluster.running(other));
        let before = ctx.cluster.build_seen(node).await;
        let was_killed = if self.kills_next {
            ctx.cluster.kill(&[node]).await;
            true
        } else {
            !ctx.cluster.terminate(node).await
        };
        self.kills_next = !self.kills_next;
        ctx.cluster.install(node, build).await;
        ctx.cluster.start_node(node).await;
        ctx.record_recovery().await;
        // The change counts only if the node itself says that it now supports a newer format, or an older one. If both
        // builds have the same format, its process must run another program.
        let after = ctx.cluster.build_seen(node).await;
        if before.zip(after).is_some_and(|((format_before, program_before), (format, program))| {
            format.cmp(&format_before) == build.cmp(&other) || (format == format_before && program != program_before)
        }) {
            *self.effects.entry(effect).or_default() += 1;
            *self.effects.entry(AFTER_KILL).or_default() += u64::from(was_killed);
        }
        self.descriptions.push(format!("node {node} {verb} after {}", if was_killed { "SIGKILL" } else { "SIGTERM" }));
        ctx.cluster.wait_ready(node).await;
        ctx.compare_builds().await;
    }

    /// Returns the nemesis's report. Its effects include the states that were compared in the fault-free pauses since
    /// the last change of builds.
    fn into_report(mut self, ctx: &NemesisContext) -> NemesisReport {
        let data_states = (1..=ctx.cluster.data_shards()).map(|shard| ctx.cluster.take_compared(shard)).sum();
        self.effects.insert(DATA_STATES_COMPARED, data_states);
        self.effects.insert(SYSTEM_STATES_COMPARED, ctx.cluster.take_compared(0));
        NemesisContext::report(self.descriptions.join(", "), self.effects)
    }
}

/// Upgrades a node and rolls one back. Then random nodes change their builds, at least one, until the builds are mixed.
/// So the cluster is mixed whenever other nemeses stop its processes.
pub async fn change_builds(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let mut changes = BuildChanges::new(ctx);
    while !ctx.cluster.has_diverged() {
        let node = ctx.draw_node();
        let build = match changes.descriptions.len() {
            0 => Build::New,
            1 => Build::Old,
            3.. if ctx.cluster.is_mixed() => break,
            _ if ctx.cluster.running(Build::Old).contains(&node) => Build::New,
            _ => Build::Old,
        };
        changes.switch_node_to(ctx, build).await;
    }
    changes.into_report(ctx)
}

/// Upgrades the remaining nodes, and then the cluster's format, while the clients keep running.
pub async fn finish_upgrade(ctx: &mut NemesisContext) -> NemesisReport {
    let _processes = ctx.cluster.lock_processes().await;
    let mut changes = BuildChanges::new(ctx);
    while let Some(old) = ctx.cluster.running(Build::Old).first() {
        if let Some(upgraded) = ctx.cluster.running(Build::New).first()
            && !have_same_format(ctx, *old, *upgraded).await
            && finish(ctx, *upgraded).await
        {
            ctx.cluster.record_failure(format!("the upgrade was finished although node {old} ran the old build"));
        }
        changes.switch_node_to(ctx, Build::New).await;
    }
    let upgraded_replicas = upgrade_format(ctx).await.unwrap_or_else(|wrong| {
        ctx.cluster.record_failure(wrong);
        0
    });
    changes.effects.insert(REPLICAS_UPGRADED, upgraded_replicas);
    changes.into_report(ctx)
}

/// If two builds have the same format, there is nothing to finish, and so nothing to refuse.
async fn have_same_format(ctx: &NemesisContext, one: u16, other: u16) -> bool {
    let (one, other) = (ctx.cluster.formats(one).await, ctx.cluster.formats(other).await);
    one.zip(other).is_some_and(|(one, other)| one.supported == other.supported)
}

/// Finishes the upgrade, and waits until all replicas have the newest format. Returns their number.
async fn upgrade_format(ctx: &mut NemesisContext) -> Result<u64, String> {
    let deadline = Instant::now() + FINISH_MAX;
    let wait_or = async |wrong: String| {
        sleep(POLL_INTERVAL).await;
        if Instant::now() < deadline { Ok(()) } else { Err(format!("{wrong} within {FINISH_MAX:?}")) }
    };
    let asked = ctx.draw_node();
    while !finish(ctx, asked).await {
        wait_or(format!("node {asked} did not finish the upgrade")).await?;
    }
    let mut upgraded_replicas = 0;
    for node in ctx.cluster.nodes() {
        loop {
            match ctx.cluster.formats(node).await {
                Some(formats) if formats.replicas.iter().all(|format| *format == formats.supported) => {
                    upgraded_replicas += formats.replicas.len() as u64;
                    break;
                }
                _ => wait_or(format!("the replicas of node {node} did not rise to the newest format")).await?,
            }
        }
    }
    Ok(upgraded_replicas)
}

/// Asks a node once to finish the upgrade. Returns whether it did.
async fn finish(ctx: &NemesisContext, node: u16) -> bool {
    let Ok(answer) = ctx.cluster.direct_client(node).try_json("POST", FINISH_PATH, &json!({})).await else {
        return false;
    };
    if ![200, 409, 503, 504].contains(&answer.status) {
        ctx.cluster
            .record_failure(format!("node {node} answered {FINISH_PATH} with {}: {}", answer.status, answer.body));
    }
    answer.status == 200
}
