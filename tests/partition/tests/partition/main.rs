//! The partition suite in short: some combined nemeses with all workloads, two of them in network namespaces, an
//! upgrade, a restore, the end of a month, and a few seeded faults that must be caught. Long runs are made with
//! `scripts/partition`.

#![allow(clippy::unwrap_used)]

mod slow_nodes;

use std::{collections::BTreeSet, fs, path::Path, process::Command, time::Duration};

use onceward_checkers::history::History;
use onceward_partition::{
    mutations::MUTATIONS,
    nemesis::{self, NemesisKind, Order},
    options::{Options, Selection},
    progress::ProgressDisplay,
    run,
    summary::summary,
    test_cluster::{NetworkMode, Old},
    workload::{self, Workload},
};
use onceward_tests::{
    config::LAST_RELEASED_FORMAT,
    links::namespaces::Namespaces,
    prerequisites::{note, skip},
};

/// With this seed, all of the nemeses act in the available time.
const SEED: u64 = 1;
/// One or two of each family, as many as there is time for.
const NEMESES: &str =
    "one-way,corrupt,client-links,kill-all,pause-leader,wall-clock-strobe,disk-full,snapshots,replace-node";
/// Workloads that write limits, keys, messages and policies, and take little time to set up.
const LIGHT_WORKLOADS: &str = "ahead,publishing,registers,batches";
/// The workloads of runs with a restore. They cover fencing tokens, sequence numbers, the ids of inbound events, and
/// checks that are answered from memory.
const RESTORED_WORKLOADS: &str = "ahead,publishing,receiving";
const QUOTA_WORKLOADS: &str = "quotas,reservations";
const NODES: u16 = 3;
/// On a busy machine, a nemesis may come too late to have an effect. Then the run proves too little, and is repeated.
const ATTEMPTS: usize = 2;
/// The seeded faults that are caught within seconds.
const FAULTS: [&str; 5] = ["forget-token", "abort-twice", "call-before-begin", "store-duplicate", "row-before-rise"];

fn out() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
}

