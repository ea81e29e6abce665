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
use self::context::{Bite, NemesisContext};
pub use self::kind::{Kind, parse, settings};
pub use self::schedule::{Bout, Order, Plan, Planner, Step, mixed_plan, plan, too_short};
use crate::{arena::Arena, load::Pause, recorder::Recorder};

/// Runs a plan, and leaves the cluster healed and with all its nodes. `progress` is called with a description of each
/// step that begins. The plan ends early if two builds have diverged or a change never finishes: the run has failed
/// then, and further nemeses would only wait for their timeouts.
pub async fn play(arena: &mut Arena, plan: &Plan, recorder: &Recorder, pause: &Pause, progress: &dyn Fn(&str)) {
    for bout in &plan.bouts {
        let alone = bout.steps.len() == 1;
        let began = Instant::now();
        let mut turns = JoinSet::new();
        for (nth, step) in bout.steps.iter().enumerate() {
            sleep_until(began + step.after).await;
            progress(&step.to_string());
            let ctx = NemesisContext::new(arena.clone(), recorder.clone(), pause.clone(), *step, nth as u64, alone);
            turns.spawn(act(ctx));
        }
        turns.join_all().await;
        progress("healing");
        if !alone {
            measure_healing(arena, recorder).await;
        }
        arena.heal().await;
        progress("calm");
        if arena.is_mixed() {
            pause.during(arena.compare_builds()).await;
        } else {
            arena.record_hashes().await;
        }
        if arena.has_diverged() || arena.observed(|observed| observed.is_given_up) {
            return;
        }
        sleep(bout.calm).await;
    }
    if !arena.outsiders().is_empty()
        && let Err(error) = layout::rejoin(arena).await
    {
        arena.give_up(format!("{error:#}"));
    }
    arena.record_hashes().await;
}

async fn act(mut ctx: NemesisContext) {
    let (recorder, name) = (ctx.recorder.clone(), ctx.step.kind.name());
    let from_us = recorder.now_us();
    let Bite { target, effects } = match ctx.step.kind {
        Kind::LeaderIsolated => network::leader_isolated(&mut ctx).await,
        Kind::RandomHalves => network::random_halves(&mut ctx).await,
        Kind::OneWay => network::one_way(&mut ctx).await,
        Kind::Bridge => network::bridge(&mut ctx).await,
        Kind::SlowLinks => network::slow_links(&mut ctx).await,
        Kind::FlakyLinks => network::flaky_links(&mut ctx).await,
        Kind::Corrupt => network::corrupt(&mut ctx).await,
        Kind::ClientLinks => network::client_links(&mut ctx).await,
        Kind::CutLink => links::cut_link(&mut ctx).await,
        Kind::WrongMtu => links::wrong_mtu(&mut ctx).await,
        Kind::Firewall => links::firewall(&mut ctx).await,
        Kind::DistantNode => links::distant_node(&mut ctx).await,
        Kind::LoneLink => links::lone_link(&mut ctx).await,
        Kind::DamagedLog => membership::damaged_log(&mut ctx).await,
        Kind::DamagedTable => membership::damaged_table(&mut ctx).await,
        Kind::KillOne => process::kill_one(&mut ctx).await,
        Kind::KillLeader => process::kill_leader(&mut ctx).await,
        Kind::KillAll => process::kill_all(&mut ctx).await,
        Kind::PauseLeader => process::pause_leader(&mut ctx).await,
        Kind::RollingRestart => process::rolling_restart(&mut ctx).await,
        Kind::WallClock => clock::wall_clock(&mut ctx).await,
        Kind::WallClockStrobe => clock::wall_clock_strobe(&mut ctx).await,
        Kind::MonthEnd => clock::month_end(&mut ctx).await,
        Kind::ClockRate => clock::clock_rate(&mut ctx).await,
        Kind::DiskFull => disk::disk_full(&mut ctx).await,
        Kind::SlowFsync => disk::slow_fsync(&mut ctx).await,
        Kind::SlowDisk => disk::slow_disk(&mut ctx).await,
        Kind::FsyncError => disk::fsync_error(&mut ctx).await,
        Kind::Snapshots => disk::snapshots(&mut ctx).await,
        Kind::ReplaceNode => membership::replace_node(&mut ctx).await,
        Kind::Drain => layout::drain(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error)),
        Kind::Join => layout::join(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error)),
        Kind::BackupRestore => restore::backup_restore(&mut ctx).await.unwrap_or_else(|error| failed(&ctx, &error)),
        Kind::ChangeBuilds => upgrade::change_builds(&mut ctx).await,
        Kind::FinishUpgrade => upgrade::finish_upgrade(&mut ctx).await,
    };
    let until_us = recorder.now_us();
    recorder.record(Record::Nemesis(Nemesis { from_us, until_us, name: name.to_owned(), target, effects }));
}

fn failed(ctx: &NemesisContext, error: &anyhow::Error) -> Bite {
    let at_s = ctx.recorder.now_us() / 1_000_000;
    ctx.arena.give_up(format!("{} failed {at_s} s after the start: {error:#}", ctx.step.kind.name()));
    NemesisContext::bite("failed", [])
}

/// Measures the recovery after many nemeses, each of which has undone itself.
async fn measure_healing(arena: &Arena, recorder: &Recorder) {
    let from_us = recorder.now_us();
    let took_us = arena.wait_healed().await.as_micros() as u64;
    let nemesis = "combined".to_owned();
    recorder.record(Record::Recovery(Recovery { from_us, took_us, after: RecoveryFrom::Healing, nemesis }));
}
