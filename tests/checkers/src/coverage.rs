//! Checks that a run really exercised its nemeses. A run in which a nemesis had no effect, or overlapped with no
//! request, proves nothing and fails.

use std::collections::BTreeMap;

use crate::history::{CallOutcome, History, Nemesis};

/// Returns one sentence for each thing that the run should have exercised but didn't.
pub fn coverage_gaps(history: &History) -> Vec<String> {
    let mut missing = Vec::new();
    if !history.operations.iter().any(|operation| matches!(operation.outcome, CallOutcome::Answered { .. })) {
        missing.push("no call was answered".to_owned());
    }
    let mut by_name: BTreeMap<&str, Vec<&Nemesis>> = BTreeMap::new();
    for nemesis in &history.nemeses {
        by_name.entry(&nemesis.name).or_default().push(nemesis);
    }
    for (name, times) in by_name {
        let count = times.len();
        if !times.iter().any(|nemesis| nemesis.effects.iter().any(|effect| effect.count > 0)) {
            missing.push(format!("nemesis {name} had no effect (played: {count})"));
        } else if !times.iter().any(|nemesis| overlaps_a_call(nemesis, history)) {
            missing.push(format!("there were no calls while nemesis {name} acted (played: {count})"));
        }
    }
    missing
}

fn overlaps_a_call(nemesis: &Nemesis, history: &History) -> bool {
    let mut calls = history.operations.iter().filter(|operation| !operation.last);
    calls.any(|call| call.invoked_us <= nemesis.until_us && call.returned_us >= nemesis.from_us)
}