fn nemeses(words: &str) -> Selection<NemesisKind> {
    Selection::new(words, nemesis::parse(words, 5, false).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_under_combined_nemeses_and_each_has_an_effect() {
    assert_passes(&combined()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_when_every_workload_meets_an_isolated_node() {
    let nemesis = nemeses("kill-leader,leader-isolated,pause-leader");
    let options = Options { nemesis, seed: 543_419_023, out: out().join("isolated"), ..combined() };
    assert_passes_with(&options, never_isolated).await;
}

fn never_isolated(history: &History) -> Vec<String> {
    let calls = history.operations.iter().filter(|call| history.isolations.iter().any(|it| it.covers(call)));
    let met: BTreeSet<&str> = calls.map(|call| call.workload.as_str()).collect();
    let missing = Workload::ALL.map(Workload::name).into_iter().filter(|name| !met.contains(name));
    missing.map(|name| format!("workload {name} met no isolated node")).collect()
}

fn combined() -> Options {
    Options {
        nemesis: nemeses(NEMESES),
        order: Order::Combined,
        time: Duration::from_secs(45),
        seed: SEED,
        nodes: NODES,
        workload: Selection::new("all", workload::parse("all").unwrap()),
        rate: 150.0,
        net: NetworkMode::Proxy,
        out: out().join("combined"),
        fault: None,
        old: None,
        self_healing: false,
    }
}

async fn assert_passes(options: &Options) {
    assert_passes_with(options, |_| Vec::new()).await;
}

/// Asserts that a run violates no guarantee and has full coverage. `extra_gaps` returns further gaps in its coverage.
async fn assert_passes_with(options: &Options, extra_gaps: fn(&History) -> Vec<String>) {
    let mut shortcomings = Vec::new();
    for _ in 0..ATTEMPTS {
        let finished = run::run(options, &ProgressDisplay::new()).await.unwrap();
        println!("{}", summary(&finished));
        assert!(finished.is_clean(), "again: {}", options.command_line());
        shortcomings = [extra_gaps(&finished.history), finished.shortcomings].concat();
        // Only the deadlines of G10 are left here. These runs load the machine, so
        // `recovery_stays_within_the_times_of_g10` checks them.
        for late in finished.verdicts.iter().flat_map(|verdict| verdict.violations.iter().chain(&verdict.inconclusive))
        {
            note(&format!("G10 is not judged: {late}"));
            shortcomings.retain(|it| it != late);
        }
        if shortcomings.is_empty() {
            return;
        }
    }
    panic!("{shortcomings:?}; again: {}", options.command_line());
}

/// The load is light, so only another program can saturate the machine. The test is skipped if that explains a delay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_stays_within_the_times_of_g10() {
    let options = Options {
        nemesis: nemeses("kill-leader,pause-leader,leader-isolated,kill-all,cut-link,wrong-mtu,slow-disk,replace-node"),
        order: Order::InTurn,
        time: Duration::from_secs(120),
        workload: Selection::new(LIGHT_WORKLOADS, workload::parse(LIGHT_WORKLOADS).unwrap()),
        rate: 40.0,
        out: out().join("recovery"),
        ..combined()
    };
    let finished = run::run(&options, &ProgressDisplay::new()).await.unwrap();
    println!("{}", summary(&finished));
    assert!(!finished.violated(), "again: {}", options.command_line());
    let g10 = finished.verdicts.iter().find(|verdict| verdict.promise == "G10").unwrap();
    assert!(g10.judged.iter().all(|(_, count)| *count >= 3), "too few times were measured: {:?}", g10.judged);
    g10.inconclusive.iter().for_each(|late| skip(late));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_and_damaged_nodes_heal_themselves_while_nodes_are_killed() {
    let options = Options {
        nemesis: nemeses("replace-node,damaged-log,damaged-table"),
        order: Order::InTurn,
        time: Duration::from_secs(90),
        self_healing: true,
        out: out().join("healing"),
        ..combined()
    };
    assert_passes(&options).await;
}

/// Only root can make network namespaces. If this process can't, the test is skipped, or fails with `CI=true`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_with_network_namespaces() {
    if let Some(why) = Namespaces::unavailable() {
        return skip(&format!("it needs root and the tools of scripts/setup: {why}"));
    }
    let options = Options {
        nemesis: nemeses("leader-isolated,client-links"),
        order: Order::InTurn,
        time: Duration::from_secs(20),
        net: NetworkMode::Netns,
        out: out().join("netns"),
        ..combined()
    };
    assert_passes(&options).await;
}

/// The run is inconclusive unless nodes are both upgraded and rolled back, the builds are compared, and the upgrade is
/// finished.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_during_upgrade_and_rollback_from_the_last_release() {
    let options = Options {
        nemesis: nemeses("slow-links"),
        time: Duration::from_secs(14),
        // With this seed, the links are slow while builds change.
        seed: 2,
        workload: Selection::new("all", workload::parse("all").unwrap()),
        rate: 100.0,
        out: out().join("mixed"),
        old: Some(Old::Format(LAST_RELEASED_FORMAT)),
        ..combined()
    };
    assert_passes(&options).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_while_nodes_leave_and_join_and_after_a_restore() {
    let options = Options {
        nemesis: nemeses("join,backup-restore"),
        order: Order::InTurn,
        time: Duration::from_secs(1),
        nodes: 5,
        workload: Selection::new(RESTORED_WORKLOADS, workload::parse(RESTORED_WORKLOADS).unwrap()),
        rate: 60.0,
        out: out().join("restored"),
        ..combined()
    };
    assert_passes(&options).await;
}

/// The run is inconclusive unless the other nodes see that a clock is ahead, and quotas begin a new period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guarantees_hold_at_month_end_with_one_clock_a_month_ahead() {
    let options = Options {
        nemesis: nemeses("month-end"),
        order: Order::InTurn,
        time: Duration::from_secs(1),
        workload: Selection::new(QUOTA_WORKLOADS, workload::parse(QUOTA_WORKLOADS).unwrap()),
        rate: 60.0,
        out: out().join("month-end"),
        ..combined()
    };
    assert_passes(&options).await;
}

/// Checks the history of a run with this workload and command, in which a node was cut off and no call was made.
/// `wrong` lists the failures of its cluster.
fn check_empty_run(workload: &str, command: &str, wrong: &str) -> (Option<i32>, String) {
    let dir = out().join(format!("nothing-{workload}{command}"));
    fs::create_dir_all(&dir).unwrap();
    let run = r#"{"record": "run", "seed": 1, "nodes": 3, "data_shards": 4, "nemesis": "kill-one", "workload": "WORKLOAD",
        "duration_ms": 1, "version": "", "started_at": "", "command": "COMMAND"}"#;
    let run = run.replace('\n', "").replace("WORKLOAD", workload).replace("COMMAND", command);
    let isolation = r#"{"record": "isolation", "from_us": 0, "until_us": 1, "node": 1}"#;
    fs::write(dir.join("history.jsonl"), format!("{run}\n{isolation}\n")).unwrap();
    fs::write(dir.join("cluster.txt"), wrong).unwrap();
    let judged = Command::new(env!("CARGO_BIN_EXE_partition")).arg("check").arg(&dir).output().unwrap();
    (judged.status.code(), String::from_utf8(judged.stdout).unwrap())
}

#[test]
fn run_without_violations_but_with_coverage_gaps_is_inconclusive() {
    let (status, said) = check_empty_run("slots", "", "");
    assert!(status == Some(3) && said.contains("INCONCLUSIVE") && !said.contains("FAILED"), "{status:?} {said}");
    let (status, said) = check_empty_run("slots", "", "node 1 ended");
    assert!(status == Some(1) && said.contains("FAILED") && !said.contains("INCONCLUSIVE"), "{status:?} {said}");
}

#[test]
fn only_mixed_version_run_is_inconclusive_without_upgrades_and_rollbacks() {
    for (command, is_mixed) in [(" --old-format 9", true), (" --old program", true), (" --seed 1", false)] {
        let (_, said) = check_empty_run("slots", command, "");
        for lack in ["no node was upgraded", "no node was rolled back", "the upgrade was not finished"] {
            assert_eq!(said.contains(lack), is_mixed, "{command}: {said}");
        }
    }
}

#[test]
fn run_is_inconclusive_without_a_decided_batch_or_a_used_up_local_share() {
    for (workload, extra_gaps) in [("batches", [true, false]), ("local", [false, true]), ("limits", [false, false])] {
        let (_, said) = check_empty_run(workload, "", "");
        assert_eq!(
            ["no batch was decided", "no local share was used up"].map(|lack| said.contains(lack)),
            extra_gaps,
            "{said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeded_faults_are_caught() {
    for mutation in MUTATIONS.iter().filter(|mutation| FAULTS.contains(&mutation.fault)) {
        let options = mutation.options(&out().join("mutations"), true);
        let finished = run::run(&options, &ProgressDisplay::new()).await.unwrap();
        let caught = mutation.caught(&finished);
        println!("{}: caught by {}\n{}", mutation.fault, caught.join(", "), summary(&finished));
        assert!(!caught.is_empty(), "{} is not caught; again: {}", mutation.fault, options.command_line());
    }
}
