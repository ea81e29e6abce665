//! Each node is killed in turn, while callers that use less than a quarter of their rates send requests to every
//! application.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures::future::{join, join_all};
use onceward_tests::cluster::Cluster;
use tokio::time::sleep;

use super::{
    apps::{App, send},
    eventually,
};

/// The time that a caller waits between a response and its next request. So however the machine stalls, no second has
/// more requests of a key than the key has callers.
const PAUSE: Duration = Duration::from_secs(1);
/// The number of callers of one key under `100/s`.
const SECONDLY_CALLERS: u32 = 20;
/// The number of callers of one key under `1000/hour`, and the most requests of each.
const HOURLY_CALLERS: u32 = 4;
const HOURLY_REQUESTS: usize = 60;

/// A caller that sends requests under one limit, one after the other.
struct Caller<'a> {
    app: &'a App,
    limit: &'static str,
    /// The key of each request.
    keys: Box<dyn Iterator<Item = String>>,
    delay: Duration,
}

/// Returns a description of each failure.
pub async fn killing_a_node_refuses_no_key_well_below_its_rate(cluster: &mut Cluster, apps: &[App]) -> Vec<String> {
    let mut faults = Vec::new();
    for victim in cluster.ids() {
        cluster.wait_serving("strict").await;
        let shard = shard_led_by(cluster, victim).await;
        let callers: Vec<_> = apps.iter().flat_map(|app| callers(cluster, app, victim, shard)).collect();
        let (unanswered, is_over, wrong) = (Cell::new(callers.len()), Cell::new(false), RefCell::new(BTreeMap::new()));
        let call = async |Caller { app, limit, keys, delay }: Caller<'_>| {
            sleep(delay).await;
            for (number, key) in keys.enumerate() {
                let is_last = is_over.get();
                let reply = send(app.ping(limit).header("x-user", key)).await;
                let is_checked = reply.header("ratelimit-limit").is_some();
                if reply.status != 200 || !is_checked {
                    *wrong.borrow_mut().entry((app.name, limit, reply.status, is_checked)).or_insert(0) += 1;
                }
                unanswered.set(unanswered.get() - usize::from(number == 0));
                if is_last {
                    break;
                }
                sleep(PAUSE).await;
            }
        };
        let kill = async {
            eventually("each caller has an answer", async || (unanswered.get() == 0).then_some(())).await;
            cluster.kill(victim);
            cluster.wait_serving("strict").await;
            is_over.set(true);
        };
        join(join_all(callers.into_iter().map(call)), kill).await;
        faults.extend(wrong.take().into_iter().map(|((name, limit, status, is_checked), count)| {
            let checked = if is_checked { "with" } else { "without" };
            format!("{name}, node {victim} killed: {count} {limit} requests got {status} {checked} RateLimit headers")
        }));
        cluster.start(victim);
        cluster.wait_all_ready().await;
        cluster.wait_leaders_balanced().await;
    }
    cluster.wait_serving("strict").await;
    faults
}

async fn shard_led_by(cluster: &Cluster, node: u16) -> u16 {
    let led = async || {
        let shards = cluster.api(node).cluster().await.shards;
        shards.iter().find(|shard| shard.id > 0 && shard.leader == Some(node)).map(|shard| shard.id)
    };
    eventually(&format!("node {node} leads a shard"), led).await
}

/// Returns callers whose keys are all on the shard that loses its leader.
fn callers<'a>(cluster: &Cluster, app: &'a App, victim: u16, shard: u16) -> Vec<Caller<'a>> {
    let keys = |policy: &str, count: usize| -> Vec<String> {
        let all = (0..).map(|n| format!("{}-{victim}-{n}", app.name));
        all.filter(|key| cluster.shard_of(policy, key) == shard).take(count).collect()
    };
    let mut callers = Vec::new();
    for (limit, policy, count, requests) in
        [("secondly", "=100/s", SECONDLY_CALLERS, usize::MAX), ("hourly", "=1000/h", HOURLY_CALLERS, HOURLY_REQUESTS)]
    {
        let mut new_keys = keys(policy, 100);
        let shared = new_keys.remove(0);
        for number in 0..count {
            let keys = Box::new(std::iter::repeat_n(shared.clone(), requests));
            callers.push(Caller { app, limit, keys, delay: PAUSE * number / count });
        }
        // Each request of this caller is the first of its key.
        callers.push(Caller { app, limit, keys: Box::new(new_keys.into_iter()), delay: PAUSE / 3 });
    }
    callers
}
