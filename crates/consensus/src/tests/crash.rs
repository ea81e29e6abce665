//! These tests cut the power at random moments. No acknowledged write may be lost, and every member must start again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use onceward_core::cluster::ShardId;
use onceward_storage::{MemoryStore, ShardState};
use tokio::time::sleep;

use super::{TestCluster, policy, put, write};
use crate::{applied::AppliedPosition, log::positions_on_disk};

/// A test runs this many rounds of load, and each ends with a power cut.
const ROUNDS: u64 = 30;

/// A small seeded random number generator.
struct TestRng(u64);

impl TestRng {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

/// Asserts that the state on a disk is not ahead of the log on it.
fn assert_state_behind_log(disk: &MemoryStore) {
    let last = positions_on_disk(disk, ShardId::SYSTEM).unwrap().last;
    let state = ShardState::open(Arc::new(disk.clone()), ShardId::SYSTEM).unwrap();
    let applied =
        state.applied().map(|applied| AppliedPosition::decode(&bytes::Bytes::copy_from_slice(applied)).unwrap());
    let applied = applied.and_then(|applied| applied.log_id);
    assert!(applied <= last, "the state is at {applied:?}, the log ends at {last:?}");
}

/// The acknowledgements that a cluster's clients have received.
#[derive(Default)]
struct AcknowledgedWrites {
    /// The revisions of all acknowledged writes, which must be unique. If a write is lost, a later one gets the same
    /// revision.
    revisions: BTreeSet<u64>,
    /// The last acknowledged `burst` of each client's policy.
    last: BTreeMap<String, u64>,
}

async fn run_with_power_cuts(nodes: u16, seed: u64, tune: fn(&mut crate::GroupConfig)) {
    let mut rng = TestRng(seed);
    let mut cluster = TestCluster::bootstrap(nodes, tune).await;
    // A newly installed snapshot is ahead of the log until the log is purged up to it. So tests with snapshots skip the
    // check that the state is behind the log.
    let snapshots = cluster.members[&1].config.snapshot_every_bytes < 1 << 20;
    let acknowledged: Arc<Mutex<AcknowledgedWrites>> = Arc::default();
    for round in 0..ROUNDS {
        cluster.leader().await;
        let stop = Arc::new(AtomicBool::new(false));
        let load = (0..4).map(|client| {
            let (groups, stop, acknowledged) = (cluster.groups(), Arc::clone(&stop), Arc::clone(&acknowledged));
            tokio::spawn(async move {
                write_until_stopped(&groups, &format!("policy-{client}"), round * 1_000_000 + 1, &stop, &acknowledged)
                    .await
            })
        });
        let load: Vec<_> = load.collect();
        sleep(Duration::from_millis(rng.roll(80))).await;
        // The power cut hits either one member or all of them at once.
        let victims = match rng.roll(3) {
            0 => (1..=nodes).collect(),
            _ => vec![1 + rng.roll(u64::from(nodes)) as u16],
        };
        let mut disks = Vec::new();
        for victim in victims {
            disks.push(cluster.kill(victim, rng.roll(u64::MAX)).await);
        }
        stop.store(true, Ordering::Relaxed);
        for client in load {
            client.await.unwrap();
        }
        for (me, disk) in disks {
            if !snapshots {
                assert_state_behind_log(&disk);
            }
            cluster.start(me, disk).await;
        }
    }
    assert!(write(&cluster.groups(), "the-end").await);
    cluster.wait_until_converged().await;
    let acknowledged = acknowledged.lock().unwrap();
    assert!(
        acknowledged.revisions.len() > ROUNDS as usize,
        "only {} writes in all rounds",
        acknowledged.revisions.len()
    );
    for group in cluster.groups() {
        for (name, burst) in &acknowledged.last {
            let policy = policy(&group, name).unwrap_or_else(|| panic!("{name} is lost on {}", group.me()));
            assert!(policy.spec.burst >= *burst, "{name} is at {} and was acknowledged at {burst}", policy.spec.burst);
        }
        assert!(policy(&group, "the-end").unwrap().revision > *acknowledged.revisions.last().unwrap());
    }
}

/// Writes the policy `name` with increasing `burst` values, until `stop` is set or an outcome is unknown.
async fn write_until_stopped(
    groups: &[crate::Group],
    name: &str,
    from: u64,
    stop: &AtomicBool,
    acknowledged: &Mutex<AcknowledgedWrites>,
) {
    for burst in from.. {
        let over = async {
            while !stop.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let revision = tokio::select! {
            revision = put(groups, name, burst) => revision,
            () = over => None,
        };
        let Some(revision) = revision else { return };
        let mut acknowledged = acknowledged.lock().unwrap();
        assert!(acknowledged.revisions.insert(revision), "revision {revision} was acknowledged twice: a write is lost");
        acknowledged.last.insert(name.to_owned(), burst);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_keep_acknowledged_writes_across_power_cuts() {
    run_with_power_cuts(3, 1, |config| config.flush_rows = 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_cuts_during_constant_snapshots_and_purges() {
    run_with_power_cuts(3, 2, |config| {
        config.snapshot_every_bytes = 8 << 10;
        config.keep_bytes = 2 << 10;
        config.flush_rows = 4;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_member_keeps_acknowledged_writes_across_power_cuts() {
    run_with_power_cuts(1, 3, |config| config.flush_rows = 1).await;
}
