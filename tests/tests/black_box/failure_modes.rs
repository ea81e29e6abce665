//! Tests of how a cluster responds when it cannot decide: without a majority, after a deadline, and under overload.

use std::time::{Duration, Instant};

use onceward_tests::{client::RequestOutcome, cluster::Cluster};
use serde_json::json;
use tokio::task::JoinSet;

use crate::attempts::{attempt, left, with_status};
use crate::{WAIT_MAX, fixed, item, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_each_policy_follows_on_unavailable_and_marks_it_degraded() {
    let mut cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    for (mode, burst) in [("local", 30), ("allow", 30), ("deny", 30)] {
        let policy = json!({ "rate": "30/s", "burst": burst, "on_unavailable": mode, "exempt": ["health"] });
        api.put_policy(mode, policy).await.expect_status(201);
        assert_eq!(api.check(mode, "k").await.expect_status(200).result().degraded, None);
    }
    cluster.node(2).kill();
    cluster.node(3).kill();
    wait_without_majority(&cluster).await;

    let allowed = api.check("allow", "k").await.expect_status(200).result();
    assert_eq!((allowed.allowed, allowed.degraded.as_deref()), (true, Some("allowed")));

    let denied = api.check("deny", "k").await.expect_status(503);
    assert!(denied.header("retry-after").is_some(), "{denied:?}");
    assert_eq!(denied.json()["code"], "unavailable");

    // Each node admits a third of the burst and of the rate. In two seconds that is at most 10 + 20.
    let (mut admitted, began) = (0, Instant::now());
    while began.elapsed() < Duration::from_secs(2) {
        let answer = api.check("local", "k").await;
        assert!(matches!(answer.status, 200 | 429), "{answer:?}");
        assert_eq!(answer.result().degraded.as_deref(), Some("local"));
        admitted += u64::from(answer.status == 200);
    }
    let most = 10 + began.elapsed().as_millis() as u64 / 100 + 1;
    assert!((1..=most).contains(&admitted), "{admitted} admitted by the local bucket, not 1 to {most}");

    // In a check of several buckets, one `deny` is enough for a refusal. An exempt key needs no decision.
    api.check_items(&[item("allow", "k", 1), item("deny", "k", 1)], "enforce").await.expect_status(503);
    // The same holds over two shards, once the node knows that the other one has no majority either.
    let elsewhere = cluster.key_on(cluster.shard_of("allow", "k") % cluster.data_shards() + 1, "deny", 0);
    let both = [item("allow", "k", 1), item("deny", &elsewhere, 1)];
    until("both shards are refused", WAIT_MAX, async || api.check_items(&both, "enforce").await.status == 503).await;
    let exempt = api.check("deny", "health").await.expect_status(200).result();
    assert_eq!(exempt.degraded, None);

    cluster.node(2).start();
    cluster.node(3).start();
    cluster.wait_all_ready().await;
    cluster.wait_serving("deny").await;
    for mode in ["local", "allow", "deny"] {
        assert_eq!(cluster.api(1).check(mode, "k").await.result().degraded, None, "{mode}");
    }
}

/// Waits until node 1 knows that it has no majority. Then it is not ready, and responds without waiting for other
/// nodes.
async fn wait_without_majority(cluster: &Cluster) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while cluster.api(1).is_ready().await || cluster.api(1).check("allow", "k").await.result().degraded.is_none() {
        assert!(Instant::now() < deadline, "node 1 still decides, or says that it is ready");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deadline_is_kept_and_what_is_refused_with_503_is_never_applied() {
    let mut cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("p", fixed(1000)).await.expect_status(201);
    cluster.node(2).kill();
    cluster.node(3).kill();
    let api = cluster.api(1);
    let headers = [("content-type", "application/json"), ("onceward-timeout-ms", "200")];
    let mut unknown = Vec::new();
    let mut refused = Vec::new();
    for n in 0..20 {
        let began = Instant::now();
        let name = format!("late-{n}");
        let answer = api.send("PUT", &format!("/v1/policies/{name}"), &headers, br#"{"rate": "1/s"}"#.to_vec()).await;
        // The default of 2 s would be noticeable.
        assert!(began.elapsed() < Duration::from_millis(1500), "took {:?}", began.elapsed());
        match RequestOutcome::of(&answer) {
            RequestOutcome::NotApplied => refused.push(name),
            RequestOutcome::Unknown => unknown.push(name),
            other => panic!("{other:?}: {answer:?}"),
        }
    }
    assert!(!refused.is_empty(), "a node that knows that it has no majority says 503; unknown: {unknown:?}");
    cluster.node(2).start();
    cluster.node(3).start();
    cluster.wait_all_ready().await;
    cluster.wait_serving("p").await;
    for name in refused {
        cluster.api(2).get(&format!("/v1/policies/{name}")).await.expect_status(404);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_is_rejected_with_retry_after_and_consumes_no_tokens() {
    const REQUESTS: u64 = 3000;
    // Each request may have its own connection, and one address gets half of all.
    let builder = Cluster::builder().set("http.max_connections", 8000);
    // The limit is so low that the test exceeds it even when it is short of CPU time.
    let cluster = builder.set("http.max_in_flight", 8).start().await;
    cluster.api(1).put_policy("p", fixed(REQUESTS)).await.expect_status(201);
    attempt("a rush", &cluster.apis(), async |number| {
        let key = format!("k{number}");
        let mut tasks = JoinSet::new();
        for _ in 0..REQUESTS {
            let (api, body) = (cluster.api(1), json!({ "checks": [{ "policy": "p", "key": key }] }));
            tasks.spawn(async move { api.try_check(&body).await });
        }
        let (mut admitted, mut refused, mut unknown) = (0, 0, 0);
        let answers = tasks.join_all().await;
        for answer in &answers {
            match RequestOutcome::of(answer) {
                RequestOutcome::Done => admitted += 1,
                RequestOutcome::NotApplied => {
                    if let Ok(answer) = answer {
                        assert!(answer.header("retry-after").is_some(), "{answer:?}");
                    }
                    refused += 1;
                }
                RequestOutcome::Unknown => unknown += 1,
                other => panic!("{other:?}: {answer:?}"),
            }
        }
        let spent = REQUESTS - left(&cluster.api(2), "p", &key).await?;
        let told = format!("{spent} spent, {admitted} admitted, {refused} refused, {unknown} unknown");
        assert!(refused > 0 && (admitted..=admitted + unknown).contains(&spent), "{told}");
        if admitted == 0 {
            return Err(format!("{told}: {:?}", answers.iter().flatten().max_by_key(|answer| answer.status)));
        }
        // After the rush, everybody is served again.
        with_status(cluster.api(1).check("p", "other").await, 200)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shard_without_a_majority_does_not_delay_other_shards_of_the_same_leader() {
    // Shard 9 begins on node 5, and nodes 1 and 2 have the other replicas.
    const SERVING: u16 = 9;
    let mut cluster = Cluster::builder().nodes(5).data_shards(10).start().await;
    for (policy, timeout_ms) in [("waits", 2000), ("serves", 1000)] {
        let policy_body =
            json!({ "rate": "1/h", "burst": 1_000_000, "on_unavailable": "deny", "timeout_ms": timeout_ms });
        cluster.api(1).put_policy(policy, policy_body).await.expect_status(201);
    }
    cluster.node(5).stop().await;
    cluster.start(5);
    cluster.wait_all_ready().await;
    let leader = cluster.leader_of_shard(SERVING).await;
    assert!(leader == 1 || leader == 2, "node 5 handed it over: {leader}");
    // Another shard of that node loses the other two replicas, which freeze. The first shard still has a majority.
    let waiting = 4 + leader;
    assert_eq!(cluster.leader_of_shard(waiting).await, leader);
    let (waits, serves) = (cluster.key_on(waiting, "waits", 0), cluster.key_on(SERVING, "serves", 0));
    let frozen: Vec<u16> = cluster.voters(waiting).into_iter().filter(|node| *node != leader).collect();
    assert!(!frozen.contains(&5), "it is asked");
    let check = |policy: &str, key: &str| json!({ "checks": [{ "policy": policy, "key": key }] });
    let (waits, serves) = (check("waits", &waits), check("serves", &serves));
    cluster.api(5).try_check(&waits).await.unwrap().expect_status(200);
    frozen.iter().for_each(|node| cluster.node(*node).pause());

    let (mut waiting, mut serving) = (JoinSet::new(), JoinSet::new());
    for _ in 0..20 {
        for _ in 0..8 {
            let (api, waits, serves) = (cluster.api(5), waits.clone(), serves.clone());
            waiting.spawn({
                let api = api.clone();
                async move { RequestOutcome::of(&api.try_check(&waits).await) }
            });
            serving.spawn(async move { api.try_check(&serves).await });
        }
        tokio::time::sleep(Duration::from_millis(15)).await;
    }
    for answer in serving.join_all().await {
        answer.unwrap().expect_status(200);
    }
    let waited = waiting.join_all().await;
    frozen.iter().for_each(|node| cluster.node(*node).resume());
    assert!(
        waited.iter().any(|outcome| *outcome == RequestOutcome::Unknown || *outcome == RequestOutcome::NotApplied),
        "{waited:?}"
    );
}
