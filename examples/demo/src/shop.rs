//! Starts and stops processes of the payments service in `examples/payments` for the demo, and sends requests to them.

use std::{
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use reqwest::header::HeaderMap;
use serde_json::Value;
use tempfile::TempDir;

/// The lease after which an attempt counts as dead. It is short, to keep the demo quick.
pub const LEASE: Duration = Duration::from_millis(1_500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub struct PaymentsService {
    binary: PathBuf,
    onceward: Vec<String>,
    policy: &'static str,
    http: reqwest::Client,
    /// The directory of the SQLite file that all processes of the service share.
    dir: TempDir,
}

/// A process of the payments service, which is killed when dropped.
pub struct Worker {
    url: String,
    child: Child,
    http: reqwest::Client,
}

#[derive(Debug, Clone)]
pub struct PaymentResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl PaymentsService {
    pub fn open(binary: PathBuf, onceward: Vec<String>, policy: &'static str) -> Result<PaymentsService> {
        ensure!(binary.is_file(), "there is no payments service at {}", binary.display());
        let http = reqwest::Client::builder().no_proxy().timeout(RESPONSE_TIMEOUT).build()?;
        let dir = tempfile::Builder::new().prefix("onceward-demo-").tempdir()?;
        Ok(PaymentsService { binary, onceward, policy, http, dir })
    }

    pub fn start(&self, arguments: &[&str]) -> Result<Worker> {
        let mut command = Command::new(&self.binary);
        command.args(["--demo", "--listen", "127.0.0.1:0", "--database"]).arg(self.dir.path().join("payments.sqlite"));
        command.args(["--policy", self.policy, "--lease-ms", &LEASE.as_millis().to_string()]).args(arguments);
        for url in &self.onceward {
            command.args(["--onceward", url]);
        }
        // Its standard error would only repeat what the demo shows anyway.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let child = command.spawn().with_context(|| format!("{} cannot be run", self.binary.display()))?;
        let mut worker = Worker { url: String::new(), child, http: self.http.clone() };
        let mut line = String::new();
        let output = worker.child.stdout.take().context("its output is ours")?;
        BufReader::new(output).read_line(&mut line)?;
        worker.url =
            line.trim().strip_prefix("listening on ").context("the payments service did not start")?.to_owned();
        Ok(worker)
    }
}

impl Worker {
    /// Sends `POST /payments`. `pause` makes the service stall at a given step.
    pub async fn pay(
        &self,
        account: &str,
        key: &str,
        order: &Value,
        pause: Option<&str>,
    ) -> reqwest::Result<PaymentResponse> {
        let mut request = self.http.post(format!("{}/payments", self.url)).bearer_auth(account);
        request = request.header("idempotency-key", format!("\"{key}\"")).json(order);
        if let Some(pause) = pause {
            request = request.header("x-demo-pause", pause);
        }
        let response = request.send().await?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(PaymentResponse { status, headers, body: response.text().await? })
    }

    /// Retries [`Worker::pay`] with the same key until it gets a final response. Also returns the number of retries.
    pub async fn pay_with_retries(&self, account: &str, key: &str, order: &Value) -> Result<(PaymentResponse, u32)> {
        let began = Instant::now();
        let mut refused = 0;
        loop {
            let reply = self.pay(account, key, order, None).await?;
            if ![409, 503, 504].contains(&reply.status) {
                return Ok((reply, refused));
            }
            refused += 1;
            if began.elapsed() > RESPONSE_TIMEOUT {
                bail!("no final answer after {RESPONSE_TIMEOUT:?}: {reply:?}");
            }
            let wait_ms = reply.json()?["retry_after_ms"].as_u64().context("no retry_after_ms")?;
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// How many payments with this key are in the database.
    pub async fn rows(&self, account: &str, key: &str) -> Result<usize> {
        let request = self.http.get(format!("{}/payments", self.url)).bearer_auth(account);
        let list: Value = serde_json::from_str(&request.send().await?.text().await?)?;
        let rows = list["payments"].as_array().context("no list of payments")?;
        Ok(rows.iter().filter(|row| row["idempotency_key"] == key).count())
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_exit(mut self) -> Result<()> {
        let began = Instant::now();
        while self.child.try_wait()?.is_none() {
            ensure!(began.elapsed() < RESPONSE_TIMEOUT, "the worker should have died, but still runs");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl PaymentResponse {
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.body).with_context(|| format!("status {}, no JSON: {}", self.status, self.body))
    }

    pub fn is_replayed(&self) -> bool {
        self.headers.contains_key("idempotent-replayed")
    }

    /// Returns whether the two responses are equal, except for the header that marks a replay.
    pub fn is_same_as(&self, other: &PaymentResponse) -> bool {
        let kept = |reply: &PaymentResponse| ["content-type", "location"].map(|name| reply.headers.get(name).cloned());
        self.status == other.status && self.body == other.body && kept(self) == kept(other)
    }
}
