//! The rate-limit steps of the demo: a burst, a combined limit, and an exempt health check.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use serde_json::json;
use tokio::task::JoinSet;

use crate::{
    cluster::{ApiResponse, DemoCluster},
    heading, payments,
};

pub const API: &str = "demo-api";
pub const BY_KEY: &str = "demo-by-api-key";
pub const BY_ADDRESS: &str = "demo-by-address";
pub const BY_ENDPOINT: &str = "demo-by-endpoint";

const BURST: usize = 25;
const CAPACITY: u64 = 20;
const REFILL_PER_S: f64 = 2.0;
const BY_KEY_BURST: u64 = 100;
const BY_ADDRESS_BURST: u64 = 10;
const BY_ENDPOINT_BURST: u64 = 3;

pub async fn run_all(cluster: &Arc<DemoCluster>, caller: &str) -> Result<()> {
    burst(cluster, caller).await?;
    combined(cluster, caller).await?;
    exempt(cluster).await
}

pub fn address_of(caller: &str) -> String {
    format!("203.0.113.7#{caller}")
}

pub fn endpoint_of(caller: &str) -> String {
    format!("POST /reports#{caller}")
}

/// Writes the policies. They fail closed while the shard is unavailable, so every decision in this demo is exact.
pub async fn write_policies(cluster: &DemoCluster) -> Result<()> {
    heading("The policies");
    let limit = |rate: &str, burst: u64| json!({ "rate": rate, "burst": burst, "on_unavailable": "deny" });
    let mut api = limit("2/s", CAPACITY);
    api["exempt"] = json!(["health-*"]);
    for (name, policy) in [
        (API, api),
        (BY_KEY, limit("100/h", BY_KEY_BURST)),
        (BY_ADDRESS, limit("10/h", BY_ADDRESS_BURST)),
        (BY_ENDPOINT, limit("3/h", BY_ENDPOINT_BURST)),
        (payments::POLICY, limit("100/s", 100)),
    ] {
        let response = cluster.put_policy(name, policy.clone()).await?;
        println!("  PUT /v1/policies/{name:<17} {policy}  → {}", response.status);
        ensure!(matches!(response.status, 200 | 201), "{}", response.body);
    }
    Ok(())
}

async fn burst(cluster: &Arc<DemoCluster>, caller: &str) -> Result<()> {
    wait_full(cluster, caller).await?;
    heading(&format!(
        "{caller} sends {BURST} requests at once, through all nodes. {CAPACITY} may pass, then {REFILL_PER_S} per second"
    ));
    let began = Instant::now();
    let mut requests = JoinSet::new();
    for turn in 0..BURST {
        let (cluster, caller) = (cluster.clone(), caller.to_owned());
        requests.spawn(async move { cluster.check(turn, &[(API, &caller)]).await });
    }
    let mut by_status: BTreeMap<u16, Vec<ApiResponse>> = BTreeMap::new();
    for response in requests.join_all().await {
        let response = response?;
        by_status.entry(response.status).or_default().push(response);
    }
    let elapsed = began.elapsed();
    let counts: Vec<String> =
        by_status.iter().map(|(status, responses)| format!("{} × {status}", responses.len())).collect();
    println!("  {} in {} ms", counts.join(", "), elapsed.as_millis());
    // Tokens that were refilled during the burst may be used, too. This matters only on a very slow machine.
    let refilled = (elapsed.as_secs_f64() * REFILL_PER_S) as usize;
    let admitted = by_status.get(&200).map_or(0, Vec::len);
    let expected = CAPACITY as usize..=CAPACITY as usize + refilled;
    ensure!(expected.contains(&admitted), "{admitted} of {BURST} were admitted, not {expected:?}");
    let denied = by_status.get(&429).map_or(&[][..], Vec::as_slice);
    ensure!(denied.len() == BURST - admitted, "all others should get 429");
    let Some(last) = denied.iter().max_by_key(|response| response.result("retry_after_ms")) else { return Ok(()) };
    let retry_after_s = show_headers(last)?;

    tokio::time::sleep(Duration::from_secs(retry_after_s)).await;
    let again = cluster.check(0, &[(API, caller)]).await?;
    println!("  after waiting {retry_after_s} s, as Retry-After says → {}", again.status);
    ensure!(again.status == 200, "after waiting for Retry-After, a request must be admitted: {}", again.body);
    Ok(())
}

