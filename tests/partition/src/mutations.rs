//! Mutation tests: faults that are seeded into the product. Each has a short run that must catch it, and the guarantees
//! that it must violate. The same runs without the faults must be clean. A suite that misses known faults would miss
//! unknown ones, too.

use std::{fmt::Write as _, path::Path, time::Duration};

use anyhow::{Result, bail};
use onceward_tests::config::LAST_RELEASED_FORMAT;

use crate::{
    nemesis::{self, Order},
    options::{Options, Selection},
    progress::ProgressDisplay,
    run::{self, RunResults},
    summary::summary,
    test_cluster::{NetworkMode, Old},
    workload,
};

/// A fault, and a run that shows it.
#[derive(Debug, Clone, Copy)]
pub struct Mutation {
    pub fault: &'static str,
    /// What the fault makes the product do.
    pub what: &'static str,
    pub workload: &'static str,
    pub nemesis: &'static str,
    pub seed: u64,
    pub seconds: u64,
    pub rate: f64,
    /// The format that the nodes act as before they are upgraded, if the run is mixed.
    pub old_format: Option<u16>,
    /// The guarantees of which at least one must be violated.
    pub guarantees: &'static [&'static str],
}

pub const MUTATIONS: [Mutation; 38] = [
    Mutation {
        fault: "skip-fsync",
        what: "a write is acknowledged before it has left the process",
        workload: "registers,idempotency",
        nemesis: "kill-all",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G3", "G7"],
    },
    Mutation {
        fault: "read-without-read-index",
        what: "reads are answered from the replica at hand",
        workload: "registers",
        nemesis: "leader-isolated",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G7"],
    },
    Mutation {
        fault: "answer-before-apply",
        what: "a write is answered before it is committed and applied",
        workload: "registers,idempotency",
        nemesis: "leader-isolated",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G3", "G7"],
    },
    Mutation {
        fault: "forget-token",
        what: "complete, abandon and extend do not compare tokens",
        workload: "idempotency",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G2"],
    },
    Mutation {
        fault: "refill-on-leader-change",
        what: "buckets are full again when another node leads",
        workload: "limits",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "apply-forwarded-twice",
        what: "a command that came from another node is applied twice",
        workload: "limits",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "drop-due-on-leader-change",
        what: "a new leader forgets which deliveries are due",
        workload: "webhooks",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 20,
        rate: 60.0,
        old_format: None,
        guarantees: &["G5"],
    },
    Mutation {
        fault: "refuse-after-hand-over",
        what: "503 instead of 504 when the deadline passes after the hand-over",
        workload: "registers,idempotency",
        nemesis: "leader-isolated",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G9"],
    },
    Mutation {
        fault: "abort-twice",
        what: "a hold that is given back is given back twice",
        workload: "limits",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "pass-refunded",
        what: "a request_id that was refunded passes again and is not charged",
        workload: "limits",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "clock-follows-wall",
        what: "the shard clock follows the leader's wall clock",
        workload: "limits",
        nemesis: "wall-clock",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "complete-without-messages",
        what: "a completion is stored and its messages are not",
        workload: "publishing",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 60.0,
        old_format: None,
        guarantees: &["G4"],
    },
    Mutation {
        fault: "number-twice",
        what: "two messages to an endpoint have the same number now and then",
        workload: "webhooks",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 60.0,
        old_format: None,
        guarantees: &["G6"],
    },
    Mutation {
        fault: "apply-by-chance",
        what: "replicas store what differs from node to node",
        workload: "webhooks",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 60.0,
        old_format: None,
        guarantees: &["G8"],
    },
    Mutation {
        fault: "forget-advance",
        what: "a new leader takes nothing for what the former one answered from memory",
        workload: "fresh",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 15,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "keep-nothing-back",
        what: "a new leader keeps nothing back for what the former one may still answer",
        workload: "fresh",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 15,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "ignore-lease",
        what: "a leader answers from memory, however long ago a majority answered it",
        workload: "fresh",
        nemesis: "leader-isolated",
        seed: 1,
        seconds: 30,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "log-spends-last",
        what: "what was answered from memory stands behind the other commands of its entry",
        workload: "ahead",
        nemesis: "slow-fsync",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "two-entries-in-flight",
        what: "an entry does not wait for the one before it",
        workload: "ahead",
        nemesis: "slow-fsync",
        seed: 1,
        seconds: 20,
        rate: 150.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "store-duplicate",
        what: "an inbox takes an event that it has for a new one",
        workload: "receiving",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 40.0,
        old_format: None,
        guarantees: &["G16"],
    },
    Mutation {
        fault: "answer-unstored",
        what: "a gate answers 200 to an event that its shard has not taken",
        workload: "receiving",
        nemesis: "kill-all",
        seed: 1,
        seconds: 10,
        rate: 40.0,
        old_format: None,
        guarantees: &["G16"],
    },
    Mutation {
        fault: "call-before-begin",
        what: "a gate calls the API before the key is its own",
        workload: "gates",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 40.0,
        old_format: None,
        guarantees: &["G2"],
    },
    Mutation {
        fault: "jump-the-queue",
        what: "now and then a message to an ordered endpoint does not wait for those before it",
        workload: "ordered",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 15,
        rate: 60.0,
        old_format: None,
        guarantees: &["G6"],
    },
    Mutation {
        fault: "skip-in-job",
        what: "a job forgets a message now and then",
        workload: "replays",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 15,
        rate: 100.0,
        old_format: None,
        guarantees: &["G5"],
    },
    Mutation {
        fault: "commit-on-read",
        what: "a consumer goes on behind what it has read, not behind what it has committed",
        workload: "polling",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 15,
        rate: 60.0,
        old_format: None,
        guarantees: &["G5"],
    },
    Mutation {
        fault: "row-before-rise",
        what: "an upgraded node writes a row of the newest format before the cluster is upgraded to it",
        workload: "idempotency",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 60.0,
        old_format: Some(LAST_RELEASED_FORMAT),
        guarantees: &["G8"],
    },
    Mutation {
        fault: "tokens-from-backup",
        what: "a restored shard goes on from the fencing token in the backup",
        workload: "idempotency",
        nemesis: "backup-restore",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G2"],
    },
    Mutation {
        fault: "reuse-replica-name",
        what: "a shard that comes back to a node has the name of its deleted replica there",
        workload: "idempotency",
        nemesis: "drain,join",
        seed: 1,
        seconds: 30,
        rate: 60.0,
        old_format: None,
        guarantees: &["G8"],
    },
    Mutation {
        fault: "switch-refills",
        what: "a bucket is full after a change of its plan",
        workload: "plans",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G12"],
    },
    Mutation {
        fault: "date-by-one-clock",
        what: "the date follows the wall clock that is furthest ahead",
        workload: "quotas",
        nemesis: "month-end",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G13"],
    },
    Mutation {
        fault: "forget-debt",
        what: "a settlement charges nothing beyond the estimate",
        workload: "reservations",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 100.0,
        old_format: None,
        guarantees: &["G14"],
    },
    Mutation {
        fault: "refund-to-next-period",
        what: "what comes back to a quota goes to the present period, whichever was charged",
        workload: "reservations",
        nemesis: "month-end",
        seed: 1,
        seconds: 60,
        rate: 100.0,
        old_format: None,
        guarantees: &["G14"],
    },
    Mutation {
        fault: "close-early",
        what: "a period is final as soon as it has ended, although its reservations are still open",
        workload: "billing",
        nemesis: "month-end",
        seed: 1,
        seconds: 60,
        rate: 100.0,
        old_format: None,
        guarantees: &["G17"],
    },
    Mutation {
        fault: "add-credits-twice",
        what: "a call that adds credits takes effect each time that it is repeated",
        workload: "billing",
        nemesis: "kill-one",
        seed: 1,
        seconds: 60,
        rate: 100.0,
        old_format: None,
        guarantees: &["G17"],
    },
    Mutation {
        fault: "forget-ban",
        what: "a ban ends as soon as its bucket is full again",
        workload: "bans",
        nemesis: "kill-leader",
        seed: 1,
        seconds: 30,
        rate: 100.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "release-any-slot",
        what: "the release of a lease that has expired frees the slot of another",
        workload: "slots",
        nemesis: "kill-one",
        seed: 1,
        seconds: 15,
        rate: 100.0,
        old_format: None,
        guarantees: &["G15"],
    },
    Mutation {
        fault: "local-share-anew",
        what: "a local bucket is forgotten whenever its shard answers again",
        workload: "local",
        nemesis: "leader-isolated",
        seed: 1,
        // A node must lose a shard twice.
        seconds: 40,
        rate: 100.0,
        old_format: None,
        guarantees: &["G1"],
    },
    Mutation {
        fault: "batch-lines-swapped",
        what: "two lines of a batch swap their indexes",
        workload: "batches",
        nemesis: "kill-one",
        seed: 1,
        seconds: 10,
        rate: 60.0,
        old_format: None,
        guarantees: &["G9"],
    },
];

