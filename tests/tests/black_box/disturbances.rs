//! Detects evidence that a busy machine has disturbed a cluster: a new term, an expired leader lease, or a degraded
//! response. For a timeout, a stall of the machine or its disk is evidence, too.

use std::{collections::BTreeMap, time::Duration};

use onceward_tests::client::{ApiClient, ShardStatus, metric, slow_syncs};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

const LAPSED: &str = "onceward_checks_lease_lapsed_total";
pub const DEGRADED: &str = "onceward_checks_degraded_total";
/// Two or three stalls of this length use up the default timeout of a check.
const STALL: Duration = Duration::from_millis(100);
/// The error messages of calls that have timed out.
const TIMEOUTS: [&str; 2] = ["the deadline passed", "the node is overloaded"];
const TICK: Duration = Duration::from_millis(10);

/// The failure of a step, with the evidence that explains it.
#[derive(Debug)]
pub struct Disturbed(pub String);

impl Disturbed {
    /// # Panics
    /// If there is no evidence.
    pub fn by(evidence: Option<String>, failure: &str) -> Disturbed {
        let evidence = evidence.unwrap_or_else(|| panic!("no disturbance explains this: {failure}"));
        Disturbed(format!("{evidence}: {failure}"))
    }
}

/// The Raft terms and counters of some nodes before a step. These nodes must be reachable when the step is judged.
pub struct Watch {
    apis: Vec<ApiClient>,
    before: ClusterSample,
    counts_degraded: bool,
    stall: StallDetector,
}

/// A task that finishes when it detects a stall of the machine.
struct StallDetector(JoinHandle<()>);

impl StallDetector {
    fn watch() -> StallDetector {
        StallDetector(tokio::spawn(async {
            let mut woken = Instant::now();
            while woken.elapsed() < TICK + STALL {
                woken = Instant::now();
                sleep(TICK).await;
            }
        }))
    }
}

impl Drop for StallDetector {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Default)]
struct ClusterSample {
    nodes: Vec<u16>,
    /// The status of each shard, from the node that knows its newest term.
    shards: BTreeMap<u16, ShardStatus>,
    lapsed: f64,
    degraded: f64,
    slow_syncs: f64,
}

impl ClusterSample {
    async fn of(apis: &[ApiClient]) -> ClusterSample {
        let mut reading = ClusterSample::default();
        for api in apis {
            let (metrics, status) = (api.get("/metrics").await.expect_status(200).body, api.cluster().await);
            reading.lapsed += metric(&metrics, LAPSED);
            reading.degraded += metric(&metrics, DEGRADED);
            reading.slow_syncs += slow_syncs(&metrics);
            reading.nodes.push(status.node_id);
            for shard in status.shards {
                let newest = reading.shards.entry(shard.id).or_default();
                if (shard.term, shard.leader) > (newest.term, newest.leader) {
                    *newest = shard;
                }
            }
        }
        reading
    }
}

impl Watch {
    pub async fn begin(apis: &[ApiClient]) -> Watch {
        Watch {
            apis: apis.to_vec(),
            before: ClusterSample::of(apis).await,
            counts_degraded: true,
            stall: StallDetector::watch(),
        }
    }

    /// Begins a watch for a step that kills, stops or freezes `node`. Degraded responses don't count as evidence, nor
    /// does one new term in the shards that the node leads.
    pub async fn despite_loss_of(node: u16, apis: &[ApiClient]) -> Watch {
        let others: Vec<ApiClient> =
            (1..).zip(apis).filter(|(id, _)| *id != node).map(|(_, api)| api.clone()).collect();
        Watch::begin(&others).await.despite_degraded()
    }

    /// Stops counting degraded responses as evidence, for a step that expects them or tests for them.
    pub fn despite_degraded(self) -> Watch {
        Watch { counts_degraded: false, ..self }
    }

    /// # Panics
    /// If the step has failed, and the nodes show no disturbance.
    pub async fn judge<T>(&self, outcome: Result<T, String>) -> Result<T, Disturbed> {
        match outcome {
            Ok(done) => Ok(done),
            Err(failure) => {
                let after = ClusterSample::of(&self.apis).await;
                Err(Disturbed::by(self.evidence_in(&after).or_else(|| self.stall_behind(&failure, &after)), &failure))
            }
        }
    }

    /// Returns a stall as evidence, but only if the failure is a timeout.
    fn stall_behind(&self, failure: &str, after: &ClusterSample) -> Option<String> {
        let stalls = [(after.slow_syncs > self.before.slow_syncs, "disk"), (self.stall.0.is_finished(), "machine")];
        let is_timeout = TIMEOUTS.iter().any(|words| failure.contains(words));
        stalls.iter().find(|(is_seen, _)| *is_seen && is_timeout).map(|(_, what)| format!("the {what} has stalled"))
    }

    fn evidence_in(&self, after: &ClusterSample) -> Option<String> {
        for (id, before) in &self.before.shards {
            let now = &after.shards[id];
            let has_left =
                before.leader.is_some_and(|node| !after.nodes.contains(&node) || !now.members.contains(&node));
            if now.term > before.term.map(|term| term + u64::from(has_left)) {
                return Some(format!("shard {id} has a new term"));
            }
        }
        if after.lapsed > self.before.lapsed {
            return Some("a leader's lease has lapsed".to_owned());
        }
        (self.counts_degraded && after.degraded > self.before.degraded).then(|| "an answer was degraded".to_owned())
    }
}

#[tokio::test]
async fn disturbance_caused_by_the_step_itself_is_not_evidence() {
    let reading = |leader, term| {
        let shard =
            ShardStatus { leader: Some(leader), term: Some(term), members: vec![1, 2, 3], ..Default::default() };
        ClusterSample { nodes: vec![1, 2], shards: [(1, shard)].into(), ..ClusterSample::default() }
    };
    for (leader, counts_degraded, after, is_evidence) in [
        (1, true, reading(1, 5), false),
        (1, true, reading(2, 6), true),
        (3, false, reading(2, 6), false),
        (3, false, reading(2, 7), true),
        (1, false, ClusterSample { lapsed: 1.0, ..reading(1, 5) }, true),
        (1, true, ClusterSample { degraded: 1.0, ..reading(1, 5) }, true),
        (1, false, ClusterSample { degraded: 1.0, ..reading(1, 5) }, false),
    ] {
        let watch =
            Watch { apis: Vec::new(), before: reading(leader, 5), counts_degraded, stall: StallDetector::watch() };
        assert_eq!(watch.evidence_in(&after).is_some(), is_evidence, "{leader} {:?}", after.shards);
    }
}

#[tokio::test]
async fn machine_stall_counts_as_a_disturbance_only_for_timeouts() {
    let watch = Watch::begin(&[]).await;
    let explains = |failure, slow_syncs| {
        watch.stall_behind(failure, &ClusterSample { slow_syncs, ..ClusterSample::default() }).is_some()
    };
    assert!(explains("504: the deadline passed", 1.0));
    assert!(!explains("504: the deadline passed", 0.0) && !explains("2 instead of 0", 1.0));
}
