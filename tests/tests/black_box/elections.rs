//! Tests of which checks pass while a shard doesn't respond: callers within their limits if its leader is gone, and
//! none if it is only overloaded.

use std::{cell::Cell, time::Duration};

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
    receiver::Receiver,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    WAIT_MAX,
    attempts::{same, until_undisturbed},
    batches::{batch, one},
    disturbances::{DEGRADED, Disturbed, Watch},
    until,
};

/// Sends a check with the timeout that the clients' middleware gives a node.
async fn check(api: &ApiClient, checks: Value) -> ApiResponse {
    let headers = [("content-type", "application/json"), ("onceward-timeout-ms", "800")];
    api.send("POST", "/v1/limits/check", &headers, json!({ "checks": checks }).to_string().into()).await.unwrap()
}

/// Puts a gate with a route for each policy in front of the upstream.
async fn put_gate(api: &ApiClient, upstream: &Receiver, policies: &[&str]) {
    let route = |policy| {
        let limits = json!([{ "policy": policy, "key": "{account}" }]);
        json!({ "path": format!("/{policy}"), "limits": limits })
    };
    let routes: Vec<Value> = policies.iter().map(route).collect();
    let gate = json!({ "upstream": upstream.url(""), "account": "{header.x-user|hash}", "routes": routes });
    api.put_until_in_force("/v1/gates/api", &gate).await;
}

