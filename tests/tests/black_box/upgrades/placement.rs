//! Tests of which shard has a bucket. A policy that was stored at format 2 places it by policy and key, and a newer one
//! by its key alone.

use onceward_core::placement::Placement;
use onceward_tests::{
    client::{applied_indexes, indexes_when_idle},
    cluster::Cluster,
    links::{Flow, LinkCondition, NetworkKind},
};
use serde_json::json;

use super::fixture::ReleaseFixture;
use crate::{
    attempts::{LIMIT, admit, attempt, left, same, same_left, window, with_status},
    fixed, item,
};

/// With five nodes, each voter of the system shard lacks two of these shards. Nodes 4 and 5 only follow the system
/// shard.
const SHARDS: u16 = 4;

fn former_shard(policy: &str, key: &str) -> u16 {
    Placement::PolicyAndKey.shard(policy, key, SHARDS).0
}

fn key_where(fits: impl Fn(&str) -> bool) -> String {
    (0..).map(|n| format!("key-{n}")).find(|key| fits(key)).unwrap()
}

/// Returns the data shards to whose logs a step adds entries.
async fn written(cluster: &Cluster, step: impl Future<Output = Result<(), String>>) -> Result<Vec<u16>, String> {
    let before = indexes_when_idle(&cluster.apis()).await;
    step.await?;
    let after = applied_indexes(&cluster.apis()).await;
    Ok((1..=SHARDS).filter(|shard| before[shard] != after[shard]).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_policies_shard_by_key_old_ones_keep_their_shards_and_no_check_is_misplaced() {
    require!("faketime");
    let mut stored =
        ReleaseFixture::unpack_with("cases/format-2-placement", |builder| builder.network(NetworkKind::Proxies));
    stored.start().await;
    let cluster = &mut stored.cluster;
    // The archive has charged 30 to each of the first eight keys.
    let key = key_where(|key| former_shard("old", key) != cluster.shard_of("old", key));

    for burst in [100, 200] {
        cluster.api(1).put_policy_until_in_force("old", fixed(burst)).await;
        for api in cluster.apis() {
            assert_eq!(
                attempt("a peek", &cluster.apis(), async |_| left(&api, "old", &key).await).await,
                70,
                "with a burst of {burst}"
            );
        }
    }
    attempt("the older policy", &cluster.apis(), async |_| {
        let check = async { with_status(cluster.api(2).check("old", &key).await, 200).map(drop) };
        same(written(cluster, check).await?, vec![former_shard("old", &key)])
    })
    .await;
    one_keys_limits_are_decided_on_one_shard(cluster).await;
    attempt("a stale view", &cluster.apis(), async |n| {
        let outcome = node_with_a_stale_policy_still_counts_on_the_right_shard(cluster, &format!("replaced-{n}")).await;
        cluster.network().heal();
        outcome
    })
    .await;
}

async fn one_keys_limits_are_decided_on_one_shard(cluster: &Cluster) {
    for policy in ["rate", "quota"] {
        cluster.api(1).put_policy_until_in_force(policy, fixed(100)).await;
    }
    for (shard, api) in (1..=SHARDS).zip(cluster.apis()) {
        let differs = |key: &str| former_shard("rate", key) != former_shard("quota", key);
        let key = key_where(|key| cluster.shard_of("rate", key) == shard && differs(key));
        attempt("two limits of one key", &cluster.apis(), async |_| {
            let check =
                async { admit(&api, &[item("rate", &key, 1), item("quota", &key, 1)], "enforce").await.map(drop) };
            same(written(cluster, check).await?, vec![shard])
        })
        .await;
    }
}

/// Node 5 is cut off from the leader of the system shard, so it never learns that the policy is deleted and created
/// again. It still reaches the shards that have no replica on this leader.
async fn node_with_a_stale_policy_still_counts_on_the_right_shard(
    cluster: &mut Cluster,
    policy: &str,
) -> Result<(), String> {
    let (stale, fresh, leader) = (cluster.api(5), cluster.api(4), cluster.leader_of_shard(0).await);
    let reached: Vec<u16> = (1..=SHARDS).filter(|shard| !cluster.voters(*shard).contains(&leader)).collect();
    let moving = |from: usize, to: usize| {
        key_where(|key| (former_shard(policy, key), cluster.shard_of(policy, key)) == (reached[from], reached[to]))
    };
    let (key, other) = (moving(0, 1), moving(1, 0));
    let cut = Flow::between_nodes(5, leader);
    cluster.network().set(&[(cut, LinkCondition::reset()), (cut.reversed(), LinkCondition::reset())]);
    let known = async || stale.cluster().await.shards[0].applied_index;
    let known_before = known().await;
    let deleted = fresh.send("DELETE", &format!("/v1/policies/{policy}"), &[], Vec::new()).await.unwrap();
    with_status(deleted, 204)?;
    fresh.put_policy_until_in_force(policy, window()).await;

    // The leader's memory decides the first two checks, and the log the third.
    same_left(admit(&stale, &[item(policy, &key, 1)], "enforce").await?, [LIMIT - 1])?;
    let both = [item(policy, &key, 2), item(policy, &other, 1)];
    same_left(admit(&stale, &both, "enforce").await?, [LIMIT - 3, LIMIT - 1])?;
    with_status(stale.try_check(&json!({ "checks": both, "request_id": "r" })).await.unwrap(), 200)?;
    for api in [&stale, &fresh] {
        same_left([left(api, policy, &key).await?, left(api, policy, &other).await?], [LIMIT - 5, LIMIT - 2])?;
    }
    let refund = json!({ "policy": policy, "key": key, "cost": 2, "request_id": "r" });
    with_status(stale.try_json("POST", "/v1/limits/refund", &refund).await.unwrap(), 200)?;
    same_left(admit(&fresh, &[item(policy, &key, LIMIT - 3)], "enforce").await?, [0])?;
    assert_ne!(stale.check(policy, &key).await.status, 200, "the limit is used up");
    with_status(stale.send("DELETE", &format!("/v1/limits/{policy}/{key}"), &[], Vec::new()).await.unwrap(), 204)?;
    same_left([left(&fresh, policy, &key).await?], [LIMIT])?;
    same(known().await, known_before)
}
