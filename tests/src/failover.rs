//! Measures a failover: how long it takes after a leader is killed until every shard serves again through every
//! surviving node, and how many elections that takes. The caller asserts on the numbers.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde_json::json;
use tokio::task::JoinSet;

use crate::{
    client::{ApiClient, RequestOutcome},
    cluster::Cluster,
};

/// The deadline of one probe. It is short, so that a request stuck on the dead leader cannot hide that the shard serves
/// again.
const TRY_MS: &str = "300";

#[derive(Debug, Clone)]
pub struct Failover {
    /// The time from SIGKILL until, through every survivor, every data shard admitted a check and the system shard
    /// answered.
    pub outage: Duration,
    /// How many shards the dead node led.
    pub shards_led: usize,
    /// How many terms passed on those shards. One each is the best possible.
    pub elections: u64,
    /// How many terms passed on shards whose leader is alive.
    pub false_elections: u64,
}

/// Kills the node and measures. The node stays dead. `policy` must exist, must not run out, and must deny when its
/// shard is unavailable.
pub async fn measure(cluster: &mut Cluster, policy: &str, victim: u16) -> Failover {
    let survivors: Vec<ApiClient> = cluster.ids().filter(|id| *id != victim).map(|id| cluster.api(id)).collect();
    let before = terms(&survivors).await;
    let keys = cluster.key_on_every_shard(policy);
    cluster.node(victim).kill();
    let killed = Instant::now();
    let mut probes = JoinSet::new();
    for api in &survivors {
        for key in &keys {
            probes.spawn(probe(api.clone(), policy.to_owned(), Some(key.clone())));
        }
        probes.spawn(probe(api.clone(), policy.to_owned(), None));
    }
    probes.join_all().await;
    let outage = killed.elapsed();

    let after = terms(&survivors).await;
    let mut result = Failover { outage, shards_led: 0, elections: 0, false_elections: 0 };
    for (shard, (term, leader)) in &before {
        let passed = after[shard].0.saturating_sub(*term);
        if *leader == Some(victim) {
            result.shards_led += 1;
            result.elections += passed;
        } else {
            result.false_elections += passed;
        }
    }
    result
}

/// Repeats a request until it is answered: a check of the key, or a read of the policy if there is no key.
async fn probe(api: ApiClient, policy: String, key: Option<String>) {
    let headers = [("content-type", "application/json"), ("onceward-timeout-ms", TRY_MS)];
    loop {
        let answer = match &key {
            Some(key) => {
                let check = json!({ "checks": [{ "policy": policy, "key": key }] });
                api.send("POST", "/v1/limits/check", &headers, check.to_string().into_bytes()).await
            }
            None => api.send("GET", &format!("/v1/policies/{policy}"), &headers, Vec::new()).await,
        };
        if RequestOutcome::of(&answer) == RequestOutcome::Done {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The newest term and the leader of every shard that one of these nodes knows.
async fn terms(apis: &[ApiClient]) -> BTreeMap<u16, (u64, Option<u16>)> {
    let mut terms = BTreeMap::new();
    for api in apis {
        for shard in api.cluster().await.shards {
            let Some(term) = shard.term else { continue };
            let newest = terms.entry(shard.id).or_insert((term, shard.leader));
            if term > newest.0 || newest.1.is_none() {
                *newest = (term, shard.leader);
            }
        }
    }
    terms
}

/// The median and the maximum. Panics if there are none.
pub fn median_and_max(mut outages: Vec<Duration>) -> (Duration, Duration) {
    outages.sort();
    (outages[outages.len() / 2], outages[outages.len() - 1])
}