/// Waits until the caller's bucket is full. After a leader has died, every bucket of its shard lacks a few tokens for
/// some seconds.
async fn wait_full(cluster: &DemoCluster, caller: &str) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let response = cluster.peek(0, API, caller).await?;
        if response.status == 200 && response.result("remaining") == CAPACITY {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the bucket of {caller} should be full: {}", response.body);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Prints the headers of a 429 and returns the seconds in its Retry-After.
fn show_headers(denied: &ApiResponse) -> Result<u64> {
    println!("  the headers of a 429:");
    for name in
        ["RateLimit-Limit", "RateLimit-Remaining", "RateLimit-Reset", "RateLimit-Policy", "RateLimit", "Retry-After"]
    {
        let value = denied.headers.get(name).and_then(|value| value.to_str().ok());
        ensure!(value.is_some(), "the header {name} is missing");
        println!("    {name}: {}", value.unwrap_or_default());
    }
    let retry_after = denied.headers["retry-after"].to_str()?.parse()?;
    ensure!(retry_after >= 1, "Retry-After: {retry_after}");
    ensure!(denied.headers["ratelimit-limit"] == CAPACITY.to_string().as_str(), "RateLimit-Limit must be the capacity");
    Ok(retry_after)
}

async fn combined(cluster: &DemoCluster, caller: &str) -> Result<()> {
    heading("Each request is checked against three limits: for the API key, the client address and the endpoint");
    let (address, endpoint) = (address_of(caller), endpoint_of(caller));
    let checks = [(BY_KEY, caller), (BY_ADDRESS, address.as_str()), (BY_ENDPOINT, endpoint.as_str())];
    for turn in 0..BY_ENDPOINT_BURST {
        let response = cluster.check(turn as usize, &checks).await?;
        println!("  request {} → {}  {}", turn + 1, response.status, format_remaining(&response));
        ensure!(response.status == 200, "{}", response.body);
    }
    let denied = cluster.check(1, &checks).await?;
    println!("  request {} → {}  {}", BY_ENDPOINT_BURST + 1, denied.status, format_remaining(&denied));
    ensure!(denied.status == 429, "the limit for the endpoint is used up, so this must be denied: {}", denied.body);
    let expected = [(checks[0], BY_KEY_BURST - BY_ENDPOINT_BURST), (checks[1], BY_ADDRESS_BURST - BY_ENDPOINT_BURST)];
    for ((policy, key), remaining) in expected {
        let found = cluster.peek(2, policy, key).await?.result("remaining");
        println!("  peek at {policy}: {found} left");
        ensure!(found == remaining, "{policy} has {found} left, not {remaining}");
    }
    println!("  the denied request took nothing from any of them");
    Ok(())
}

/// Formats the remaining tokens of each limit in a response.
fn format_remaining(response: &ApiResponse) -> String {
    let results = response.body["results"].as_array().map_or(&[][..], Vec::as_slice);
    let parts: Vec<String> = results
        .iter()
        .map(|result| {
            format!("{} {}/{}", result["policy"].as_str().unwrap_or("?"), result["remaining"], result["limit"])
        })
        .collect();
    format!("left: {}", parts.join(", "))
}

async fn exempt(cluster: &DemoCluster) -> Result<()> {
    const CHECKS: usize = 50;
    heading(&format!("{CHECKS} health checks with an exempt key"));
    for turn in 0..CHECKS {
        let response = cluster.check(turn, &[(API, "health-lb")]).await?;
        ensure!(response.status == 200, "an exempt key is always admitted: {}", response.body);
        ensure!(response.result("remaining") == CAPACITY, "an exempt key is never counted: {}", response.body);
    }
    println!("  {CHECKS} × 200, and none was counted");
    Ok(())
}
