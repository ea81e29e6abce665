//! The nemeses, which inject the faults that networks, kernels and operators cause. Each family of nemeses has a file.
//! A nemesis is a function that injects a fault, keeps it for a while, undoes it, and reports evidence that it had an
//! effect. The plan decides when nemeses act and makes their random choices, so both depend on the seed. Only the
//! current leaders are looked up when a nemesis acts.

mod clock;
mod disk;
mod kind;
mod layout;
mod links;
mod membership;
mod network;
mod process;
mod restore;
mod schedule;
mod turn;
pub(crate) mod upgrade;

use onceward_checkers::history::{Nemesis, Record, Recovery, RecoveryFrom};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

pub use self::kind::{Kind, parse, settings};
pub use self::schedule::{Bout, Order, Plan, Planner, Step, mixed_plan, plan, too_short};
pub use self::turn::KILLED_WITH_UNAPPLIED;
use self::turn::{Bite, Turn};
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
            let turn = Turn::new(arena.clone(), recorder.clone(), pause.clone(), *step, nth as u64, alone);
            turns.spawn(act(turn));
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

async fn act(mut turn: Turn) {
    let (recorder, name) = (turn.recorder.clone(), turn.step.kind.name());
    let from_us = recorder.now_us();
    let Bite { target, effects } = match turn.step.kind {
        Kind::LeaderIsolated => network::leader_isolated(&mut turn).await,
        Kind::RandomHalves => network::random_halves(&mut turn).await,
        Kind::OneWay => network::one_way(&mut turn).await,
        Kind::Bridge => network::bridge(&mut turn).await,
        Kind::SlowLinks => network::slow_links(&mut turn).await,
        Kind::FlakyLinks => network::flaky_links(&mut turn).await,
        Kind::Corrupt => network::corrupt(&mut turn).await,
        Kind::ClientLinks => network::client_links(&mut turn).await,
        Kind::CutLink => links::cut_link(&mut turn).await,
        Kind::WrongMtu => links::wrong_mtu(&mut turn).await,
        Kind::Firewall => links::firewall(&mut turn).await,
        Kind::DistantNode => links::distant_node(&mut turn).await,
        Kind::LoneLink => links::lone_link(&mut turn).await,
        Kind::DamagedLog => membership::damaged_log(&mut turn).await,
        Kind::DamagedTable => membership::damaged_table(&mut turn).await,
        Kind::KillOne => process::kill_one(&mut turn).await,
        Kind::KillLeader => process::kill_leader(&mut turn).await,
        Kind::KillAll => process::kill_all(&mut turn).await,
        Kind::PauseLeader => process::pause_leader(&mut turn).await,
        Kind::RollingRestart => process::rolling_restart(&mut turn).await,
        Kind::WallClock => clock::wall_clock(&mut turn).await,
        Kind::WallClockStrobe => clock::wall_clock_strobe(&mut turn).await,
        Kind::MonthEnd => clock::month_end(&mut turn).await,
        Kind::ClockRate => clock::clock_rate(&mut turn).await,
        Kind::DiskFull => disk::disk_full(&mut turn).await,
        Kind::SlowFsync => disk::slow_fsync(&mut turn).await,
        Kind::SlowDisk => disk::slow_disk(&mut turn).await,
        Kind::FsyncError => disk::fsync_error(&mut turn).await,
        Kind::Snapshots => disk::snapshots(&mut turn).await,
        Kind::ReplaceNode => membership::replace_node(&mut turn).await,
        Kind::Drain => layout::drain(&mut turn).await.unwrap_or_else(|error| failed(&turn, &error)),
        Kind::Join => layout::join(&mut turn).await.unwrap_or_else(|error| failed(&turn, &error)),
        Kind::BackupRestore => restore::backup_restore(&mut turn).await.unwrap_or_else(|error| failed(&turn, &error)),
        Kind::ChangeBuilds => upgrade::change_builds(&mut turn).await,
        Kind::FinishUpgrade => upgrade::finish_upgrade(&mut turn).await,
    };
    let until_us = recorder.now_us();
    recorder.record(Record::Nemesis(Nemesis { from_us, until_us, name: name.to_owned(), target, effects }));
}

fn failed(turn: &Turn, error: &anyhow::Error) -> Bite {
    let at_s = turn.recorder.now_us() / 1_000_000;
    turn.arena.give_up(format!("{} failed {at_s} s after the start: {error:#}", turn.step.kind.name()));
    Turn::bite("failed", [])
}

/// Measures the recovery after many nemeses, each of which has undone itself.
async fn measure_healing(arena: &Arena, recorder: &Recorder) {
    let from_us = recorder.now_us();
    let took_us = arena.wait_healed().await.as_micros() as u64;
    let nemesis = "combined".to_owned();
    recorder.record(Record::Recovery(Recovery { from_us, took_us, after: RecoveryFrom::Healing, nemesis }));
}
