//! Tests of the simulation: a seed decides everything in a run, the guarantees hold, and seeded faults are caught.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::{Command, Output},
};

use onceward_simulation::{calendar::MONTH_END, liveness, nemesis::FaultKind};
use onceward_tests::is_long;

fn simulate(arguments: &[&str], out: &Path, logged: Option<&str>) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(arguments).arg("--out").arg(out).env_remove("RUST_LOG");
    command.envs(logged.map(|level| ("RUST_LOG", level))).output().expect("the simulation can be started")
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Runs a seed with the given log level and returns its history.
fn history(seed: &str, logged: Option<&str>) -> Vec<u8> {
    let out = tempfile::tempdir().expect("a directory can be made");
    let output = simulate(&["--first", seed, "--seeds", "1", "--keep"], out.path(), logged);
    assert!(output.status.success(), "{}", text(&output));
    fs::read(out.path().join(format!("seed-{seed}/history.jsonl"))).expect("the history is written")
}

#[test]
fn same_seed_gives_the_same_history_at_any_log_level() {
    for seed in ["3", "4"] {
        let first = history(seed, None);
        for logged in [None, Some("info")] {
            assert!(first == history(seed, logged), "seed {seed} left another history, logging {logged:?}");
        }
    }
}

#[test]
fn some_seeds_are_clean() {
    let out = tempfile::tempdir().expect("a directory can be made");
    let output = simulate(&["--first", "201", "--seeds", "12", "--jobs", "1"], out.path(), None);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn in_each_seed_a_node_heals_itself_while_others_fail() {
    let (out, seeds) = (tempfile::tempdir().expect("a directory can be made"), if is_long() { "200" } else { "16" });
    let output = simulate(&["--self-healing", "--no-liveness", "--seeds", seeds], out.path(), None);
    let text = text(&output);
    assert!(output.status.success() && text.contains(" damaged-disk ") && text.contains(" lost-disk "), "{text}");
}

#[test]
fn seeds_pass_and_together_cover_every_guarantee_and_nemesis() {
    let out = tempfile::tempdir().expect("a directory can be made");
    let output = simulate(&["--seeds", if is_long() { "200" } else { "40" }], out.path(), None);
    let text = text(&output);
    assert!(output.status.success(), "{text}");
    let shown = text.lines().find_map(|line| line.strip_prefix("shown: ")).expect("it says what it showed");
    let shown: BTreeSet<&str> = shown.split(' ').collect();
    // Gates are not simulated. The partition suite tests their guarantee.
    let promises = onceward_checkers::all().into_iter().map(|checker| checker.promise());
    let promises = promises.filter(|name| *name != "G16");
    for name in promises.chain(FaultKind::ALL.map(FaultKind::name)).chain([MONTH_END, liveness::NAME]) {
        assert!(shown.contains(name), "nothing showed {name}: {shown:?}");
    }
}

/// Most mistakes are caught within ten seeds. A change of the product changes the runs of all seeds.
#[cfg(feature = "faults")]
#[test]
fn every_seeded_fault_is_caught_by_its_checker_within_four_hundred_seeds() {
    use onceward_core::faults::Fault;
    use onceward_partition::mutations::MUTATIONS;
    use onceward_simulation::run::reports_violation;

    const FRESH: [Fault; 3] = [Fault::ForgetAdvance, Fault::KeepNothingBack, Fault::DebitOnlyRows];
    const AHEAD: [Fault; 5] = [
        Fault::LogSpendsLast,
        Fault::ForgetRefusedSpends,
        Fault::TwoEntriesInFlight,
        Fault::ChangeUndrained,
        Fault::GiveBackAdds,
    ];
    const LEFT_OUT: [Fault; 15] = [
        // Few seeds have an isolation that is long enough. `scripts/partition mutations` has such isolations.
        Fault::IgnoreLease,
        // These need a rare order of events, or a full memory. The test `succession` of onceward-core catches them.
        Fault::CountUntilSent,
        Fault::RefillBeyondLease,
        Fault::CloseUndrained,
        Fault::LogIgnoresHolds,
        Fault::EvictUnlogged,
        // A node must die within one round trip. A test of onceward-shard stages that.
        Fault::CommitUnasked,
        // Gates, replays and polling are not simulated, and the simulation has no mixed builds.
        Fault::CallBeforeBegin,
        Fault::StoreDuplicate,
        Fault::AnswerUnstored,
        Fault::SkipInJob,
        Fault::CommitOnRead,
        Fault::RowBeforeRise,
        // No simulated node joins or is drained, and no simulated cluster is restored.
        Fault::ReuseReplicaName,
        Fault::TokensFromBackup,
    ];
    for fault in Fault::ALL.into_iter().filter(|fault| !LEFT_OUT.contains(fault)) {
        let (name, out) = (fault.name(), tempfile::tempdir().expect("a directory can be made"));
        // Few seeds show these mistakes, unless their clients do nothing else.
        let workload: &[&str] = match fault {
            _ if FRESH.contains(&fault) => &["--workload", "fresh"],
            _ if AHEAD.contains(&fault) => &["--workload", "ahead"],
            Fault::SwitchRefills => &["--workload", "plans"],
            Fault::DateByOneClock => &["--workload", "quotas"],
            Fault::ForgetDebt | Fault::RefundToNextPeriod => &["--workload", "reservations"],
            Fault::CloseEarly | Fault::AddCreditsTwice => &["--workload", "billing"],
            Fault::ForgetBan => &["--workload", "bans"],
            Fault::ReleaseAnySlot => &["--workload", "slots"],
            Fault::LocalShareAnew => &["--workload", "local"],
            Fault::BatchLinesSwapped => &["--workload", "batches"],
            _ => &[],
        };
        let promises = match fault {
            Fault::DebitOnlyRows | Fault::ForgetRefusedSpends | Fault::ChangeUndrained | Fault::GiveBackAdds => &["G1"],
            _ => {
                MUTATIONS.iter().find(|mutation| mutation.fault == name).expect("a fault names its promises").guarantees
            }
        };
        // Start at a seed that is known to catch the fault. If a change makes it miss the fault, the search only takes
        // longer.
        let first = match fault {
            Fault::SkipFsync => "13",
            Fault::ClockFollowsWall => "19",
            Fault::RefuseAfterHandOver => "29",
            _ => "1",
        };
        let stop_at = promises.join(",");
        // A second job would only start a seed that is then stopped.
        let search = ["--seeds", "400", "--jobs", "1", "--no-liveness", "--first", first];
        let arguments = [&search[..], &["--stop-at", &stop_at, "--fault", name], workload].concat();
        let said = text(&simulate(&arguments, out.path(), None));
        assert!(
            promises.iter().any(|promise| reports_violation(&said, promise)),
            "{stop_at} did not catch {name}: {said}"
        );
        println!("{name}: {}", said.lines().last().unwrap_or_default());
    }
}