impl Mutation {
    /// The options of its run, with or without the fault.
    pub fn options(&self, out: &Path, with_fault: bool) -> Options {
        let name = if with_fault { self.fault.to_owned() } else { format!("{}-absent", self.fault) };
        let kinds = nemesis::parse(self.nemesis, u16::MAX, self.old_format.is_some()).expect("the table names nemeses");
        Options {
            nodes: kinds.iter().map(|kind| kind.nodes_min()).max().expect("a list has a nemesis"),
            nemesis: Selection::new(self.nemesis, kinds),
            order: Order::InTurn,
            time: Duration::from_secs(self.seconds),
            seed: self.seed,
            workload: Selection::new(self.workload, workload::parse(self.workload).expect("the table names workloads")),
            rate: self.rate,
            net: NetworkMode::Proxy,
            out: out.join(name),
            fault: with_fault.then(|| self.fault.to_owned()),
            old: self.old_format.map(Old::Format),
            self_healing: false,
        }
    }

    /// Returns the mutation's expected guarantees that the run found violated.
    pub fn caught(&self, finished: &RunResults) -> Vec<String> {
        let violated =
            finished.verdicts.iter().filter(|verdict| !verdict.holds()).map(|verdict| verdict.promise.as_str());
        violated.filter(|promise| self.guarantees.contains(promise)).map(str::to_owned).collect()
    }
}

