//! Floods empty buckets through the application of each framework in turn, with default options.
//!
//! The application stalls early in the flood, and handles the rest of it without a stall. So one flood tests both
//! cases.

use std::{collections::BTreeMap, future::ready, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use onceward_tests::{client::ClusterStatus, cluster::Cluster, prerequisites::skip};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{
    WAIT_MAX,
    apps::{App, send},
    eventually,
};

const REQUESTS: usize = 5_000;
/// One key gets half of the requests, and this many keys share the other half. A client refuses a key locally after
/// many refusals, and each of these keys gets too few requests for that.
const KEYS: usize = 500;
/// The application stalls after this many requests, while their checks are in flight.
const STALL_AFTER: usize = 500;
/// The file descriptors needed. axum has both ends of each connection in this process, and other tests run beside it.
const OPEN_FILES: u64 = 3 * REQUESTS as u64;

/// How many requests got each status. `None` counts those that the server dropped.
type Statuses = BTreeMap<Option<u16>, usize>;

/// Raises the limit of open files. The applications inherit it, so call this before they start.
pub fn allow_open_files() {
    let own = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: own.maximum, ..own }).unwrap();
}

/// Returns a description of each failure.
pub async fn no_flood_on_empty_buckets_is_admitted(cluster: &Cluster, apps: &[App]) -> Vec<String> {
    if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < OPEN_FILES) {
        skip(&format!("a step with floods needs {OPEN_FILES} open files"));
        return Vec::new();
    }
    stream::iter(0..=KEYS).for_each_concurrent(50, |key| empty(cluster, key)).await;
    let mut faults = Vec::new();
    for app in apps {
        let started = Instant::now();
        let statuses = flood_without_election(cluster, app).await;
        let told = format!("{}: a flood got {statuses:?} in {:.1?}", app.name, started.elapsed());
        println!("{told}");
        let count = |status| statuses.get(&status).copied().unwrap_or(0);
        let refused = count(Some(429)) + count(Some(503));
        if refused + count(None) < REQUESTS || refused < REQUESTS * 4 / 5 || count(Some(429)) == 0 {
            faults.push(told);
        }
        let bystander =
            async || (send(app.ping("hourly").header("x-user", "bystander")).await.status == 200).then_some(());
        eventually(&format!("{} admits another key after the flood", app.name), bystander).await;
    }
    faults
}

/// Takes all tokens of a key. The window refills none for an hour.
async fn empty(cluster: &Cluster, key: usize) {
    let checks = json!([{ "rate": "1000/hour", "key": format!("flood-{key}"), "cost": 1_000 }]);
    let body = json!({ "checks": checks, "request_id": "all" });
    let take = async || {
        let answer = cluster.api(1).try_check(&body).await.ok()?;
        (answer.status == 200 && answer.result().degraded.is_none()).then_some(())
    };
    eventually("a bucket is emptied", take).await;
}

/// Floods an application, and repeats the flood if it was admitted during an election, because a shard without a leader
/// may admit local shares.
async fn flood_without_election(cluster: &Cluster, app: &App) -> Statuses {
    let mut repeats_left = 2;
    loop {
        let (before, statuses) = (terms(cluster).await, flood(app).await);
        if !statuses.contains_key(&Some(200)) || repeats_left == 0 || terms(cluster).await == before {
            return statuses;
        }
        println!("{}: a flood with {statuses:?} is repeated, because a shard had an election", app.name);
        repeats_left -= 1;
    }
}

/// Returns the Raft term of each shard on each node.
async fn terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let mut terms = Vec::new();
    for api in cluster.apis() {
        let status = async || api.try_get("/v1/cluster").await.ok().filter(|answer| answer.status == 200);
        let status: ClusterStatus = eventually("a node tells its terms", status).await.parse();
        terms.extend(status.shards.iter().map(|shard| shard.term));
    }
    terms
}

async fn flood(app: &App) -> Statuses {
    let head = |path: &str, headers: &str| format!("GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\n{headers}\r\n");
    let key = |n: usize| if n.is_multiple_of(2) { KEYS } else { n / 2 % KEYS };
    let ping = |n| head("/ping", &format!("x-limit: hourly\r\nx-user: flood-{}\r\n", key(n)));
    let mut requests: Vec<_> = (0..REQUESTS).map(ping).collect();
    requests.insert(STALL_AFTER, head("/stall", ""));
    // The connections are opened first, so that the requests arrive at once. Those that don't fit into the backlog of a
    // server that accepts few at a time are opened during the flood.
    let connections = stream::iter(&requests).map(|_| timeout(Duration::from_millis(1_500), connect(app.port)));
    let opened: Vec<_> = connections.buffered(100).scan((), |(), opened| ready(opened.ok())).collect().await;
    let mut opened = opened.into_iter();
    let exchanges =
        requests.iter().map(|request| timeout(WAIT_MAX, exchange(app.port, opened.next().flatten(), request)));
    let mut statuses: Vec<_> = join_all(exchanges).await.into_iter().map(|status| status.ok().flatten()).collect();
    assert_eq!(statuses.remove(STALL_AFTER), Some(200), "{} stalls", app.name);
    let mut counts = BTreeMap::new();
    statuses.into_iter().for_each(|status| *counts.entry(status).or_default() += 1);
    counts
}

async fn connect(port: u16) -> Option<TcpStream> {
    TcpStream::connect(("127.0.0.1", port)).await.ok()
}

/// Sends a request, and returns the status of its response, or `None` if the server dropped it. A 408 also counts as
/// dropped: Node.js sends it for a request that it has not read within a minute, which no middleware has seen.
async fn exchange(port: u16, opened: Option<TcpStream>, request: &str) -> Option<u16> {
    let mut stream = match opened {
        Some(stream) => stream,
        None => connect(port).await?,
    };
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await.ok()?;
    str::from_utf8(&start[start.len() - 3..]).ok()?.parse().ok().filter(|status| *status != 408)
}
