//! The nemeses, which inject the faults that networks, kernels and operators cause. Each family of nemeses has a file.
//! A nemesis is a function that injects a fault, keeps it for a while, undoes it, and reports evidence that it had an
//! effect. The plan decides when nemeses act and makes their random choices, so both depend on the seed. Only the
//! current leaders are looked up when a nemesis acts.

mod clock;
mod context;
mod disk;
mod kind;
mod layout;
mod links;
mod membership;
mod network;
mod process;
mod restore;
mod schedule;
pub(crate) mod upgrade;

use onceward_checkers::history::{Nemesis, Record, Recovery, RecoveryFrom};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

pub use self::context::KILLED_WITH_UNAPPLIED;
use self::context::{NemesisContext, NemesisReport};
pub use self::kind::{NemesisKind, parse, settings};
pub use self::schedule::{Order, Plan, Planner, Round, Step, mixed_plan, plan, too_short};
use crate::{load::Pause, recorder::Recorder, test_cluster::TestCluster};

/// Runs a plan, and leaves the cluster healed and with all its nodes. `progress` is called with a description of each
/// step that begins. The plan ends early if two builds have diverged or a change never finishes: the run has failed
/// then, and further nemeses would only wait for their timeouts.
pub async fn run_plan(
    cluster: &mut TestCluster,
    plan: &Plan,
    recorder: &Recorder,
    pause: &Pause,
    progress: &dyn Fn(&str),
) {
    for round in &plan.rounds {
        let alone = round.steps.len() == 1;
        let began = Instant::now();
        let mut turns = JoinSet::new();
        for (nth, step) in round.steps.iter().enumerate() {
            sleep_until(began + step.after).await;
            progress(&step.to_string());
            let ctx = NemesisContext::new(cluster.clone(), recorder.clone(), pause.clone(), *step, nth as u64, alone);
            turns.spawn(run_nemesis(ctx));
        }
        turns.join_all().await;
        progress("healing");
        if !alone {
            measure_healing(cluster, recorder).await;
        }
        cluster.heal().await;
        progress("calm");
        if cluster.is_mixed() {
            pause.during(cluster.compare_builds()).await;
        } else {
            cluster.record_hashes().await;
        }
        if cluster.has_diverged() || cluster.observed(|observed| observed.is_aborted) {
            return;
        }
        sleep(round.calm).await;
    }
    if !cluster.standby_nodes().is_empty()
        && let Err(error) = layout::rejoin(cluster).await
    {
        cluster.abort_run(format!("{error:#}"));
    }
    cluster.record_hashes().await;
}

async fn run_nemesis(mut ctx: NemesisContext) {
    let (recorder, name) = (ctx.recorder.clone(), ctx.step.kind.name());
    let from_us = recorder.now_us();
    let NemesisReport { target, effects } = match ctx.step.kind {
        NemesisKind::LeaderIsolated => network::leader_isolated(&mut ctx).await,
        NemesisKind::RandomHalves => network::random_halves(&mut ctx).await,
        NemesisKind::OneWay => network::one_way(&mut ctx).await,
        NemesisKind::Bridge => network::bridge(&mut ctx).await,
        NemesisKind::SlowLinks => network::slow_links(&mut ctx).await,
        NemesisKind::FlakyLinks => network::flaky_links(&mut ctx).await,
        NemesisKind::Corrupt => network::corrupt(&mut ctx).await,
        NemesisKind::ClientLinks => network::client_links(&mut ctx).await,
        NemesisKind::CutLink => links::cut_link(&mut ctx).await,
        NemesisKind::WrongMtu => links::wrong_mtu(&mut ctx).await,
        NemesisKind::Firewall => links::firewall(&mut ctx).await,
        NemesisKind::DistantNode => links::distant_node(&mut ctx).await,
        NemesisKind::LoneLink => links::lone_link(&mut ctx).await,
        NemesisKind::DamagedLog => membership::damaged_log(&mut ctx).await,
        NemesisKind::DamagedTable => membership::damaged_table(&mut ctx).await,
        NemesisKind::KillOne => process::kill_one(&mut ctx).await,
        NemesisKind::KillLeader => process::kill_leader(&mut ctx).await,
        NemesisKind::KillAll => process::kill_all(&mut ctx).await,
        NemesisKind::PauseLeader => process::pause_leader(&mut ctx).await,
        NemesisKind::RollingRestart => process::rolling_restart(&mut ctx).await,
        NemesisKind::WallClock => clock::wall_clock(&mut ctx).await,
        NemesisKind::WallClockStrobe => clock::wall_clock_strobe(&mut ctx).await,
        NemesisKind::MonthEnd => clock::month_end(&mut ctx).await,
        NemesisKind::ClockRate => clock::clock_rate(&mut ctx).await,
        NemesisKind::DiskFull => disk::disk_full(&mut ctx).await,
        NemesisKind::SlowFsync => disk::slow_fsync(&mut ctx).await,
        NemesisKind::SlowDisk => disk::slow_disk(&mut ctx).await,
        NemesisKind::FsyncError => disk::fsync_error(&mut ctx).await,
        NemesisKind::Snapshots => disk::snapshots(&mut ctx).await,
        NemesisKind::ReplaceNode => membership::replace_node(&mut ctx).await,
        NemesisKind::Drain => layout::drain(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error)),
        NemesisKind::Join => layout::join(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error)),
        NemesisKind::BackupRestore => {
            restore::backup_restore(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error))
        }
        NemesisKind::ChangeBuilds => upgrade::change_builds(&mut ctx).await,
        NemesisKind::FinishUpgrade => upgrade::finish_upgrade(&mut ctx).await,
    };
    let until_us = recorder.now_us();
    recorder.record(Record::Nemesis(Nemesis { from_us, until_us, name: name.to_owned(), target, effects }));
}

fn failed(ctx: &NemesisContext, error: &anyhow::Error) -> NemesisReport {
    let at_s = ctx.recorder.now_us() / 1_000_000;
    ctx.cluster.abort_run(format!("{} failed {at_s} s after the start: {error:#}", ctx.step.kind.name()));
    NemesisContext::report("failed", [])
}

/// Measures the recovery after many nemeses, each of which has undone itself.
async fn measure_healing(cluster: &TestCluster, recorder: &Recorder) {
    let from_us = recorder.now_us();
    let took_us = cluster.wait_healed().await.as_micros() as u64;
    let nemesis = "combined".to_owned();
    recorder.record(Record::Recovery(Recovery { from_us, took_us, after: RecoveryFrom::Healing, nemesis }));
}
