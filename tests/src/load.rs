//! Steady load in the background. For each bucket, it counts what was admitted and what may have been.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde_json::json;
use tokio::task::JoinSet;

use crate::client::{ApiClient, RequestOutcome};

/// How long a worker pauses if a node didn't accept its request, so that a dead node doesn't keep a core busy.
const BACKOFF: Duration = Duration::from_millis(10);

/// A background load of checks with cost 1. Several workers check one bucket after the other, through all nodes in
/// turn.
pub struct Load {
    stop: Arc<AtomicBool>,
    workers: JoinSet<LoadCounts>,
}

/// The counts of the responses that a load got.
#[derive(Debug, Default, Clone)]
pub struct LoadCounts {
    /// Admitted checks of each key, without degraded ones.
    pub admitted: BTreeMap<String, u64>,
    /// Checks of each key that had a 504 or lost their connection. The product may have counted them or not.
    pub unknown: BTreeMap<String, u64>,
    pub outcomes: BTreeMap<RequestOutcome, u64>,
    /// Answers that `on_unavailable` decided.
    pub degraded: u64,
}

impl Load {
    pub fn start(apis: &[ApiClient], policy: &str, keys: &[String], workers: usize) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let turn = Arc::new(AtomicUsize::new(0));
        let mut tasks = JoinSet::new();
        for worker in 0..workers {
            let (apis, policy, keys) = (apis.to_vec(), policy.to_owned(), keys.to_vec());
            let (stop, turn) = (stop.clone(), turn.clone());
            tasks.spawn(async move {
                let mut tally = LoadCounts::default();
                for round in worker.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = &keys[turn.fetch_add(1, Ordering::Relaxed) % keys.len()];
                    check(&apis[round % apis.len()], &policy, key, &mut tally).await;
                }
                tally
            });
        }
        Load { stop, workers: tasks }
    }

    pub async fn stop(mut self) -> LoadCounts {
        self.stop.store(true, Ordering::Relaxed);
        let mut total = LoadCounts::default();
        while let Some(tally) = self.workers.join_next().await {
            total.add(tally.expect("workers do not panic"));
        }
        total
    }
}

async fn check(api: &ApiClient, policy: &str, key: &str, tally: &mut LoadCounts) {
    let answer = api.try_check(&json!({ "checks": [{ "policy": policy, "key": key }] })).await;
    let outcome = RequestOutcome::of(&answer);
    let degraded = match &answer {
        Ok(answer) if matches!(answer.status, 200 | 429) => answer.result().degraded.is_some(),
        _ => false,
    };
    match outcome {
        _ if degraded => tally.degraded += 1,
        RequestOutcome::Done => *tally.admitted.entry(key.to_owned()).or_default() += 1,
        RequestOutcome::Unknown => *tally.unknown.entry(key.to_owned()).or_default() += 1,
        RequestOutcome::NotApplied => tokio::time::sleep(BACKOFF).await,
        RequestOutcome::Denied | RequestOutcome::Other(_) => {}
    }
    *tally.outcomes.entry(outcome).or_default() += 1;
}

impl LoadCounts {
    pub fn add(&mut self, other: LoadCounts) {
        for (key, count) in other.admitted {
            *self.admitted.entry(key).or_default() += count;
        }
        for (key, count) in other.unknown {
            *self.unknown.entry(key).or_default() += count;
        }
        for (outcome, count) in other.outcomes {
            *self.outcomes.entry(outcome).or_default() += count;
        }
        self.degraded += other.degraded;
    }

    pub fn count(&self, outcome: &RequestOutcome) -> u64 {
        self.outcomes.get(outcome).copied().unwrap_or(0)
    }

    /// Panics if there was an answer that clients must not see while nodes come and go.
    pub fn assert_only_expected_statuses(&self) {
        let others: Vec<&RequestOutcome> =
            self.outcomes.keys().filter(|outcome| matches!(outcome, RequestOutcome::Other(_))).collect();
        assert!(others.is_empty(), "unexpected statuses {others:?} in {:?}", self.outcomes);
    }
}
