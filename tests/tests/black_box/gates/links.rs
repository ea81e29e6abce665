//! Writes of gates while a link between two nodes is down.

use std::time::Duration;

use onceward_tests::links::{Condition, Flow, NetworkKind};
use serde_json::json;

use super::{cluster, site::exempt, upstream::dead};
use crate::attempts::{attempt, with_status};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_waits_for_a_link_that_is_dialled_again() {
    let mut cluster = cluster().data_shards(1).network(NetworkKind::Proxies).start().await;
    attempt("the write reaches all nodes", &cluster.apis(), async |n| {
        cluster.wait_linked().await;
        // Both nodes still reach the leader, so the gate is stored and both get it.
        let leader = cluster.leader_of_shard(0).await;
        let cut = Flow::between_nodes(leader % 3 + 1, (leader + 1) % 3 + 1);
        let (api, path) = (cluster.api(leader % 3 + 1), format!("/v1/gates/g{n}"));
        cluster.network().set(&[(cut, Condition::reset()), (cut.back(), Condition::reset())]);
        let gate = json!({"hosts": [format!("g{n}.test")], "upstream": dead(), "routes": [exempt("/**")]});
        let (answer, ()) = tokio::join!(api.try_json("PUT", &path, &gate), async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            cluster.network().heal();
        });
        with_status(answer.unwrap(), 201)
    })
    .await;
}
