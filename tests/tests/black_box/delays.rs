//! A forwarded check that the network delays beyond its deadline is dropped, so it can't undo the refund of its retry.

use std::time::Duration;

use onceward_tests::{
    cluster::Cluster,
    links::{Flow, LinkCondition, NetworkKind},
};
use serde_json::json;

use crate::{
    attempts::{attempt, left, same, with_status},
    batches::batch,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_copy_of_a_refunded_check_charges_nothing() {
    let mut cluster = Cluster::builder().nodes(3).data_shards(1).network(NetworkKind::Proxies).start().await;
    let policy = json!({ "rate": "1/h", "burst": 100, "on_unavailable": "deny", "timeout_ms": 250, "escrow": "off" });
    cluster.api(1).put_policy_until_in_force("api", policy).await;
    for is_batch in [false, true] {
        attempt("a delayed check", &cluster.apis(), async |n| {
            let outcome = delay_retry_and_refund(&mut cluster, &format!("{is_batch}-{n}"), is_batch).await;
            cluster.network().heal();
            outcome
        })
        .await;
    }
}

async fn delay_retry_and_refund(cluster: &mut Cluster, key: &str, is_batch: bool) -> Result<(), String> {
    cluster.wait_serving("api").await;
    let leader = cluster.leader_of_shard(1).await;
    let (first, second) = (cluster.api(leader % 3 + 1), cluster.api(leader));
    let check = |key| json!({ "checks": [{ "policy": "api", "key": key, "cost": 32 }], "request_id": "r" });
    cluster.network().set(&[(Flow::between_nodes(leader % 3 + 1, leader), LinkCondition::hold())]);
    let status = match is_batch {
        true => batch(&first, &[check(key)]).await[0]["status"].as_u64(),
        false => Some(first.try_check(&check(key)).await.unwrap().status.into()),
    };
    same(status, Some(504))?;

    with_status(second.try_check(&check(key)).await.unwrap(), 200)?;
    let refund = json!({ "policy": "api", "key": key, "cost": 32, "request_id": "r" });
    with_status(second.try_json("POST", "/v1/limits/refund", &refund).await.unwrap(), 200)?;
    // Now the check is clearly late, although the call that carries a batch may still be open.
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.network().heal();

    // This check follows the delayed one on its connection, and into the log.
    with_status(first.try_check(&check(&format!("after-{key}"))).await.unwrap(), 200)?;
    same(left(&second, "api", key).await?, 100)
}
