//! Tests of a group's basic guarantees: replication, reads, leadership, time, size limits and fatal errors.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use onceward_core::{
    cluster::ShardId,
    codec::keys,
    command::Command,
    limits::CheckCommand,
    rows::{ReadRows, Table},
    time::ShardTime,
};
use onceward_storage::{Family, LogWriter, MemoryStore, ShardState, Store, WriteSet};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    TestCluster, TestLinks, TokioClock, WAIT_TIMEOUT, config, has_policy, member, propose, put_policy, wait_for, write,
};
use crate::{Group, ProposeError, ReadError, log::READ_BYTES_MAX};

/// Returns a command of about `bytes` bytes. It changes nothing on the system shard, because it is meant for a data
/// shard.
fn filler_command(bytes: usize) -> Command {
    Command::Check(CheckCommand { items: Vec::new(), request_id: Some("x".repeat(bytes)) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_reach_all_members_and_their_states_are_equal() {
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    let groups = cluster.groups();
    let writes = (0..64).map(|number| {
        let groups = groups.clone();
        tokio::spawn(async move { write(&groups, &format!("policy-{number}")).await })
    });
    for write in writes.collect::<Vec<_>>() {
        assert!(write.await.unwrap());
    }
    cluster.wait_until_converged().await;
    for group in &groups {
        assert!((0..64).all(|number| has_policy(group, &format!("policy-{number}"))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_member_group_elects_itself_and_serves_requests() {
    let mut cluster = TestCluster::bootstrap(1, |_| {}).await;
    assert!(write(&cluster.groups(), "alone").await);
    let leader = cluster.leader().await;
    leader.read_index().await.unwrap();
    assert!(leader.heard_from_leader_within(Duration::ZERO));
    assert_eq!(leader.initialize([leader.me()].into()).await.map_err(|error| error.to_string()), Ok(()));
    let (me, disk) = cluster.kill(1, 0).await;
    cluster.start(me, disk).await;
    let leader = cluster.leader().await;
    assert!(has_policy(&leader, "alone"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_refuses_reads_and_is_replaced() {
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    let old = cluster.leader().await;
    old.read_index().await.unwrap();
    let lease = Duration::from_millis(500);
    assert!(old.heard_from_leader_within(WAIT_TIMEOUT));
    cluster.network.isolate(old.me().node.0, (1..=3).filter(|node| *node != old.me().node.0));

    let refused = wait_for("a refused read", || async { old.read_index().await.err() }).await;
    assert!(matches!(refused, ReadError::Unavailable(_) | ReadError::NotLeader { .. }));
    wait_for("the lease of the old leader to end", || async { (!old.heard_from_leader_within(lease)).then_some(()) })
        .await;

    let others: Vec<_> = cluster.groups().into_iter().filter(|group| group.me() != old.me()).collect();
    assert!(write(&others, "after").await);
    assert!(!has_policy(&old, "after"));
    assert!(old.read_index().await.is_err());
    cluster.network.heal();
    cluster.wait_until_converged().await;
    assert!(has_policy(&old, "after"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_rejects_proposals_with_a_leader_hint() {
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let follower = cluster.groups().into_iter().find(|group| group.me() != leader.me()).unwrap();
    let hint = wait_for("the follower to hear of the leader", || async {
        match propose(&follower, put_policy("elsewhere", 1)).await {
            Err(ProposeError::NotLeader { hint }) => hint,
            other => panic!("{other:?}"),
        }
    })
    .await;
    assert_eq!(hint, leader.me());
    assert!(matches!(follower.read_index().await, Err(ReadError::NotLeader { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handover_moves_leadership_and_the_shard_clock_continues() {
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    assert!(write(&cluster.groups(), "before").await);
    cluster.wait_until_converged().await;
    let old = cluster.leader().await;
    let then = old.shard_clock().unwrap();
    old.handover_to(&cluster.groups().iter().map(|group| group.me().node).collect()).await.unwrap();
    let new = wait_for("another leader", || async {
        let leader = cluster.leader().await;
        (leader.me() != old.me()).then_some(leader)
    })
    .await;
    let now = new.shard_clock().expect("a follower's clock lives by the entries it received");
    // The new leader's clock may be slow by the entry's time in transit, but it is never ahead of the old leader's.
    assert!(now <= old.shard_clock().unwrap());
    assert!(now.plus_us(WAIT_TIMEOUT.as_micros() as u64) >= then);
    assert!(write(&cluster.groups(), "after").await);
    cluster.wait_until_converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handover_goes_only_to_the_allowed_nodes() {
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    assert!(write(&cluster.groups(), "before").await);
    let old = cluster.leader().await;
    assert!(old.handover_to(&[old.me().node].into()).await.is_err(), "nobody else may");
    let successor = cluster.groups().iter().map(Group::me).find(|member| *member != old.me()).unwrap();
    let nodes = [successor.node].into();
    wait_for("the heir is heard of", || async { old.handover_to(&nodes).await.ok() }).await;
    wait_for("the heir leads", || async { (cluster.leader().await.me() == successor).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_member_estimates_the_shard_time_from_its_stored_clock() {
    let mut cluster = TestCluster::bootstrap(1, |_| {}).await;
    let leader = cluster.leader().await;
    leader.start_shard_clock(ShardTime(50_000_000));
    assert!(write(&cluster.groups(), "stamped").await);
    let before = leader.shard_clock().unwrap();
    let member = cluster.members.remove(&1).unwrap();
    leader.stop().await;
    cluster.start(member.me, member.disk).await;
    let group = &cluster.members[&1].group;
    assert_eq!(group.shard_clock(), None);
    assert!(group.estimate_shard_time() >= before.max(group.last_applied_stamp().unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_log_index_is_available_before_the_group_runs() {
    let mut cluster = TestCluster::bootstrap(1, |_| {}).await;
    assert!(write(&cluster.groups(), "held").await);
    let last = cluster.leader().await.last_log_index();
    assert!(last > Some(1));
    let member = cluster.members.remove(&1).unwrap();
    member.group.stop().await;
    let group = cluster.open(member.me, &member.disk, &member.config, &member.fatal).await;
    assert_eq!(group.last_log_index(), last);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_to_a_lagging_member_are_size_limited_and_oversized_batches_are_rejected() {
    const BATCH_BYTES: usize = 300 << 10;
    let cluster = TestCluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let lagging = cluster.groups().into_iter().find(|group| group.me() != leader.me()).unwrap().me().node.0;
    cluster.network.isolate(lagging, (1..=3).filter(|node| *node != lagging));
    for _ in 0..24 {
        propose(&leader, filler_command(BATCH_BYTES)).await.unwrap();
    }
    cluster.network.heal();
    cluster.wait_until_converged().await;
    let largest = cluster.network.largest_append.load(Ordering::Relaxed);
    assert!(largest > BATCH_BYTES && largest < READ_BYTES_MAX + BATCH_BYTES + 4096, "{largest} bytes");
    assert!(matches!(propose(&leader, filler_command(5 << 20)).await, Err(ProposeError::TooLarge { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_is_reported_as_fatal_and_the_write_is_not_acknowledged() {
    let cluster = TestCluster::bootstrap(1, |_| {}).await;
    assert!(write(&cluster.groups(), "before").await);
    let member = &cluster.members[&1];
    member.disk.fail_next_sync();
    let doomed = super::propose(&member.group, put_policy("doomed", 1));
    tokio::select! {
        answered = doomed => assert!(matches!(answered, Err(ProposeError::Unknown(_))), "{answered:?}"),
        () = sleep(WAIT_TIMEOUT) => panic!("neither answered nor given up"),
    }
    wait_for("the fatal error of writer and group", || async {
        (member.fatal.lock().unwrap().len() >= 2).then_some(())
    })
    .await;
    let told = member.fatal.lock().unwrap().clone();
    assert!(told.iter().any(|what| what.contains("shard 0")), "{told:?}");
    assert!(!has_policy(&member.group, "doomed"));
}

/// This test runs on a paused clock that jumps to the next timer, and its log writer writes only when the test says so.
#[tokio::test(start_paused = true)]
async fn member_recovers_after_its_disk_stalled_for_minutes() {
    let me = member(1, 0);
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let queued = Arc::new(Notify::new());
    let told = Arc::clone(&queued);
    let on_error = Arc::new(|error| panic!("{error}"));
    let (writer, mut rounds) =
        LogWriter::new_stepwise(Arc::clone(&store), on_error, Box::new(move || told.notify_one()));
    let links = Arc::new(TestLinks { me, network: Arc::default() });
    let clock = Arc::new(TokioClock(Instant::now()));
    let on_fatal = Arc::new(|what| panic!("{what}"));
    let group = Group::open(config(me), store, writer, links, clock, on_fatal).await.unwrap();
    group.run();
    let founded = group.clone();
    let founding = tokio::spawn(async move { founded.initialize([me].into()).await });

    sleep(Duration::from_secs(300)).await;
    assert!(!group.leadership().borrow().am_leader, "its vote is not on disk");
    tokio::spawn(async move {
        loop {
            while rounds.begin() && rounds.finish() {}
            queued.notified().await;
        }
    });
    wait_for("it leads", || async { group.leadership().borrow().am_leader.then_some(()) }).await;
    founding.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_applied_entry_is_never_written_to_disk() {
    let cluster = TestCluster::bootstrap(1, |_| {}).await;
    assert!(write(&cluster.groups(), "before").await);
    let member = &cluster.members[&1];
    wait_for("it is written behind", || async { (member.group.status().dirty_rows == 0).then_some(()) }).await;
    // Write a corrupt row into the first generation of the system shard's state.
    let mut damage = WriteSet::new();
    damage.put(Family::State, [&[0; 6][..], &keys::policy("damaged")].concat(), b"garbage");
    member.disk.write(&damage).unwrap();

    let failed = super::propose_all(&member.group, vec![put_policy("first-half", 1), put_policy("damaged", 1)]).await;
    assert!(matches!(failed, Err(ProposeError::Unknown(_))), "{failed:?}");
    wait_for("the fatal error", || async { (!member.fatal.lock().unwrap().is_empty()).then_some(()) }).await;
    member.group.stop().await;

    let state = ShardState::open(Arc::new(member.disk.clone()), ShardId::SYSTEM).unwrap();
    let row = |name| state.get(Table::State, &keys::policy(name)).unwrap();
    assert!(row("before").is_some());
    assert_eq!(row("first-half"), None, "it would be applied to its own effects");
}
