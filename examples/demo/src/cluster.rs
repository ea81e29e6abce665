//! The demo's client for the cluster. It calls the nodes in turn, and uses a script to kill and restart them.

use std::{
    io::Write,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use onceward_core::{cluster::Manifest, placement::Placement};
use reqwest::{Method, header::HeaderMap};
use serde_json::{Value, json};

pub struct DemoCluster {
    http: reqwest::Client,
    /// The id and the URL of each node.
    nodes: Vec<(u16, String)>,
    dead: Option<u16>,
    placement: Manifest,
    script: Option<PathBuf>,
}

pub struct ApiResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Value,
}

impl ApiResponse {
    /// Returns a number from the first (or only) result in a check's response.
    pub fn result(&self, member: &str) -> u64 {
        self.body["results"][0][member].as_u64().unwrap_or(u64::MAX)
    }
}

impl DemoCluster {
    /// Connects to the first node that responds, and learns the URLs of all nodes from it.
    pub async fn connect(urls: &[String], script: Option<PathBuf>) -> Result<DemoCluster> {
        let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(10)).build()?;
        for url in urls {
            let Ok(response) = http.get(format!("{url}/v1/cluster")).send().await else { continue };
            let status: Value = serde_json::from_str(&response.text().await?)?;
            let nodes = status["nodes"].as_array().context("no list of nodes")?;
            let nodes = nodes.iter().filter_map(|node| {
                Some((node["id"].as_u64()? as u16, format!("http://{}", node["http_address"].as_str()?)))
            });
            let data_shards = status["shards"].as_array().context("no list of shards")?.len().saturating_sub(1) as u16;
            ensure!(data_shards > 0, "the cluster at {url} is still being founded");
            let placement = Manifest { cluster_id: 0, data_shards, nodes: Vec::new(), format: Default::default() };
            return Ok(DemoCluster { http, nodes: nodes.collect(), dead: None, placement, script });
        }
        bail!("no node answers at {}; start the cluster first: scripts/cluster up", urls.join(", "))
    }

    pub fn describe(&self) -> String {
        self.nodes.iter().map(|(id, url)| format!("node {id} {url}")).collect::<Vec<_>>().join(", ")
    }

    /// The URLs of all nodes, including the one that was killed.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|(_, url)| url.clone()).collect()
    }

    /// Returns the URL of a running node. Successive values of `turn` cycle through the nodes.
    pub fn url(&self, turn: usize) -> &str {
        let alive: Vec<&String> =
            self.nodes.iter().filter(|(id, _)| Some(*id) != self.dead).map(|(_, url)| url).collect();
        alive[turn % alive.len()]
    }

    pub async fn put_policy(&self, name: &str, policy: Value) -> Result<ApiResponse> {
        let url = format!("{}/v1/policies/{name}", self.url(0));
        self.send(self.http.put(url), policy).await
    }

    /// Sends one request that checks all these pairs of policy and key, with cost 1 each.
    pub async fn check(&self, turn: usize, checks: &[(&str, &str)]) -> Result<ApiResponse> {
        let checks: Vec<Value> = checks.iter().map(|(policy, key)| json!({ "policy": policy, "key": key })).collect();
        let url = format!("{}/v1/limits/check", self.url(turn));
        self.send(self.http.post(url), json!({ "checks": checks })).await
    }

    /// Reads how many tokens a bucket has left, without taking any.
    pub async fn peek(&self, turn: usize, policy: &str, key: &str) -> Result<ApiResponse> {
        let checks = json!([{ "policy": policy, "key": key, "cost": 0 }]);
        let url = format!("{}/v1/limits/check", self.url(turn));
        self.send(self.http.post(url), json!({ "checks": checks, "mode": "peek" })).await
    }

    /// Makes a call to the webhooks API.
    pub async fn webhooks(&self, method: Method, path: &str, body: Value) -> Result<ApiResponse> {
        let url = format!("{}/api/v1{path}", self.url(1));
        self.send(self.http.request(method, url), body).await
    }

    pub async fn call(&self, method: Method, path: &str, body: Value) -> Result<ApiResponse> {
        self.send(self.http.request(method, format!("{}{path}", self.url(0))), body).await
    }

    async fn send(&self, request: reqwest::RequestBuilder, body: Value) -> Result<ApiResponse> {
        let request = request.header("content-type", "application/json").body(body.to_string());
        let response = request.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let text = response.text().await?;
        let body = serde_json::from_str(&text).with_context(|| format!("status {status}, no JSON: {text}"))?;
        Ok(ApiResponse { status, headers, body })
    }

    /// Returns the shard of a bucket.
    pub fn shard_of(&self, policy: &str, key: &str) -> u16 {
        Placement::Key.shard(policy, key, self.placement.data_shards).0
    }

    pub fn shard_of_account(&self, account: &str) -> u16 {
        self.placement.account_shard(account).0
    }

    /// The node that leads a shard.
    pub async fn leader(&self, shard: u16) -> Result<u16> {
        let status = self.http.get(format!("{}/v1/cluster", self.url(0))).send().await?.text().await?;
        let status: Value = serde_json::from_str(&status)?;
        let shards = status["shards"].as_array().context("no list of shards")?;
        let leader = shards.iter().find(|status| status["id"] == shard).and_then(|status| status["leader"].as_u64());
        Ok(leader.with_context(|| format!("shard {shard} has no leader"))? as u16)
    }

    pub fn can_kill(&self) -> bool {
        self.script.is_some()
    }

    /// Kills a node. It is started again at the end, even if the demo fails. If it is the only node, it is started
    /// again at once.
    pub fn kill(&mut self, node: u16) -> Result<()> {
        self.dead = Some(node);
        self.run("kill", node)?;
        if self.nodes.len() == 1 { self.restart_killed_node() } else { Ok(()) }
    }

    /// Starts the killed node again and waits until it is ready.
    pub fn restart_killed_node(&mut self) -> Result<()> {
        match self.dead.take() {
            Some(node) => self.run("start", node),
            None => Ok(()),
        }
    }

    fn run(&self, command: &str, node: u16) -> Result<()> {
        let script = self.script.as_ref().context("no script that kills and starts nodes")?;
        // Give the script its own process group. Ctrl-C should stop the demo, but not the script or the node that it
        // starts.
        let status = Command::new(script).arg(command).arg(node.to_string()).process_group(0).status()?;
        ensure!(status.success(), "{} {command} {node} failed", script.display());
        Ok(())
    }

    /// Retries a check until the bucket's shard responds, as a client does after a 503. Returns how long that took, and
    /// how many calls failed.
    pub async fn wait_until_available(&self, policy: &str, key: &str) -> Result<(Duration, u32)> {
        let began = Instant::now();
        let mut refused = 0;
        while began.elapsed() < Duration::from_secs(15) {
            let answer = self.peek(refused as usize, policy, key).await?;
            match answer.status {
                200 => return Ok((began.elapsed(), refused)),
                503 | 504 => refused += 1,
                other => bail!("status {other}: {}", answer.body),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!("no node serves {policy}/{key}")
    }
}

impl Drop for DemoCluster {
    /// Restarts the killed node, so that a demo that exits early leaves the cluster as it found it.
    fn drop(&mut self) {
        let Some(node) = self.dead else { return };
        let outcome = match self.restart_killed_node() {
            Ok(()) => format!("node {node}, which was killed for the story, runs again"),
            Err(error) => format!("node {node} was killed for the demo, and could not be started again: {error:#}"),
        };
        // An error only means that standard error is closed, which doesn't affect the node.
        let _ = writeln!(std::io::stderr(), "\n{outcome}");
    }
}
