//! Tests of members that join, leave or lag: snapshots, replacement, and requests for another generation.

use std::{
    ops::Range,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use onceward_core::time::ShardTime;
use onceward_storage::{LogWriter, MemoryStore, Store};
use onceward_transport::TrafficClass;
use tokio::time::{Instant, timeout};

use super::{SlowDisk, TestCluster, TestLinks, TokioClock, config, has_policy, member, wait_for, write};
use crate::{
    ConsensusError, Group, GroupConfig,
    frames::{self, RaftMethod, SnapshotChunk, Transfer},
    group::GroupFuture,
    state::ReplicaState,
    types::{AppendRequest, Entry, Payload, Vote, log_id},
};

/// Lowers the byte limits for snapshots and purges, so that a test doesn't need thousands of entries.
fn small_log_limits(config: &mut GroupConfig) {
    config.snapshot_every_bytes = 16 << 10;
    config.keep_bytes = 4 << 10;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_lags_behind_the_purged_log_gets_a_snapshot() {
    let mut cluster = TestCluster::bootstrap(3, small_log_limits).await;
    assert!(write(&cluster.groups(), "first").await);
    cluster.wait_until_converged().await;
    let leader = cluster.leader().await;
    let lagging = cluster.groups().into_iter().find(|group| group.me() != leader.me()).unwrap();
    let node = lagging.me().node.0;
    let stopped_at = lagging.status().last_log_index;
    cluster.network.isolate(node, (1..=3).filter(|other| *other != node));
    let others: Vec<_> = cluster.groups().into_iter().filter(|group| group.me() != lagging.me()).collect();
    let mut written = 0;
    while others.iter().any(|group| group.status().purged_index <= stopped_at) {
        assert!(write(&others, &format!("policy-{written}")).await);
        written += 1;
        assert!(written < 10_000, "the log is never purged");
    }
    cluster.network.heal();
    cluster.wait_until_converged().await;
    wait_for("a snapshot, not entries only", || async { (lagging.status().purged_index > stopped_at).then_some(()) })
        .await;
    assert!((0..written).all(|number| has_policy(&lagging, &format!("policy-{number}"))));
    assert!(lagging.status().log_bytes < 64 << 10);

    // The member must be able to restart from the snapshot that it installed.
    let (me, disk) = cluster.kill(node, 1).await;
    cluster.start(me, disk).await;
    assert!(write(&cluster.groups(), "last").await);
    cluster.wait_until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_follower_does_not_block_log_purging_indefinitely() {
    let cluster = TestCluster::bootstrap(3, small_log_limits).await;
    assert!(write(&cluster.groups(), "first").await);
    cluster.wait_until_converged().await;
    let leader = cluster.leader().await;
    let slow = cluster.groups().into_iter().find(|group| group.me() != leader.me()).unwrap();
    // Each append arrives, although late, so openraft sees nothing wrong.
    *cluster.network.slow.lock().unwrap() = Some((slow.me().node, Duration::from_secs(3)));
    for written in 0.. {
        if leader.status().purged_index > slow.status().last_log_index {
            break;
        }
        assert!(written < 10_000, "the log is {} bytes long", leader.log_bytes());
        // The names repeat because the number of policies is limited.
        assert!(write(&cluster.groups(), &format!("policy-{}", written % 500)).await);
    }
    assert!(leader.forced_purges() > 0);
    *cluster.network.slow.lock().unwrap() = None;
    cluster.wait_until_converged().await;
}

fn blank(index: u64) -> Entry {
    Entry { log_id: log_id(1, index), payload: Payload::Blank }
}

/// A follower to which the test sends requests in the role of its leaders. Its log has twenty entries of the first
/// term, of which three are applied.
struct Follower {
    group: Group,
    fatal: Arc<Mutex<Vec<String>>>,
}

const FIRST_LEADER: u16 = 1;
const SECOND_LEADER: u16 = 2;

impl Follower {
    async fn start(disk: SlowDisk) -> Follower {
        let me = member(3, 0);
        let store: Arc<dyn Store> = Arc::new(disk);
        let writer = LogWriter::start(Arc::clone(&store), Arc::new(|error| panic!("{error}")));
        let (links, clock) =
            (Arc::new(TestLinks { me, network: Arc::default() }), Arc::new(TokioClock(Instant::now())));
        let fatal: Arc<Mutex<Vec<String>>> = Arc::default();
        let told = Arc::clone(&fatal);
        let on_fatal = Arc::new(move |what: String| told.lock().unwrap().push(what));
        let group =
            Group::open(GroupConfig { unapplied_bytes_max: 0, ..config(me) }, store, writer, links, clock, on_fatal)
                .await
                .unwrap();
        group.run();
        let follower = Follower { group, fatal };
        follower.append(FIRST_LEADER, None, 0..20).await.unwrap();
        follower.until_applied(2).await;
        follower
    }

    fn call(&self, leader: u16, method: RaftMethod, body: Bytes) -> GroupFuture<'_, Result<Bytes, String>> {
        self.group.handle(member(leader, 0), TrafficClass::Log, method as u8, body)
    }

    /// Sends an append from `leader`, whose term equals its node number.
    fn append(&self, leader: u16, prev: Option<u64>, entries: Range<u64>) -> GroupFuture<'_, Result<Bytes, String>> {
        self.append_committed(leader, prev, entries, 2)
    }

    fn append_committed(
        &self,
        leader: u16,
        prev: Option<u64>,
        entries: Range<u64>,
        committed: u64,
    ) -> GroupFuture<'_, Result<Bytes, String>> {
        let rpc = AppendRequest {
            vote: Vote::new_committed(leader.into(), member(leader, 0).to_u64()),
            prev_log_id: prev.map(|index| log_id(1, index)),
            entries: entries.map(blank).collect(),
            leader_commit: Some(log_id(1, committed)),
        };
        self.call(leader, RaftMethod::Append, frames::encode_append_request(self.group.me(), &rpc))
    }

    async fn send(&self, leader: u16, chunk: &SnapshotChunk) -> Result<(), String> {
        let body = frames::encode_snapshot_chunk(self.group.me(), chunk);
        self.call(leader, RaftMethod::SnapshotChunk, body).await.map(drop)
    }

    fn install(&self, leader: u16, transfer: &Transfer) -> GroupFuture<'_, Result<Bytes, String>> {
        self.call(leader, RaftMethod::SnapshotInstall, frames::encode_snapshot_install(self.group.me(), transfer))
    }

    async fn until_applied(&self, index: u64) {
        let applied = || async { (self.group.status().applied_index == Some(index)).then_some(()) };
        wait_for("the entries applied", applied).await;
    }

    async fn stop(self) {
        assert_eq!(*self.fatal.lock().unwrap(), [""; 0]);
        self.group.stop().await;
    }
}

