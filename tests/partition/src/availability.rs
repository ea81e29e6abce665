//! Probes shards while a fault lasts, in real runs and in the simulation.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use onceward_checkers::{
    bounds::SERVING_FROM_US,
    history::{LastingFault, Probe, Record},
};
use onceward_core::{
    cluster::{Manifest, ShardId},
    format::Format,
};
use onceward_tests::{client::ApiClient, rng::SeededRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::recorder::Recorder;

/// How long probing goes on, from the time at which a healthy majority must serve.
const PROBED_US: u64 = 3_000_000;
const PAUSE: Duration = Duration::from_millis(400);

/// A way to call a node that no fault affects.
pub trait ProbeClient: Sync {
    /// Returns the status and the body of the response, or `None` if none came in time.
    fn call(&self, method: &'static str, path: &'static str, body: String) -> BoxFuture<'_, Option<(u16, String)>>;
}

impl ProbeClient for ApiClient {
    fn call(&self, method: &'static str, path: &'static str, body: String) -> BoxFuture<'_, Option<(u16, String)>> {
        Box::pin(async move {
            let answer = self.send(method, path, &[("content-type", "application/json")], body.into()).await.ok()?;
            Some((answer.status, answer.body))
        })
    }
}

/// Waits until a healthy majority must serve, probes each shard through each node that must serve it, and records the
/// results. The fault must last until this returns.
pub async fn probe(mut fault: LastingFault, nodes: &[(u16, impl ProbeClient)], recorder: &Recorder) {
    let from_us = fault.from_us + SERVING_FROM_US;
    sleep(Duration::from_micros(from_us.saturating_sub(recorder.now_us()))).await;
    let (data_shards, mut probing) = (fault.voters.len() as u16 - 1, Vec::new());
    for (node, caller) in nodes {
        for shard in (0..=data_shards).filter(|shard| fault.must_serve(*node, *shard)) {
            probing.push(async move {
                let mut probes = Vec::new();
                while recorder.now_us() < from_us + PROBED_US {
                    let invoked_us = recorder.now_us();
                    let failure = probe_shard(caller, shard, data_shards, &format!("{node}-{invoked_us}")).await.err();
                    probes.push(Probe { node: *node, shard, invoked_us, returned_us: recorder.now_us(), failure });
                    sleep(PAUSE).await;
                }
                probes
            });
        }
    }
    fault.probes = join_all(probing).await.concat();
    recorder.record(Record::LastingFault(fault));
}

/// Reads from the system shard, or makes a payment on a data shard whose response needs several packets.
pub async fn probe_shard(caller: &impl ProbeClient, shard: u16, data_shards: u16, key: &str) -> Result<(), String> {
    let call = async |method, path, body| match caller.call(method, path, body).await {
        Some((200 | 201, body)) => serde_json::from_str::<Value>(&body).map_err(|_| format!("{path} got no JSON")),
        Some((status, _)) => Err(format!("{path} got {status}")),
        None => Err(format!("{path} got no response in time")),
    };
    if shard == 0 {
        return call("GET", "/v1/policies", String::new()).await.map(drop);
    }
    let manifest = Manifest { cluster_id: 0, data_shards, nodes: Vec::new(), format: Format::NEWEST };
    let account = (0..u32::MAX).map(|n| format!("probe-{n}")).find(|it| manifest.account_shard(it) == ShardId(shard));
    let begin = json!({ "account": account, "key": key, "fingerprint": "f" });
    let token = call("POST", "/v1/idempotency/begin", begin.to_string()).await?["token"].take();
    let mut rng = SeededRng::new(0, key);
    let body: String = (0..150).map(|_| rng.next_u64().to_string()).collect();
    let complete =
        json!({ "account": account, "key": key, "token": token, "response": { "status": 200, "body": body } });
    call("POST", "/v1/idempotency/complete", complete.to_string()).await.map(drop)
}
