//! G10: the cluster recovers. After healing, every shard serves through every node within seconds, and the loss of a
//! leader causes only a short outage. While a fault lasts, a healthy majority keeps serving.
//!
//! These deadlines assume a machine with spare CPU time. A deadline that is missed on a saturated machine is
//! inconclusive.

use std::collections::BTreeMap;

use crate::{
    bounds::{HEALING_MAX_US, LEADER_LOSS_MAX_US, LEADER_LOSS_MEDIAN_MAX_US, NEVER_HEALED_US, SERVING_FROM_US},
    history::{History, Probe, Recovery, RecoveryFrom},
    time::seconds,
    verdict::{Checker, Verdict},
};

/// The fewest samples for which the median is checked. With fewer, it says no more than the single samples do.
const MEDIAN_SAMPLES_MIN: usize = 3;

pub struct RecoveryChecker;

impl Checker for RecoveryChecker {
    fn promise(&self) -> &'static str {
        "G10"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        for (after, what, max_us) in [
            (RecoveryFrom::Healing, "healing", HEALING_MAX_US),
            (RecoveryFrom::LeaderLoss, "loss of a leader", LEADER_LOSS_MAX_US),
        ] {
            let recoveries = || history.recoveries.iter().filter(|recovery| recovery.after == after);
            verdict.judged(&format!("recoveries from {what}"), recoveries().count());
            let is_excused = |recovery: &Recovery| {
                let Recovery { from_us, took_us, .. } = *recovery;
                took_us < NEVER_HEALED_US && was_saturated(history, from_us, from_us + took_us)
            };
            for recovery in recoveries().filter(|recovery| recovery.took_us > max_us) {
                let Recovery { from_us, took_us, nemesis, .. } = recovery;
                let (from, took, max) = (seconds(*from_us), seconds(*took_us), seconds(max_us));
                let sentence = format!("{nemesis}: {what} at {from} took {took}, more than {max}");
                report_missed_deadline(&mut verdict, sentence, is_excused(recovery));
            }
            let mut by_nemesis: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
            for recovery in recoveries() {
                by_nemesis.entry(&recovery.nemesis).or_default().push(recovery.took_us);
            }
            for (nemesis, times) in by_nemesis {
                verdict.measured(format!("{what}, {nemesis}"), summary(times));
            }
            let all: Vec<u64> = recoveries().map(|recovery| recovery.took_us).collect();
            if all.is_empty() {
                continue;
            }
            let median_us = median(all.clone());
            let is_judged = after == RecoveryFrom::LeaderLoss && all.len() >= MEDIAN_SAMPLES_MIN;
            if is_judged && median_us > LEADER_LOSS_MEDIAN_MAX_US {
                let at_best_us = median(recoveries().map(|it| if is_excused(it) { 0 } else { it.took_us }).collect());
                let (median, max) = (seconds(median_us), seconds(LEADER_LOSS_MEDIAN_MAX_US));
                let sentence = format!("the median {what} took {median}, more than {max}");
                report_missed_deadline(&mut verdict, sentence, at_best_us <= LEADER_LOSS_MEDIAN_MAX_US);
            }
            verdict.measured(what, summary(all));
        }
        judge_lasting_faults(history, &mut verdict);
        verdict.truncated()
    }
}

fn judge_lasting_faults(history: &History, verdict: &mut Verdict) {
    let mut judged = 0;
    for fault in &history.lasting_faults {
        let is_due = |probe: &&Probe| probe.invoked_us >= fault.from_us + SERVING_FROM_US;
        for probe in fault.probes.iter().filter(is_due).filter(|probe| fault.must_serve(probe.node, probe.shard)) {
            judged += 1;
            let Probe { node, shard, invoked_us, returned_us, failure: Some(failure) } = probe else { continue };
            let (nemesis, from, at) = (&fault.nemesis, seconds(fault.from_us), seconds(*invoked_us));
            let sentence =
                format!("{nemesis} since {from}: shard {shard} did not serve through node {node} at {at}: {failure}");
            report_missed_deadline(
                verdict,
                sentence,
                probe.was_late() && was_saturated(history, fault.from_us, *returned_us),
            );
        }
    }
    verdict.judged("probes during lasting faults", judged);
}

fn report_missed_deadline(verdict: &mut Verdict, sentence: String, is_excused: bool) {
    match is_excused {
        true => {
            verdict.inconclusive.push(format!("G10 is inconclusive, because the machine was saturated: {sentence}"))
        }
        false => verdict.violated(sentence),
    }
}

/// Returns whether the machine was saturated for most of this interval.
fn was_saturated(history: &History, from_us: u64, until_us: u64) -> bool {
    let overlaps =
        history.saturations.iter().map(|it| it.until_us.min(until_us).saturating_sub(it.from_us.max(from_us)));
    2 * overlaps.sum::<u64>() > until_us - from_us
}

fn summary(times: Vec<u64>) -> String {
    let (count, max_us) = (times.len(), times.iter().copied().max().unwrap_or(0));
    format!("median {}, at most {}, of {count}", seconds(median(times)), seconds(max_us))
}

/// The median. For an even number of values it is the lower one of the middle two.
fn median(mut times: Vec<u64>) -> u64 {
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}
