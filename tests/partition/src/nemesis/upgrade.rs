//! Nemeses of a mixed-version cluster: nodes are upgraded and rolled back one at a time, and in the end the upgrade is
//! finished. A node keeps its data directory, whether it was stopped gracefully or killed.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::turn::{Bite, Turn};
use crate::arena::Build;

/// The names of the effects.
pub const UPGRADES: &str = "upgrades";
pub const STEPS_BACK: &str = "steps_back";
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
struct Changes {
    /// Whether the next node is killed. Kills alternate with graceful stops.
    kills_next: bool,
    descriptions: Vec<String>,
    effects: BTreeMap<&'static str, u64>,
}

impl Changes {
    fn new(turn: &mut Turn) -> Changes {
        Changes { kills_next: turn.draw.below(2) == 0, descriptions: Vec::new(), effects: BTreeMap::new() }
    }

    /// Picks a random node that runs the other build, and restarts it with `build`.
    async fn make(&mut self, turn: &mut Turn, build: Build) {
        let (other, effect, verb) = match build {
            Build::New => (Build::Old, UPGRADES, "upgraded"),
            Build::Old => (Build::New, STEPS_BACK, "stepped back"),
        };
        let node = *turn.draw.pick(&turn.arena.running(other));
        let before = turn.arena.build_seen(node).await;
        let was_killed = if self.kills_next {
            turn.arena.kill(&[node]).await;
            true
        } else {
            !turn.arena.terminate(node).await
        };
        self.kills_next = !self.kills_next;
        turn.arena.install(node, build).await;
        turn.arena.start_node(node).await;
        turn.undone().await;
        // The change counts only if the node itself says that it now supports a newer format, or an older one. If both
        // builds have the same format, its process must run another program.
        let after = turn.arena.build_seen(node).await;
        if before.zip(after).is_some_and(|((format_before, program_before), (format, program))| {
            format.cmp(&format_before) == build.cmp(&other) || (format == format_before && program != program_before)
        }) {
            *self.effects.entry(effect).or_default() += 1;
            *self.effects.entry(AFTER_KILL).or_default() += u64::from(was_killed);
        }
        self.descriptions.push(format!("node {node} {verb} after {}", if was_killed { "SIGKILL" } else { "SIGTERM" }));
        turn.arena.wait_ready(node).await;
        turn.compare_builds().await;
    }

    /// Returns the nemesis's report. Its effects include the states that were compared in the fault-free pauses since
    /// the last change of builds.
    fn bite(mut self, turn: &Turn) -> Bite {
        let data_states = (1..=turn.arena.data_shards()).map(|shard| turn.arena.take_compared(shard)).sum();
        self.effects.insert(DATA_STATES_COMPARED, data_states);
        self.effects.insert(SYSTEM_STATES_COMPARED, turn.arena.take_compared(0));
        Turn::bite(self.descriptions.join(", "), self.effects)
    }
}

/// Upgrades a node and rolls one back. Then random nodes change their builds, at least one, until the builds are mixed.
/// So the cluster is mixed whenever other nemeses stop its processes.
pub async fn change_builds(turn: &mut Turn) -> Bite {
    let _processes = turn.arena.take_processes().await;
    let mut changes = Changes::new(turn);
    while !turn.arena.has_diverged() {
        let node = turn.draw_node();
        let build = match changes.descriptions.len() {
            0 => Build::New,
            1 => Build::Old,
            3.. if turn.arena.is_mixed() => break,
            _ if turn.arena.running(Build::Old).contains(&node) => Build::New,
            _ => Build::Old,
        };
        changes.make(turn, build).await;
    }
    changes.bite(turn)
}

/// Upgrades the remaining nodes, and then the cluster's format, while the clients keep running.
pub async fn finish_upgrade(turn: &mut Turn) -> Bite {
    let _processes = turn.arena.take_processes().await;
    let mut changes = Changes::new(turn);
    while let Some(old) = turn.arena.running(Build::Old).first() {
        if let Some(upgraded) = turn.arena.running(Build::New).first()
            && !have_same_format(turn, *old, *upgraded).await
            && finish(turn, *upgraded).await
        {
            turn.arena.record_failure(format!("the upgrade was finished although node {old} ran the old build"));
        }
        changes.make(turn, Build::New).await;
    }
    let upgraded_replicas = upgrade_format(turn).await.unwrap_or_else(|wrong| {
        turn.arena.record_failure(wrong);
        0
    });
    changes.effects.insert(REPLICAS_UPGRADED, upgraded_replicas);
    changes.bite(turn)
}

/// If two builds have the same format, there is nothing to finish, and so nothing to refuse.
async fn have_same_format(turn: &Turn, one: u16, other: u16) -> bool {
    let (one, other) = (turn.arena.formats(one).await, turn.arena.formats(other).await);
    one.zip(other).is_some_and(|(one, other)| one.supported == other.supported)
}

/// Finishes the upgrade, and waits until all replicas have the newest format. Returns their number.
async fn upgrade_format(turn: &mut Turn) -> Result<u64, String> {
    let deadline = Instant::now() + FINISH_MAX;
    let wait_or = async |wrong: String| {
        sleep(POLL_INTERVAL).await;
        if Instant::now() < deadline { Ok(()) } else { Err(format!("{wrong} within {FINISH_MAX:?}")) }
    };
    let asked = turn.draw_node();
    while !finish(turn, asked).await {
        wait_or(format!("node {asked} did not finish the upgrade")).await?;
    }
    let mut upgraded_replicas = 0;
    for node in turn.arena.nodes() {
        loop {
            match turn.arena.formats(node).await {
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
async fn finish(turn: &Turn, node: u16) -> bool {
    let Ok(answer) = turn.arena.observer_of(node).try_json("POST", FINISH_PATH, &json!({})).await else { return false };
    if ![200, 409, 503, 504].contains(&answer.status) {
        turn.arena
            .record_failure(format!("node {node} answered {FINISH_PATH} with {}: {}", answer.status, answer.body));
    }
    answer.status == 200
}