async fn through(gate: &ApiClient, policy: &str, user: &str) -> ApiResponse {
    gate.send("POST", &format!("/{policy}"), &[("x-user", user)], Vec::new()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_or_freezing_any_node_refuses_no_key_below_a_quarter_of_its_rate() {
    let mut cluster = Cluster::builder().with_gates().start().await;
    let upstream = Receiver::start().await;
    cluster.api(1).put_policy("hourly", json!({ "rate": "1000/hour" })).await.expect_status(201);
    cluster.api(1).put_policy("secondly", json!({ "rate": "100/s" })).await.expect_status(201);
    put_gate(&cluster.api(1), &upstream, &["hourly", "secondly"]).await;
    let degraded = Cell::new(0);
    for (victim, is_killed) in [(1, true), (2, false), (2, true), (3, true)] {
        let other = victim % 3 + 1;
        let (api, gate) = (cluster.api(other), cluster.gates()[usize::from(other) - 1].clone());
        until_undisturbed("ordinary callers pass", async |number| {
            cluster.wait_serving("secondly").await;
            let watch = Watch::despite_loss_of(victim, &cluster.apis()).await;
            if is_killed {
                cluster.kill(victim)
            } else {
                cluster.node(victim).pause()
            }
            let caller = async |user: u32, tick: u32| {
                sleep(Duration::from_millis(100) * tick).await;
                let key = format!("{victim}-{is_killed}-{number}-{user}");
                let answer = match user % 6 {
                    0 => check(&api, json!([{ "rate": "1000/hour", "key": key }])).await,
                    1 => check(&api, json!([{ "rate": "100/s", "key": key, "cost": 2 }])).await,
                    2 => {
                        check(&api, json!([{ "rate": "1000/hour", "key": key }, { "rate": "100/s", "key": key }])).await
                    }
                    3 => check(&api, json!([{ "policy": "secondly", "key": key, "cost": 2 }])).await,
                    4 => through(&gate, "hourly", &key).await,
                    _ => through(&gate, "secondly", &key).await,
                };
                assert_ne!(answer.status, 429, "{answer:?}");
                degraded.set(degraded.get() + u32::from(answer.body.contains(r#""degraded":"local""#)));
                (answer.status != 200).then(|| format!("{answer:?}"))
            };
            let calls = (0..24).flat_map(|user| (0..25).map(move |tick| (user, tick)));
            let failed = join_all(calls.map(|(user, tick)| caller(user, tick))).await;
            let judged = watch.judge(same(failed.into_iter().flatten().next(), None)).await;
            if is_killed {
                cluster.start(victim)
            } else {
                cluster.node(victim).resume()
            }
            cluster.wait_all_ready().await;
            cluster.wait_linked().await;
            judged
        })
        .await;
    }
    assert!(degraded.get() > 0, "no check met an election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_admits_its_local_share_only_once_across_repeated_shard_outages() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy("probe", json!({ "rate": "1000/s", "on_unavailable": "allow" })).await.expect_status(201);
    let hourly = |key: &str| json!({ "checks": [{ "rate": "30/hour", "key": key }] });
    let is_spent = async || batch(&api, &vec![hourly("spent"); 10]).await.iter().all(|line| line["status"] == 429);
    until("the key is over its limit", WAIT_MAX, is_spent).await;
    for share in [10, 0] {
        cluster.kill_together(&[2, 3]);
        let is_down = async || !api.is_ready().await && api.check("probe", "k").await.body.contains(r#":"allowed""#);
        until("the shard is down", WAIT_MAX, is_down).await;
        for (key, share) in [("ann", share), ("spent", 0)] {
            let lines = batch(&api, &vec![hourly(key); 40]).await;
            assert!(lines.iter().all(|line| line["results"][0]["degraded"] == "local"), "{lines:?}");
            assert_eq!(lines.iter().filter(|line| line["status"] == 200).count(), share, "{key}");
        }
        let refused = api.try_check(&hourly("ann")).await.unwrap().expect_status(429);
        assert_eq!((refused.header("retry-after"), refused.result().retry_after_ms), (Some("1"), Some(1_000)));
        cluster.start(2);
        cluster.start(3);
        cluster.wait_all_ready().await;
        let is_back = async || {
            api.try_check(&hourly("ann")).await.is_ok_and(|it| it.status == 200 && it.result().degraded.is_none())
        };
        until("the shard answers again", WAIT_MAX, is_back).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_that_makes_checks_time_out_does_not_fail_open() {
    const FLOODS: u32 = 4;
    let builder = Cluster::builder().data_shards(1).with_gates().set("http.max_connections", 8_000);
    let mut cluster = builder.start().await;
    let (apis, gates, upstream) = (cluster.apis(), cluster.gates(), Receiver::start().await);
    // Each check needs the log, and has little time for it.
    let policy = json!({ "rate": "1/d", "burst": 1, "escrow": "off", "timeout_ms": 10, "on_unavailable": "allow" });
    apis[0].put_policy("once", policy).await.expect_status(201);
    put_gate(&apis[0], &upstream, &["once"]).await;
    // Every flood is checked. On a fast machine, some floods make no check miss its timeout.
    let mut missed = 0;
    for flood in 0..FLOODS {
        missed += until_undisturbed("at most one request of each key passes", async |number| {
            cluster.wait_all_ready().await;
            flood_three_keys(&apis, &gates, &format!("{flood}-{number}")).await
        })
        .await;
    }
    assert!(missed > 0, "no check missed its timeout");
}

/// Floods one key through the API, one through the gates and one as nginx. Returns how many checks timed out.
async fn flood_three_keys(apis: &[ApiClient], gates: &[ApiClient], name: &str) -> Result<usize, Disturbed> {
    let (user, asked) = (format!("user-{name}"), format!("asked-{name}"));
    let request = one("once", &user);
    let nginx = [("x-original-method", "GET"), ("x-original-uri", "/once"), ("x-user", &asked)];
    let send = async |n: usize| match n % 3 {
        0 => apis[n / 3 % 3].try_check(&request).await.unwrap().status,
        1 => through(&gates[n / 3 % 3], "once", &user).await.status,
        _ => apis[n / 3 % 3].send("GET", "/v1/gates/api/auth/nginx", &nginx, Vec::new()).await.unwrap().status,
    };
    let degraded = async || join_all(apis.iter().map(|api| api.metric(DEGRADED))).await.iter().sum::<f64>() as usize;
    let (watch, degraded_before) = (Watch::begin(apis).await.despite_degraded(), degraded().await);
    let statuses = join_all((0..2_700).map(send)).await;
    let passed = [0, 1, 2].map(|door| statuses[door..].iter().step_by(3).filter(|status| **status == 200).count());
    let too_many: usize = passed.iter().map(|count| count.saturating_sub(1)).sum();
    assert!(too_many <= degraded().await - degraded_before, "the shard itself admitted too much: {passed:?}");
    // Only a shard that has really lost its leader lets `on_unavailable` decide.
    watch.judge(same(too_many, 0)).await?;
    Ok(statuses.iter().filter(|status| matches!(status, 503 | 504)).count())
}
