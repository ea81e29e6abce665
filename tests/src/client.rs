//! An HTTP client for one node, which reuses connections, and the classes of outcomes in which the guarantees are
//! stated.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use reqwest::{
    Method,
    header::{AUTHORIZATION, HeaderMap, HeaderValue},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// The client's timeout. It is longer than any deadline of the product, so a node that is silent for this long is
/// broken or frozen.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call that has no deadline may compute before it counts as hung.
const COMPUTING_MAX: Duration = Duration::from_secs(120);
/// How long a write is retried until all nodes have it.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// How long the shards must get no entries to count as idle. A leader logs anything that is pending within a second.
const IDLE_TIME: Duration = Duration::from_millis(1_200);

#[derive(Clone)]
pub struct ApiClient {
    pub url: String,
    http: reqwest::Client,
}

/// An HTTP response of a node, with any status.
#[derive(Debug, Clone)]
pub struct ApiResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

/// The reason why a request got no response.
#[derive(Debug, Clone)]
pub enum NoResponse {
    /// The request was never sent.
    NotSent(String),
    /// The request was sent, and then the connection was lost. It may have been applied.
    Lost(String),
}

/// The outcome of a check or a write, in the classes that the guarantees use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestOutcome {
    /// 2xx.
    Done,
    /// 429.
    Denied,
    /// 503, or never sent: definitely not applied.
    NotApplied,
    /// 504, or the connection was lost: it may be applied.
    Unknown,
    /// Any other status.
    Other(u16),
}

impl ApiResponse {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in the answer {self:?}"))
    }

    pub fn parse<T: DeserializeOwned>(&self) -> T {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error} in the answer {self:?}"))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("headers of the product are ASCII"))
    }

    /// Returns the response if it has this status, and otherwise panics with the whole response.
    #[track_caller]
    pub fn expect_status(self, status: u16) -> ApiResponse {
        assert_eq!(self.status, status, "{self:?}");
        self
    }

    /// The result of a check of a single bucket.
    #[track_caller]
    pub fn result(&self) -> CheckResult {
        let CheckBody { results, .. } = self.parse();
        let [result] = <[CheckResult; 1]>::try_from(results).expect("one result");
        result
    }

    #[track_caller]
    pub fn results(&self) -> Vec<CheckResult> {
        self.parse::<CheckBody>().results
    }
}

impl RequestOutcome {
    pub fn of(answer: &Result<ApiResponse, NoResponse>) -> RequestOutcome {
        match answer {
            Ok(answer) => match answer.status {
                200..300 => RequestOutcome::Done,
                429 => RequestOutcome::Denied,
                503 => RequestOutcome::NotApplied,
                504 => RequestOutcome::Unknown,
                other => RequestOutcome::Other(other),
            },
            Err(NoResponse::NotSent(_)) => RequestOutcome::NotApplied,
            Err(NoResponse::Lost(_)) => RequestOutcome::Unknown,
        }
    }
}

#[derive(Debug, Deserialize)]
struct CheckBody {
    results: Vec<CheckResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct CheckResult {
    pub policy: String,
    pub key: String,
    pub allowed: bool,
    pub limit: u64,
    pub remaining: u64,
    pub retry_after_ms: Option<u64>,
    pub reset_after_ms: u64,
    pub degraded: Option<String>,
}

/// One item of a check.
#[derive(Debug, Clone, Serialize)]
pub struct Item<'a> {
    pub policy: &'a str,
    pub key: &'a str,
    pub cost: u64,
}

