//! G8: replicas agree. At the same applied index of a shard, all replicas have the same state. A deleted replica never
//! comes back with the same serial, because it has forgotten its votes and its log.

use std::collections::BTreeMap;

use crate::{
    history::{History, Replica, StateHash},
    time::seconds,
    verdict::{Checker, Verdict},
};

pub struct ReplicaChecker;

impl Checker for ReplicaChecker {
    fn promise(&self) -> &'static str {
        "G8"
    }

    fn check(&self, history: &History) -> Verdict {
        let mut verdict = Verdict::new(self.promise());
        let mut states: BTreeMap<(usize, u16, u64), Vec<&StateHash>> = BTreeMap::new();
        for reported in &history.state_hashes {
            states
                .entry((history.restores_before(reported.at_us), reported.shard, reported.applied_index))
                .or_default()
                .push(reported);
        }
        let mut compared = 0;
        for ((_, shard, index), reported) in &states {
            compared += usize::from(reported.iter().any(|other| other.node != reported[0].node));
            if let Some(other) = reported.iter().find(|other| other.hash != reported[0].hash) {
                verdict.violated(format!(
                    "shard {shard} at index {index}: node {} had {} at {}, node {} had {} at {}",
                    reported[0].node,
                    reported[0].hash,
                    seconds(reported[0].at_us),
                    other.node,
                    other.hash,
                    seconds(other.at_us)
                ));
            }
        }
        verdict.judged("states of several replicas compared", compared);
        check_serials_are_not_reused(history, &mut verdict);
        verdict.truncated()
    }
}

fn check_serials_are_not_reused(history: &History, verdict: &mut Verdict) {
    let mut had: BTreeMap<(usize, u16, u16), Vec<Option<u16>>> = BTreeMap::new();
    let mut returns = 0;
    for &Replica { at_us, node, shard, serial } in &history.replicas {
        let serials = had.entry((history.restores_before(at_us), node, shard)).or_default();
        if let Some(name) = serial.filter(|_| serials.last() != Some(&serial)) {
            returns += usize::from(serials.iter().any(Option::is_some));
            if serials.contains(&serial) {
                let at = seconds(at_us);
                verdict.violated(format!("shard {shard} came back to node {node} at {at} with its old serial {name}"));
            }
        }
        serials.push(serial);
    }
    verdict.judged("replicas that came back to a node", returns);
}
