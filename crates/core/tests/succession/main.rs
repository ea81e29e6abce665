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

use plans::Plans;
use story::{Seen, Tally};
use world::World;

const SCHEDULES: u64 = 1_500;
const LONG_SCHEDULES: u64 = 25_000;

/// The minimum number of times that the schedules must exercise each case, or else they prove nothing.
const EXERCISED: [(Seen, u64); 27] = [
    (Seen::AdmittedFromMemory, 50_000),
    (Seen::AdmittedByFormerLeader, 50_000),
    (Seen::AdmittedByFormerFormat2Leader, 200),
    (Seen::AdmittedByLog, 50_000),
    (Seen::Exempt, 10_000),
    (Seen::RepeatedId, 1_000),
    (Seen::Refund, 1_000),
    (Seen::HoldInMemory, 20_000),
    (Seen::HoldInLog, 10_000),
    (Seen::WaitForHolds, 10_000),
    (Seen::Eviction, 5_000),
    (Seen::Expiry, 10_000),
    (Seen::Debit, 5_000),
    (Seen::ForgottenDebit, 10),
    (Seen::Close, 2_000),
    (Seen::AbortedClosing, 500),
    (Seen::RefusedEntry, 10_000),
    (Seen::InheritedEntry, 1_000),
    (Seen::DeferredChange, 500),
    (Seen::ForgottenTerms, 100),
    (Seen::JudgedDenial, 30_000),
    (Seen::JudgedPeek, 10_000),
    (Seen::AdmittedFromMemoryUnderPlan, 20_000),
    (Seen::Assignment, 2_000),
    (Seen::Overshoot, 2_000),
    (Seen::Debt, 2_000),
    (Seen::WaitingDebt, 100),
];

// This is a single test, because an injected fault applies to the whole process.
#[test]
fn no_succession_of_leaders_admits_too_much_and_each_rule_is_needed() {
    let is_long = std::env::var_os("ONCEWARD_LONG").is_some_and(|value| value == "1");
    let schedules = if is_long { LONG_SCHEDULES } else { SCHEDULES };
    let mut tally = Tally::default();
    let with_plans = [Plans::Constant, Plans::Switching].map(|plans| (plans, schedules / 4));
    let all = [(Plans::None, schedules)].into_iter().chain(with_plans);
    let all: Vec<(u64, Plans)> = all.flat_map(|(plans, seeds)| (0..seeds).map(move |seed| (seed, plans))).collect();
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
    use onceward_core::faults::{Fault, choose};
    let is_missed = |fault: &Fault| {
        choose(*fault);
        let plans =
            if matches!(fault, Fault::SwitchRefills | Fault::ForgetDebt) { Plans::Switching } else { Plans::None };
        let admits_too_much = |seed: &u64| {
            World::new(*seed, plans).run(&mut Tally::default()).is_err_and(|flaw| flaw.starts_with(judge::G1))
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
