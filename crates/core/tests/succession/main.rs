//! Simulation of leader changes. Successive and overlapping leaders answer checks from memory, and an exact checker
//! validates their results.
//!
//! The rows, the commands and the leader's memory are the real ones. Only Raft is simulated, in [`world`]. With the
//! feature `faults`, the safety rules are disabled one at a time, and the same schedules must then admit too much.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod callers;
mod dice;
mod format2;
mod ideal;
mod judge;
mod leader;
mod log;
mod plan;
mod plans;
mod policies;
mod replica;
mod story;
mod world;

use plans::PlanMode;
use story::{Coverage, CoverageCase};
use world::World;

const SCHEDULES: u64 = 1_500;
const LONG_SCHEDULES: u64 = 25_000;

/// The minimum number of times that the schedules must exercise each case, or else they prove nothing.
const EXERCISED: [(CoverageCase, u64); 27] = [
    (CoverageCase::AdmittedFromMemory, 50_000),
    (CoverageCase::AdmittedByFormerLeader, 50_000),
    (CoverageCase::AdmittedByFormerFormat2Leader, 200),
    (CoverageCase::AdmittedByLog, 50_000),
    (CoverageCase::Exempt, 10_000),
    (CoverageCase::RepeatedId, 1_000),
    (CoverageCase::Refund, 1_000),
    (CoverageCase::HoldInMemory, 20_000),
    (CoverageCase::HoldInLog, 10_000),
    (CoverageCase::WaitForHolds, 10_000),
    (CoverageCase::Eviction, 5_000),
    (CoverageCase::Expiry, 10_000),
    (CoverageCase::Debit, 5_000),
    (CoverageCase::ForgottenDebit, 10),
    (CoverageCase::Close, 2_000),
    (CoverageCase::AbortedClosing, 500),
    (CoverageCase::RefusedEntry, 10_000),
    (CoverageCase::InheritedEntry, 1_000),
    (CoverageCase::DeferredChange, 500),
    (CoverageCase::ForgottenTerms, 100),
    (CoverageCase::JudgedDenial, 30_000),
    (CoverageCase::JudgedPeek, 10_000),
    (CoverageCase::AdmittedFromMemoryUnderPlan, 20_000),
    (CoverageCase::Assignment, 2_000),
    (CoverageCase::Overshoot, 2_000),
    (CoverageCase::Debt, 2_000),
    (CoverageCase::WaitingDebt, 100),
];

// This is a single test, because an injected fault applies to the whole process.
#[test]
fn leader_changes_never_admit_too_much_and_each_safety_rule_is_needed() {
    let is_long = std::env::var_os("ONCEWARD_LONG").is_some_and(|value| value == "1");
    let schedules = if is_long { LONG_SCHEDULES } else { SCHEDULES };
    let mut tally = Coverage::default();
    let with_plans = [PlanMode::Constant, PlanMode::Switching].map(|plans| (plans, schedules / 4));
    let all = [(PlanMode::None, schedules)].into_iter().chain(with_plans);
    let all: Vec<(u64, PlanMode)> = all.flat_map(|(plans, seeds)| (0..seeds).map(move |seed| (seed, plans))).collect();
    let flaws: Vec<(u64, String)> =
        all.iter().filter_map(|&(seed, plans)| Some((seed, World::new(seed, plans).run(&mut tally).err()?))).collect();
    let schedules = all.len();
    println!("{schedules} schedules: {tally:?}");
    flaws.iter().take(10).for_each(|(seed, flaw)| println!("seed {seed}: {flaw}\n"));
    assert!(flaws.is_empty(), "{} of {schedules} schedules have a flaw", flaws.len());
    for (seen, least) in EXERCISED {
        assert!(tally.of(seen) >= least, "{seen:?} happened only {} times", tally.of(seen));
    }
    #[cfg(feature = "faults")]
    each_fault_admits_too_much();
}

#[cfg(feature = "faults")]
fn each_fault_admits_too_much() {
    use onceward_core::faults::{Fault, enable};
    let is_missed = |fault: &Fault| {
        enable(*fault);
        let plans = if matches!(fault, Fault::SwitchRefills | Fault::ForgetDebt) {
            PlanMode::Switching
        } else {
            PlanMode::None
        };
        let admits_too_much = |seed: &u64| {
            World::new(*seed, plans).run(&mut Coverage::default()).is_err_and(|flaw| flaw.starts_with(judge::G1))
        };
        let seed = (0..SCHEDULES).find(admits_too_much);
        println!("{fault:?} shows with seed {seed:?}");
        seed.is_none()
    };
    let faults = [
        Fault::ForgetAdvance,
        Fault::KeepNothingBack,
        Fault::CountUntilSent,
        Fault::LogSpendsLast,
        Fault::ForgetRefusedSpends,
        Fault::DebitOnlyRows,
        Fault::RefillBeyondLease,
        Fault::ChangeUndrained,
        Fault::CloseUndrained,
        Fault::EvictUnlogged,
        Fault::GiveBackAdds,
        Fault::LogIgnoresHolds,
        Fault::SwitchRefills,
        Fault::ForgetDebt,
    ];
    let missed: Vec<Fault> = faults.into_iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "no schedule shows {missed:?}");
}
