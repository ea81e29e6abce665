//! Gates while a link between two nodes is down.

use std::time::Duration;

use onceward_tests::links::{Flow, LinkCondition, NetworkKind};
use serde_json::json;

use super::{
    WAIT_MAX, cluster,
    paid::usage,
    site::{GateCluster, exempt, limited_by_part},
    upstream::{dead, unresponsive},
};
use crate::{
    attempts::{attempt, strict, with_status},
    until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gate_write_waits_for_a_peer_link_to_reconnect() {
    let mut cluster = cluster().data_shards(1).network(NetworkKind::Proxies).start().await;
    attempt("the write reaches all nodes", &cluster.apis(), async |n| {
        cluster.wait_linked().await;
        // Both nodes still reach the leader, so the gate is stored and both get it.
        let leader = cluster.leader_of_shard(0).await;
        let cut = Flow::between_nodes(leader % 3 + 1, (leader + 1) % 3 + 1);
        let (api, path) = (cluster.api(leader % 3 + 1), format!("/v1/gates/g{n}"));
        cluster.network().set(&[(cut, LinkCondition::reset()), (cut.reversed(), LinkCondition::reset())]);
        let gate = json!({"hosts": [format!("g{n}.test")], "upstream": dead(), "routes": [exempt("/**")]});
        let (answer, ()) = tokio::join!(api.try_json("PUT", &path, &gate), async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            cluster.network().heal();
        });
        with_status(answer.unwrap(), 201)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gates_own_503_refunds_the_quota_even_over_a_stalled_peer_link() {
    let mut site = GateCluster::start(cluster().data_shards(1).network(NetworkKind::Proxies)).await;
    site.cluster
        .api(1)
        .put_policy_until_in_force("calls", strict(json!({"algorithm": "calendar", "rate": "9/month"})))
        .await;
    let (gone, port) = unresponsive().await;
    let routes = [limited_by_part("/", "calls", "{query.user}")];
    let gate = site.gate("held", json!({"upstream": gone, "routes": routes})).await;
    let leader = site.cluster.leader_of_shard(1).await;
    let (follower, api) = (leader % 3 + 1, site.cluster.api(leader));
    let has_reserved = async |count: u64| {
        usage(&api, "calls").await.is_ok_and(|usage| [&usage["used"], &usage["reserved"]] == [0, count])
    };

    let mut wire = gate.open(follower.into(), "GET /?user=ann", &[], "").await;
    until("the request has its unit", WAIT_MAX, async || has_reserved(1).await).await;
    // Neither the link to the leader nor a relay through the third node gets the refund through.
    let others = [leader, follower % 3 + 1].map(|to| (Flow::between_nodes(follower, to), LinkCondition::hold()));
    site.cluster.network().set(&others);
    drop(port);
    assert_eq!(wire.message().await.unwrap().status(), 503);
    // By now, the refund is later than the deadline of any API call.
    tokio::time::sleep(Duration::from_secs(1)).await;
    site.cluster.network().heal();
    until("the request is refunded", WAIT_MAX, async || has_reserved(0).await).await;
}
