//! Onceward as a system under test: either a cluster started here, whose processes can be inspected, or one at the
//! given URLs.

use std::{
    cell::Cell,
    path::Path,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use onceward_client::Onceward;
use onceward_core::placement::Placement;
use onceward_tests::{
    client::ApiClient,
    cluster::{Builder, Cluster},
};
use serde_json::json;

use super::{
    apps::AppMiddleware,
    running_system::{
        BATCH, Limit, NEVER_FULL_LIMIT, RunningSystem, SECOND_LIMIT, SMALL_LIMIT, ShardMap, TYPICAL_LIMIT,
        UNREACHABLE_LIMIT,
    },
};
use crate::{
    connection::{Connection, Protocol, body, build_check_request, post_request},
    generator::RequestGenerator,
    idempotency::{KeyPattern, NewRecords, Record, RecordSettings, number_after},
    keys::KEY_PLACEHOLDER,
    options::Options,
    usage::ResourceMeter,
};

const KEY_BATCH: &str = "/v1/idempotency-batch";
/// The number of probe checks. Their log entries outnumber everything else that an idle shard logs meanwhile.
const PROBES: usize = 32;
/// How long to wait for every shard to have a leader. An election takes far less.
const LEADERLESS_MAX: Duration = Duration::from_secs(60);

pub struct TargetCluster {
    /// The client for setup calls. The load itself doesn't use it, because it must be cheaper than a client library.
    pub client: Onceward,
    /// A client for each node, to read its status and metrics.
    pub apis: Vec<ApiClient>,
    /// `host:port` of every node.
    pub addresses: Vec<String>,
    own: Option<Cluster>,
    shards: ShardMap,
    has_batches: bool,
    has_key_batches: bool,
    pub takes_raw: bool,
    is_logged: bool,
}

/// How a cluster differs from this build with the default policies.
#[derive(Clone, Copy, PartialEq)]
pub enum ClusterVariant<'a> {
    Usual,
    /// Escrow is off, so no check is answered from memory.
    Logged,
    /// The nodes also run a listener for gates.
    WithGates,
    /// The nodes run this executable instead of the current build.
    Other(&'a Path),
}

impl TargetCluster {
    /// Starts a cluster unless there is one at `--url`, and writes the policies.
    pub async fn start_or_connect(options: &Options, variant: ClusterVariant<'_>) -> anyhow::Result<TargetCluster> {
        let is_other = matches!(variant, ClusterVariant::Other(_));
        let own = if options.url.is_empty() || is_other {
            Some(cluster_builder(options, variant).start().await)
        } else {
            None
        };
        let apis = match &own {
            Some(cluster) => cluster.apis(),
            None => options.url.iter().map(|url| ApiClient::new(url.trim_end_matches('/').to_owned())).collect(),
        };
        let mut addresses = Vec::new();
        for api in &apis {
            let address = api.url.strip_prefix("http://").context("URLs look like http://127.0.0.1:4001")?;
            addresses.push(address.to_owned());
            ensure!(api.is_ready().await, "{} is not ready", api.url);
        }
        let is_logged = variant == ClusterVariant::Logged;
        for limit in [TYPICAL_LIMIT, SECOND_LIMIT, UNREACHABLE_LIMIT, SMALL_LIMIT, NEVER_FULL_LIMIT] {
            // Fail closed, because degraded decisions would make the systems incomparable.
            let policy = json!({
                "rate": format!("{}/{}s", limit.tokens, limit.period_s), "burst": limit.burst,
                "on_unavailable": "deny", "timeout_ms": 2000, "escrow": if is_logged { "off" } else { "auto" },
            });
            apis[0].put_until_in_force(&format!("/v1/policies/{}", limit.name), &policy).await;
        }
        let count = apis[0].cluster().await.shards.len() as u16 - 1;
        let placement = if is_other && count > 1 { detect_placement(&apis[0], count).await? } else { Placement::Key };
        let has_batches = Connection::open(&addresses[0]).await?.call(&batch(&UNREACHABLE_LIMIT)).await? != 404;
        let has_key_batches = Connection::open(&addresses[0]).await?.call(&post_request(KEY_BATCH, "{}")).await? != 404;
        let fenced = Record::new(RecordSettings::new(options), 0).raw_complete_request(1);
        let takes_raw = Connection::open(&addresses[0]).await?.call(&fenced).await? != 415;
        let client = Onceward::new(apis.iter().map(|api| api.url.clone()))?;
        Ok(TargetCluster {
            client,
            apis,
            addresses,
            own,
            shards: ShardMap { placement, count },
            has_batches,
            has_key_batches,
            takes_raw,
            is_logged,
        })
    }

    /// Returns the cluster if the benchmark started it, and `None` for a cluster at `--url`.
    pub fn local_cluster(&self) -> Option<&Cluster> {
        self.own.as_ref()
    }

    pub fn local_cluster_mut(&mut self) -> Option<&mut Cluster> {
        self.own.as_mut()
    }

    /// Returns the leader of each data shard, as an index into [`TargetCluster::addresses`].
    pub async fn leaders(&self) -> anyhow::Result<Vec<usize>> {
        let deadline = Instant::now() + LEADERLESS_MAX;
        loop {
            let mut leaders = vec![None; self.shards.count.into()];
            for (index, api) in self.apis.iter().enumerate() {
                let status = api.cluster().await;
                for shard in status.shards.iter().filter(|shard| shard.id > 0 && shard.leader == Some(status.node_id)) {
                    leaders[usize::from(shard.id) - 1] = Some(index);
                }
            }
            if let Some(leaders) = leaders.into_iter().collect() {
                return Ok(leaders);
            }
            ensure!(Instant::now() < deadline, "a shard has no leader among these nodes");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

pub fn cluster_builder(options: &Options, variant: ClusterVariant<'_>) -> Builder {
    let mut builder = Cluster::builder().nodes(options.nodes).data_shards(options.data_shards);
    if variant == ClusterVariant::WithGates {
        builder = builder.with_gates();
    }
    builder = match variant {
        ClusterVariant::Other(program) => {
            (1..=options.nodes).fold(builder, |builder, node| builder.program(node, program.into()))
        }
        // The receiver of the webhook scenarios is on loopback.
        _ => builder.set("webhooks.allow_private", vec!["127.0.0.0/8"]),
    };
    for (name, value) in &options.set {
        builder = builder.set(name, value.clone());
    }
    builder
}

/// Detects how a build assigns buckets to shards, which the API doesn't report. It checks keys that one placement puts
/// on shard 1 and the other on shard 2, and sees which of the two logs grows.
async fn detect_placement(api: &ApiClient, data_shards: u16) -> anyhow::Result<Placement> {
    let lead_of_first = async || {
        let shards = api.cluster().await.shards;
        let applied = |id: u16| shards.iter().find(|shard| shard.id == id).and_then(|shard| shard.applied_index);
        let (first, second) = applied(1).zip(applied(2)).context("node 1 has no replica of a shard")?;
        anyhow::Ok(first as i64 - second as i64)
    };
    let shards =
        |key: &str| [Placement::Key, Placement::PolicyAndKey].map(|by| by.shard(SMALL_LIMIT.name, key, data_shards).0);
    let before = lead_of_first().await?;
    let mut connection = Connection::open(api.url.trim_start_matches("http://")).await?;
    for key in (0_u32..).map(|n| format!("probe-{n}")).filter(|key| shards(key) == [1, 2]).take(PROBES) {
        connection.call(&build_check_request(&check_body([(&SMALL_LIMIT, key)]))).await?;
    }
    let gained = lead_of_first().await? - before;
    ensure!(gained.unsigned_abs() as usize >= PROBES / 2, "the placement of its buckets is unknown");
    Ok(if gained > 0 { Placement::Key } else { Placement::PolicyAndKey })
}

/// Builds the body of a check that takes a token from each of these buckets.
pub fn check_body<'a>(buckets: impl IntoIterator<Item = (&'a Limit, impl AsRef<str>)>) -> String {
    let items =
        buckets.into_iter().map(|(limit, key)| format!(r#"{{"policy":"{}","key":"{}"}}"#, limit.name, key.as_ref()));
    format!(r#"{{"checks":[{}]}}"#, items.collect::<Vec<_>>().join(","))
}

fn batch(limit: &Limit) -> Vec<u8> {
    let requests = vec![check_body([(limit, KEY_PLACEHOLDER)]); BATCH].join(",");
    post_request("/v1/limits/batch", &format!(r#"{{"requests":[{requests}]}}"#))
}

/// Reads the status of each check from the lines of a batch response. A check without a line counts as failed.
fn parse_batch_statuses(status: u16, response: &[u8], statuses: &mut Vec<u16>) {
    if status == 200 {
        let body = body(response);
        let lines = str::from_utf8(&body).unwrap_or_default().lines();
        statuses.extend(lines.filter_map(|line| line.split_once("\"status\":")?.1.get(..3)?.parse::<u16>().ok()));
    }
    statuses.resize(BATCH, if matches!(status, 200 | 429) { 500 } else { status });
}

struct BeginCompleteBatches {
    new_records: NewRecords,
    records: Vec<Record>,
    /// The fencing tokens of the current batch, set between its `begin` and its `complete`. A failed `begin` has 0, so
    /// its completion fails too.
    tokens: Option<[u64; BATCH]>,
    request: Vec<u8>,
}

impl RequestGenerator for BeginCompleteBatches {
    fn protocol(&self) -> Protocol {
        Protocol { statuses: parse_batch_statuses, ..Protocol::HTTP }
    }

    fn next(&mut self) -> &[u8] {
        let requests: Vec<String> = match self.tokens {
            Some(tokens) => {
                let bodies = self.records.iter().zip(tokens).map(|(record, token)| record.complete_body(token));
                bodies.map(|body| format!(r#"{{"complete":{body}}}"#)).collect()
            }
            None => {
                self.records = self.new_records.take(BATCH);
                self.records.iter().map(|record| format!(r#"{{"begin":{}}}"#, record.begin_body(""))).collect()
            }
        };
        self.request = post_request(KEY_BATCH, &format!(r#"{{"requests":[{}]}}"#, requests.join(",")));
        &self.request
    }

    fn on_response(&mut self, status: u16, response: &[u8]) -> bool {
        if self.tokens.take().is_some() || status != 200 {
            return true;
        }
        let tokens = self.tokens.insert([0; BATCH]);
        for line in str::from_utf8(&body(response)).unwrap_or_default().lines() {
            if let Some((index, token)) = number_after("\"index\":", line).zip(number_after("\"token\":", line)) {
                tokens[index as usize] = token;
            }
        }
        false
    }
}

impl RunningSystem for TargetCluster {
    fn addresses(&self) -> Vec<String> {
        self.addresses.clone()
    }

    fn meter(&self) -> ResourceMeter {
        ResourceMeter {
            nodes: self.apis.clone(),
            ..ResourceMeter::for_processes(self.own.iter().flat_map(Cluster::pids))
        }
    }

    fn protocol(&self) -> Protocol {
        Protocol::HTTP
    }

    fn build_check(&self, limit: &Limit) -> Vec<u8> {
        build_check_request(&check_body([(limit, KEY_PLACEHOLDER)]))
    }

    fn build_two_limit_check(&self, limits: [&Limit; 2]) -> Option<Vec<u8>> {
        Some(build_check_request(&check_body(limits.map(|limit| (limit, KEY_PLACEHOLDER)))))
    }

    fn build_check_batch(&self, limit: &Limit) -> Option<(Protocol, Vec<u8>)> {
        self.has_batches.then(|| (Protocol { statuses: parse_batch_statuses, ..Protocol::HTTP }, batch(limit)))
    }

    fn shards(&self) -> ShardMap {
        self.shards
    }

    fn as_onceward(&mut self) -> Option<&mut TargetCluster> {
        Some(self)
    }

    fn idempotency_requests(
        &self,
        pattern: KeyPattern,
        run: RecordSettings,
        numbers: Rc<Cell<u32>>,
    ) -> Option<Box<dyn RequestGenerator>> {
        Some(pattern.requests(run, numbers))
    }

    fn begin_complete_batches(&self, new_records: NewRecords) -> Option<Box<dyn RequestGenerator>> {
        let pairs = BeginCompleteBatches { new_records, records: Vec::new(), tokens: None, request: Vec::new() };
        self.has_key_batches.then(|| Box::new(pairs) as _)
    }

    /// The apps name a rate and no policy, so their checks can't be forced into the log.
    fn app_middleware(&self) -> Option<AppMiddleware> {
        (!self.is_logged).then_some(AppMiddleware::Onceward)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batched_check_without_a_response_line_counts_as_failed() {
        let statuses = |status, response: &str| {
            let mut statuses = Vec::new();
            parse_batch_statuses(status, response.as_bytes(), &mut statuses);
            statuses
        };
        let chunks =
            ["{\"index\":1,\"status\":200}\n{\"index\":0,\"sta", "tus\":429}\n{\"index\":2,\"status\":503}\n", ""];
        let chunks = chunks.map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len())).concat();
        let response = format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{chunks}");
        assert_eq!(statuses(200, &response), [&[200, 429, 503][..], &[500; BATCH - 3]].concat());
        assert_eq!(statuses(503, "HTTP/1.1 503 \r\ncontent-length: 14\r\n\r\n{\"status\":200}"), [503; BATCH]);
    }
}