/// The response to `GET /v1/cluster`.
#[derive(Debug, Clone, Deserialize)]
pub struct ClusterStatus {
    pub cluster_id: Option<String>,
    pub node_id: u16,
    pub nodes: Vec<NodeStatus>,
    pub shards: Vec<ShardStatus>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct NodeStatus {
    pub id: u16,
    pub reachable: bool,
    pub wall_clock_offset_ms: Option<i64>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct ShardStatus {
    pub id: u16,
    pub leader: Option<u16>,
    /// `None` if the node has no replica of the shard.
    pub term: Option<u64>,
    pub applied_index: Option<u64>,
    pub members: Vec<u16>,
    pub state_hash: Option<StateHash>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct StateHash {
    pub applied_index: u64,
    pub hash: String,
}

impl ApiClient {
    pub fn new(url: String) -> ApiClient {
        ApiClient::with(url, HeaderMap::new(), None, REQUEST_TIMEOUT)
    }

    /// Returns a client with a long timeout, for calls that have no deadline and take the debug build seconds of CPU
    /// time, like a large import.
    pub fn with_long_timeout(url: String) -> ApiClient {
        ApiClient::with(url, HeaderMap::new(), None, COMPUTING_MAX)
    }

    /// Returns a client that sends an API token, and connects from the local address `from`.
    pub fn with_token(url: String, token: &str, from: IpAddr) -> ApiClient {
        let value = HeaderValue::from_str(&format!("Bearer {token}")).expect("tokens are visible characters");
        ApiClient::with(url, HeaderMap::from_iter([(AUTHORIZATION, value)]), Some(from), REQUEST_TIMEOUT)
    }

    fn with(url: String, headers: HeaderMap, from: Option<IpAddr>, timeout: Duration) -> ApiClient {
        let http = reqwest::Client::builder()
            .no_proxy()
            .timeout(timeout)
            .default_headers(headers)
            .local_address(from)
            .build()
            .expect("a client without TLS needs nothing from the system");
        ApiClient { url, http }
    }

    /// Sends a request exactly as it is given: any method, path, headers and body.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<ApiResponse, NoResponse> {
        let method = Method::from_bytes(method.as_bytes()).expect("an HTTP method");
        let mut request = self.http.request(method, format!("{}{path}", self.url)).body(body);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let lost = |error: reqwest::Error| NoResponse::Lost(format!("{error:?}"));
        let response = request.send().await.map_err(|error| match error.is_connect() {
            true => NoResponse::NotSent(format!("{error:?}")),
            false => lost(error),
        })?;
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Ok(ApiResponse { status, headers, body: response.text().await.map_err(lost)? })
    }

    pub async fn try_json(&self, method: &str, path: &str, body: &Value) -> Result<ApiResponse, NoResponse> {
        self.send(method, path, &[("content-type", "application/json")], body.to_string().into_bytes()).await
    }

    pub async fn try_get(&self, path: &str) -> Result<ApiResponse, NoResponse> {
        self.send("GET", path, &[], Vec::new()).await
    }

    pub async fn get(&self, path: &str) -> ApiResponse {
        self.try_get(path).await.expect("an answer")
    }

    pub async fn put_policy(&self, name: &str, policy: Value) -> ApiResponse {
        self.try_json("PUT", &format!("/v1/policies/{name}"), &policy).await.expect("an answer")
    }

    /// Retries the PUT of a policy or a gate until it is in force everywhere. A shard accepts no policy for two seconds
    /// after a change of leaders.
    pub async fn put_until_in_force(&self, path: &str, body: &Value) {
        let deadline = Instant::now() + SETTLE_MAX;
        loop {
            let answer = self.try_json("PUT", path, body).await.expect("an answer");
            match answer.status {
                200 | 201 => return,
                202 | 503 | 504 if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(50)).await,
                _ => panic!("PUT {path}: {answer:?}"),
            }
        }
    }

    pub async fn put_policy_until_in_force(&self, name: &str, policy: Value) {
        self.put_until_in_force(&format!("/v1/policies/{name}"), &policy).await;
    }

    pub async fn try_check(&self, body: &Value) -> Result<ApiResponse, NoResponse> {
        self.try_json("POST", "/v1/limits/check", body).await
    }

    /// Checks one bucket with a cost of 1.
    pub async fn check(&self, policy: &str, key: &str) -> ApiResponse {
        self.check_items(&[Item { policy, key, cost: 1 }], "enforce").await
    }

    pub async fn check_items(&self, items: &[Item<'_>], mode: &str) -> ApiResponse {
        self.try_check(&json!({ "checks": items, "mode": mode })).await.expect("an answer")
    }

    /// What is left in a bucket, found by a peek with cost 0.
    pub async fn remaining(&self, policy: &str, key: &str) -> u64 {
        let answer = self.check_items(&[Item { policy, key, cost: 0 }], "peek").await.expect_status(200);
        let result = answer.result();
        assert_eq!(result.degraded, None, "{answer:?}");
        result.remaining
    }

    pub async fn is_ready(&self) -> bool {
        matches!(self.try_get("/readyz").await, Ok(answer) if answer.status == 200)
    }

    pub async fn cluster(&self) -> ClusterStatus {
        self.get("/v1/cluster").await.expect_status(200).parse()
    }

    /// The sum over all series of a metric, or 0 if there are none.
    pub async fn metric(&self, name: &str) -> f64 {
        metric(&self.get("/metrics").await.expect_status(200).body, name)
    }
}

/// The highest index that one of these nodes has applied, for each data shard.
pub async fn applied_indexes(apis: &[ApiClient]) -> BTreeMap<u16, u64> {
    let mut highest = BTreeMap::new();
    for api in apis {
        for shard in api.cluster().await.shards.into_iter().filter(|shard| shard.id != 0) {
            let index = highest.entry(shard.id).or_default();
            *index = shard.applied_index.unwrap_or(0).max(*index);
        }
    }
    highest
}

/// Waits until the data shards get no more entries, and returns their [`applied_indexes`]. After a new policy or a new
/// leader, shards make a few entries by themselves.
pub async fn indexes_when_idle(apis: &[ApiClient]) -> BTreeMap<u16, u64> {
    let deadline = Instant::now() + SETTLE_MAX;
    loop {
        let before = applied_indexes(apis).await;
        tokio::time::sleep(IDLE_TIME).await;
        if applied_indexes(apis).await == before {
            return before;
        }
        assert!(Instant::now() < deadline, "the shards still get entries after {SETTLE_MAX:?}");
    }
}

/// The number of fsyncs that took more than 100 ms, from the text of a node's metrics.
pub fn slow_syncs(text: &str) -> f64 {
    metric(text, "onceward_log_fsync_seconds_count") - metric(text, r#"onceward_log_fsync_seconds_bucket{le="0.1"}"#)
}

/// The sum over all series of a metric in Prometheus' text format, or 0 if there are none.
pub fn metric(text: &str, name: &str) -> f64 {
    text.lines()
        .filter_map(|line| line.strip_prefix(name))
        .filter(|rest| rest.starts_with([' ', '{']))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}