/// Returns the transfer and the chunks that `leader` would send for a state with `entries` applied entries.
fn snapshot(leader: u16, entries: u64) -> (Transfer, Vec<SnapshotChunk>) {
    let me = member(leader, 0);
    let state = ReplicaState::open(&config(me), Arc::new(MemoryStore::new())).unwrap();
    (0..entries).for_each(|index| drop(state.apply(blank(index)).unwrap()));
    let vote = Vote::new_committed(leader.into(), me.to_u64());
    let transfer = Transfer { vote, number: 1, bytes: 0 };
    let mut offset = 0;
    let chunks = state.snapshot_chunks().unwrap().map(|chunk| {
        let bytes = chunk.unwrap().0.into();
        let chunk = SnapshotChunk { transfer, offset, bytes };
        offset += chunk.bytes.len() as u64;
        chunk
    });
    (transfer, chunks.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_installed_despite_duplicate_chunks_and_concurrent_appends() {
    let follower = Follower::start(SlowDisk::new(MemoryStore::new(), Duration::from_millis(100))).await;
    let (transfer, chunks) = snapshot(SECOND_LEADER, 16);
    for chunk in &chunks {
        // Each chunk is sent twice, as if the first response had been lost.
        follower.send(SECOND_LEADER, chunk).await.unwrap();
        follower.send(SECOND_LEADER, chunk).await.unwrap();
    }
    let appends = (3..12).map(|prev| follower.append(SECOND_LEADER, Some(prev), 0..0));
    let responses = join_all(appends.chain([follower.install(SECOND_LEADER, &transfer)])).await;
    assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    follower.until_applied(15).await;
    follower.append(SECOND_LEADER, Some(15), 16..18).await.unwrap();
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_installed_after_a_stalled_append_was_cancelled() {
    let disk = SlowDisk::new(MemoryStore::new(), Duration::ZERO);
    let stall_log = Arc::clone(&disk.stall_log);
    let follower = Follower::start(disk).await;
    let (transfer, chunks) = snapshot(FIRST_LEADER, 24);
    for chunk in &chunks {
        follower.send(FIRST_LEADER, chunk).await.unwrap();
    }
    stall_log.store(true, Ordering::SeqCst);
    let moment = Duration::from_millis(100);
    assert!(timeout(moment, follower.append(FIRST_LEADER, Some(19), 20..22)).await.is_err());
    assert!(timeout(moment, follower.install(FIRST_LEADER, &transfer)).await.is_err());
    stall_log.store(false, Ordering::SeqCst);
    follower.install(FIRST_LEADER, &transfer).await.unwrap();
    follower.until_applied(23).await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_that_ends_inside_the_log_does_not_block_later_entries() {
    let follower = Follower::start(SlowDisk::new(MemoryStore::new(), Duration::ZERO)).await;
    let (transfer, chunks) = snapshot(FIRST_LEADER, 16);
    for chunk in &chunks {
        follower.send(FIRST_LEADER, chunk).await.unwrap();
    }
    follower.install(FIRST_LEADER, &transfer).await.unwrap();
    follower.until_applied(15).await;
    follower.append_committed(FIRST_LEADER, Some(19), 0..0, 19).await.unwrap();
    follower.until_applied(19).await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_reports_a_new_leader_before_syncing_and_ignores_the_old_one() {
    let disk = SlowDisk::new(MemoryStore::new(), Duration::ZERO);
    let stall_log = Arc::clone(&disk.stall_log);
    let follower = Follower::start(disk).await;
    stall_log.store(true, Ordering::SeqCst);
    let mut known = Vec::new();
    for leader in [FIRST_LEADER, SECOND_LEADER, FIRST_LEADER] {
        drop(timeout(Duration::from_millis(100), follower.append(leader, Some(19), 20..22)).await);
        known.push(follower.group.status().leader);
    }
    stall_log.store(false, Ordering::SeqCst);
    assert_eq!(known, [FIRST_LEADER, SECOND_LEADER, SECOND_LEADER].map(|node| Some(member(node, 0))));
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_accepts_no_entries_while_its_apply_backlog_is_too_large() {
    let disk = SlowDisk::new(MemoryStore::new(), Duration::ZERO);
    let stall_log = Arc::clone(&disk.stall_log);
    let follower = Follower::start(disk).await;
    stall_log.store(true, Ordering::SeqCst);
    let moment = Duration::from_millis(100);
    assert!(timeout(moment, follower.append_committed(FIRST_LEADER, Some(19), 20..22, 21)).await.is_err());
    follower.until_applied(19).await;
    assert!(timeout(moment, follower.append(FIRST_LEADER, Some(21), 22..24)).await.is_err());
    let last = follower.group.last_log_index();
    stall_log.store(false, Ordering::SeqCst);
    assert_eq!(last, Some(21));
    follower.append(FIRST_LEADER, Some(21), 22..24).await.unwrap();
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_from_a_newer_leader_replaces_an_older_transfer_but_not_the_reverse() {
    let follower = Follower::start(SlowDisk::new(MemoryStore::new(), Duration::ZERO)).await;
    let (old, old_chunks) = snapshot(FIRST_LEADER, 10);
    let (new, new_chunks) = snapshot(SECOND_LEADER, 16);
    follower.send(FIRST_LEADER, &old_chunks[0]).await.unwrap();
    for chunk in &new_chunks {
        follower.send(SECOND_LEADER, chunk).await.unwrap();
        for old_chunk in &old_chunks {
            follower.send(FIRST_LEADER, old_chunk).await.unwrap_err();
        }
    }
    follower.install(FIRST_LEADER, &old).await.unwrap_err();
    follower.install(SECOND_LEADER, &new).await.unwrap();
    follower.until_applied(15).await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handover_to_a_lagging_member_is_refused_and_the_leader_stays() {
    let cluster = TestCluster::bootstrap(3, small_log_limits).await;
    assert!(write(&cluster.groups(), "first").await);
    cluster.wait_until_converged().await;
    let leader = cluster.leader().await;
    let lagging = cluster.groups().into_iter().find(|group| group.me() != leader.me()).unwrap();
    let node = lagging.me().node;
    cluster.network.isolate(node.0, (1..=3).filter(|other| *other != node.0));
    let stopped_at = lagging.status().last_log_index;
    while leader.status().purged_index <= stopped_at {
        assert!(write(std::slice::from_ref(&leader), "policy").await);
    }
    let refused = leader.handover_to(&[node].into()).await;
    assert!(matches!(refused, Err(ConsensusError::Unavailable(_))), "{refused:?}");
    wait_for("a read", || async { leader.read_index().await.ok() }).await;
    assert!(write(std::slice::from_ref(&leader), "last").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_sets_its_shard_clock_back_to_match_an_installed_snapshot() {
    let mut cluster = TestCluster::bootstrap(3, small_log_limits).await;
    assert!(write(&cluster.groups(), "first").await);
    cluster.wait_until_converged().await;
    cluster.network.isolate(3, [1, 2]);
    // The other two members restart, so their clocks, and with them the shard's, lose the time in which both are down.
    // The isolated member cannot correct them.
    for node in [1, 2] {
        let (me, disk) = cluster.kill(node, 0).await;
        cluster.start(me, disk).await;
    }
    let lagging = cluster.members[&3].group.clone();
    let others: Vec<_> = [1, 2].iter().map(|node| cluster.members[node].group.clone()).collect();
    let leader = wait_for("a leader without the third", || async {
        others.iter().find(|group| group.leadership().borrow().am_leader).cloned()
    })
    .await;
    leader.start_shard_clock(ShardTime::ZERO);
    let stopped_at = lagging.status().last_log_index;
    while others.iter().any(|group| group.status().purged_index <= stopped_at) {
        assert!(write(&others, "policy").await && write(&others, &"y".repeat(60)).await);
    }
    wait_for("a snapshot of everything", || async {
        leader.snapshot_now().await.unwrap();
        let status = leader.status();
        (status.snapshot_index == status.last_log_index).then_some(())
    })
    .await;
    assert!(lagging.shard_clock() > leader.shard_clock(), "it has lost nothing yet");
    cluster.network.heal();
    cluster.wait_until_converged().await;
    wait_for("a snapshot, not entries only", || async { (lagging.status().purged_index > stopped_at).then_some(()) })
        .await;
    let (followed, led) = (lagging.shard_clock().unwrap(), leader.shard_clock().unwrap());
    assert!(followed <= led, "as a leader it would run {} µs fast", followed.since_us(led));

    // After a restart, the member's estimate must not be ahead of the leader's clock either.
    let (me, disk) = cluster.kill(3, 0).await;
    cluster.start(me, disk).await;
    let group = &cluster.members[&3].group;
    let (guess, led) = (group.estimate_shard_time(), leader.shard_clock().unwrap());
    assert!(guess <= led, "it guesses {} µs too much", guess.since_us(led));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_lost_disk_is_replaced_by_its_next_generation() {
    let mut cluster = TestCluster::bootstrap(3, small_log_limits).await;
    for number in 0..40 {
        assert!(write(&cluster.groups(), &format!("policy-{number}")).await);
    }
    cluster.kill(3, 0).await;
    let (old, new) = (member(3, 0), member(3, 1));
    cluster.start(new, MemoryStore::new()).await;
    for attempt in ["replaced", "replaced again"] {
        wait_for(attempt, || async { cluster.leader().await.replace_member(old, new).await.ok() }).await;
    }
    let leader = cluster.leader().await;
    let status = leader.status();
    assert_eq!(status.voters, [member(1, 0), member(2, 0), new].into());
    assert!(status.learners.is_empty() && !status.joint);
    cluster.wait_until_converged().await;
    // The new member's vote counts: with one of the others down, there is still a majority.
    let other = [1, 2].into_iter().find(|node| *node != leader.me().node.0).unwrap();
    cluster.kill(other, 0).await;
    assert!(write(&cluster.groups(), "with-the-new-one").await);
    cluster.wait_until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_replicates_the_log_but_does_not_vote() {
    let mut cluster = TestCluster::bootstrap(3, |_| {}).await;
    let learner = member(4, 0);
    cluster.start(learner, MemoryStore::new()).await;
    wait_for("the learner", || async { cluster.leader().await.add_learner(learner).await.ok() }).await;
    assert!(write(&cluster.groups(), "seen-by-all").await);
    cluster.wait_until_converged().await;
    let status = cluster.members[&4].group.status();
    assert_eq!((status.learners, status.voters.contains(&learner)), ([learner].into(), false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moving_replica_gets_a_snapshot_even_if_the_log_was_never_purged() {
    let mut cluster = TestCluster::bootstrap(1, |_| {}).await;
    for number in 0..20 {
        assert!(write(&cluster.groups(), &format!("policy-{number}")).await);
    }
    let (leader, new) = (cluster.leader().await, member(2, 0));
    let before = leader.status();
    assert_eq!(before.purged_index.unwrap_or(0), 0);
    cluster.start(new, MemoryStore::new()).await;
    let (voters, learners) = ([leader.me(), new].into(), [].into());
    wait_for("the move", || async {
        leader.reconcile_members(before.term, &voters, &learners).await.unwrap().then_some(())
    })
    .await;
    cluster.wait_until_converged().await;
    assert!(cluster.members[&2].group.status().purged_index >= before.last_log_index);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_for_another_generation_or_with_a_false_sender_is_rejected() {
    let cluster = TestCluster::bootstrap(1, |_| {}).await;
    let group = cluster.leader().await;
    let before = group.status();
    let usurper = member(9, 0);
    let rpc = AppendRequest {
        vote: Vote::new_committed(1000, usurper.to_u64()),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let append = RaftMethod::Append as u8;
    let old_generation = frames::encode_append_request(member(1, 7), &rpc);
    assert!(group.handle(usurper, TrafficClass::Log, append, old_generation).await.unwrap_err().contains("1.7"));
    let for_another = frames::encode_append_request(group.me(), &rpc);
    assert!(group.handle(member(8, 0), TrafficClass::Log, append, for_another).await.unwrap_err().contains("9.0"));
    for (method, body) in [(append, &b"garbage"[..]), (append, b""), (RaftMethod::Vote as u8, b"\x01"), (77, b"\x01")] {
        assert!(group.handle(usurper, TrafficClass::Log, method, Bytes::from_static(body)).await.is_err());
    }
    assert_eq!(group.status().term, before.term);
}
