//! A gate that takes a slot and an estimate for each call.

use std::time::{Duration, Instant};

use onceward_tests::client::ApiClient;
use serde_json::{Value, json};

use super::{
    site::{GateCluster, TestGate, merged},
    wire::{HttpMessage, RawConnection, chunk, stream_head},
};
use crate::attempts::{same, strict};

pub const ESTIMATE: u64 = 100;
/// The time within which a lease must be settled. It is shorter than a lease, so an expiry can't pass for a settlement.
const SOON: Duration = Duration::from_secs(6);

/// A gate whose calls take the only slot, and an estimate from a quota.
pub struct MeteredGate {
    pub gate: TestGate,
    pub slots: String,
    pub tokens: String,
}

impl MeteredGate {
    /// Stores the policies and the gate. `limit` and `route` are merged into the gate's defaults.
    pub async fn new(site: &GateCluster, name: String, limit: Value, route: Value) -> MeteredGate {
        let (slots, tokens, api) = (format!("{name}-slots"), format!("{name}-tokens"), site.cluster.api(1));
        api.put_policy_until_in_force(&slots, strict(json!({"algorithm": "concurrency", "limit": 1}))).await;
        api.put_policy_until_in_force(&tokens, strict(json!({"algorithm": "calendar", "rate": "100000/month"}))).await;
        let estimate = json!({"policy": tokens, "key": "ann", "cost": ESTIMATE, "settle": "openai"});
        let limits = json!({"path": "/**", "limits": [{"policy": slots, "key": "ann"}, merged(estimate, limit)]});
        let gate = site.draft(&name).await;
        gate.settle(json!({"routes": [merged(limits, route)]})).await;
        MeteredGate { gate, slots, tokens }
    }

    pub async fn call(&self, node: usize, headers: &[&str], answer: String) -> HttpMessage {
        self.gate.upstream.answer("/call", answer);
        self.gate.send_to(node, "POST /call", headers, "").await
    }

    /// Begins a call, and returns the connections of its client and of the upstream.
    pub async fn open(&self, node: usize, headers: &[&str]) -> Result<(RawConnection, RawConnection), String> {
        self.gate.upstream.hold("/held");
        let mut client = self.gate.open(node, "GET /held", headers, "").await;
        tokio::select! {
            api = self.gate.upstream.held() => Ok((client, api)),
            _ = client.has_more() => Err(format!("{:?}", client.message().await)),
        }
    }

    /// Begins a call whose client has got the head of a stream.
    pub async fn stream(&self, node: usize, headers: &[&str]) -> Result<(RawConnection, RawConnection), String> {
        let (mut client, mut api) = self.open(node, headers).await?;
        api.write(&stream_head(200, "text/event-stream", &[])).await;
        same(client.head().await.unwrap().status(), 200)?;
        Ok((client, api))
    }

    /// Returns the slots in use, and the tokens that are used and reserved.
    pub async fn state(&self) -> Result<[u64; 3], String> {
        let (slots, tokens) = (usage(&self.gate.api, &self.slots).await?, usage(&self.gate.api, &self.tokens).await?);
        Ok([&slots["used"], &tokens["used"], &tokens["reserved"]].map(|number| number.as_u64().unwrap()))
    }

    /// Returns an error if anything is still reserved, which a disturbance may explain. Otherwise asserts that the bill
    /// is `used`.
    pub async fn is_settled(&self, used: u64) -> Result<(), String> {
        let [slots, billed, reserved] = self.state().await?;
        same([slots, reserved], [0, 0])?;
        assert_eq!(billed, used, "the bill of {}", self.tokens);
        Ok(())
    }

    pub async fn settles(&self, used: u64) -> Result<(), String> {
        let begun = Instant::now();
        loop {
            match self.is_settled(used).await {
                Err(_) if begun.elapsed() < SOON => tokio::time::sleep(Duration::from_millis(20)).await,
                settled => return settled,
            }
        }
    }
}

pub async fn usage(api: &ApiClient, policy: &str) -> Result<Value, String> {
    let answer = api.get(&format!("/v1/limits/{policy}/ann")).await;
    same(answer.status, 200).map(|()| answer.json())
}

pub fn used(total: impl std::fmt::Display) -> String {
    format!(r#"{{"usage":{{"total_tokens":{total}}}}}"#)
}

/// Sends an event, which must reach the client before anything else is sent.
pub async fn relay(api: &mut RawConnection, client: &mut RawConnection, data: &str) {
    let event = format!("data: {data}\n\n");
    for piece in <[&str; 2]>::from(event.split_at(event.len() - 5)) {
        api.write(&chunk(piece)).await;
        let mut got = Vec::new();
        while got.len() < piece.len() {
            got.extend(client.chunk().await.unwrap());
        }
        assert_eq!(got, piece.as_bytes());
    }
}