/// Runs all mutations, or those of one fault, and prints the table. Returns whether each had the expected result.
pub async fn run_all(fault: Option<&str>, out: &Path) -> Result<bool> {
    let chosen: Vec<&Mutation> =
        MUTATIONS.iter().filter(|mutation| fault.is_none_or(|fault| mutation.fault == fault)).collect();
    if chosen.is_empty() {
        let names: Vec<&str> = MUTATIONS.iter().map(|mutation| mutation.fault).collect();
        bail!("there is no such fault; the faults are {}", names.join(", "));
    }
    let mut table = String::from(
        "| fault | workload | nemesis | seed | time | caught by | without it |\n|---|---|---|---|---|---|---|\n",
    );
    let mut all_well = true;
    for mutation in chosen {
        let Mutation { fault, workload, nemesis, seed, seconds, .. } = mutation;
        eprintln!("-- {fault}: {}", mutation.what);
        let broken = run::run(&mutation.options(out, true), &ProgressDisplay::new()).await?;
        let caught = mutation.caught(&broken);
        let sound = run::run(&mutation.options(out, false), &ProgressDisplay::new()).await?;
        all_well &= !caught.is_empty() && sound.is_clean();
        let caught = if caught.is_empty() { "NOT CAUGHT".to_owned() } else { caught.join(", ") };
        if !sound.is_clean() {
            println!("{}", summary(&sound));
        }
        let clean = if sound.is_clean() { "clean" } else { "VIOLATED" };
        writeln!(table, "| `{fault}` | {workload} | {nemesis} | {seed} | {seconds} s | {caught} | {clean} |")?;
    }
    println!("{table}");
    Ok(all_well)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutation_runs_at_most_a_minute_and_names_a_violated_guarantee() {
        for mutation in MUTATIONS {
            let options = mutation.options(Path::new("out"), true);
            assert!(options.time <= Duration::from_secs(60) && !mutation.guarantees.is_empty(), "{mutation:?}");
            assert!(!options.nemesis.items.is_empty() && !options.workload.items.is_empty(), "{mutation:?}");
        }
        let others = MUTATIONS.iter().map(|mutation| mutation.fault).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(others.len(), MUTATIONS.len(), "each fault once");
    }
}
