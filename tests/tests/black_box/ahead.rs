//! Tests that a leader answers checks from memory, and of what happens to their tokens when it crashes or stops.

use std::time::{Duration, Instant};

use futures::future::join_all;
use onceward_tests::{
    client::{ApiClient, applied_indexes, indexes_when_idle, metric},
    cluster::Cluster,
    envoy::route,
    ports::free_port,
    receiver::Receiver,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    WAIT_MAX,
    attempts::{
        LIMIT, admit, attempt, is_limited, left, same, same_left, strict, until_undisturbed, window, with_status,
    },
    disturbances::{Disturbed, Watch},
    envoy::{Envoy, listening, put_domain},
    item,
    scripts::have,
    until,
};

/// The advance of [`window`].
const ADVANCE: u64 = 12;
/// A number of tokens below half of the advance, so that a leader has no reason to flush them.
const UNLOGGED: u64 = 5;

/// Runs a step. Returns how many checks the nodes answered from memory meanwhile, how many waited for the log, and how
/// many entries the data shards got.
async fn counted(apis: &[ApiClient], step: impl Future<Output = Result<(), String>>) -> Result<[u64; 3], String> {
    let counts = async || {
        let texts = join_all(apis.iter().map(|api| api.get("/metrics"))).await;
        let sum = |name| texts.iter().map(|text| metric(&text.body, name) as u64).sum();
        let entries: u64 = applied_indexes(apis).await.values().sum();
        [sum("onceward_checks_answered_ahead_total"), sum("onceward_checks_logged_first_total"), entries]
    };
    let before = counts().await;
    step.await?;
    let after = counts().await;
    Ok([0, 1, 2].map(|at| after[at] - before[at]))
}

/// Fails unless the checks of the step are answered from memory, and nothing is logged.
async fn from_memory(apis: &[ApiClient], step: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    indexes_when_idle(apis).await;
    let [ahead, logged_first, entries] = counted(apis, step).await?;
    same((ahead > 0, logged_first, entries), (true, 0, 0))
}

/// Stores a [`window`], and takes [`UNLOGGED`] tokens from memory on each shard. Returns the keys.
async fn leave_unlogged(cluster: &Cluster, policy: &str) -> Result<Vec<String>, String> {
    let (api, keys) = (cluster.api(1), cluster.key_on_every_shard(policy));
    api.put_policy_until_in_force(policy, window()).await;
    from_memory(&cluster.apis(), async {
        for key in &keys {
            same_left(admit(&api, &[item(policy, key, UNLOGGED)], "enforce").await?, [LIMIT - UNLOGGED])?;
        }
        Ok(())
    })
    .await?;
    Ok(keys)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_are_answered_from_memory_by_every_front_end_and_counted_exactly() {
    let ports = [free_port(), free_port(), free_port()];
    let mut cluster = listening(Cluster::builder().data_shards(3).with_gates(), &ports).start().await;
    attempt("first checks", &cluster.apis(), async |n| first_checks(&cluster, &format!("first-{n}")).await).await;
    attempt("two shards", &cluster.apis(), async |n| two_shards(&cluster, &format!("two-{n}")).await).await;
    attempt("a change and a reset", &cluster.apis(), async |n| {
        change_and_reset(&cluster, &format!("changed-{n}")).await
    })
    .await;
    let upstream = Receiver::start().await;
    attempt("a gate", &cluster.apis(), async |n| gate(&cluster, &upstream, &format!("gate-{n}")).await).await;
    if have(&["envoy"]) {
        envoy(&cluster, &upstream, &ports).await;
    }
    until_undisturbed("a peek", async |n| peek_without_followers(&mut cluster, &format!("peeked-{n}")).await).await;
    // These steps come last, because their rows expire, and that writes log entries.
    attempt("checks that wait", &cluster.apis(), async |n| slow_policies_and_escrow_off_wait(&cluster, n).await).await;
    attempt("a race over two shards", &cluster.apis(), async |n| race(&cluster, &format!("race-{n}")).await).await;
}

async fn first_checks(cluster: &Cluster, policy: &str) -> Result<(), String> {
    const KEYS: u64 = 30;
    let apis = cluster.apis();
    apis[0].put_policy_until_in_force(policy, strict(json!({ "rate": "100/min" }))).await;
    indexes_when_idle(&apis).await;
    let counts = counted(&apis, async {
        for (n, api) in (0..KEYS).zip(apis.iter().cycle()) {
            let mode = if n % 2 == 0 { "enforce" } else { "shadow" };
            same_left(admit(api, &[item(policy, &format!("k{n}"), 1)], mode).await?, [99])?;
        }
        indexes_when_idle(&apis).await;
        Ok(())
    });
    same(counts.await?, [KEYS, 0, 0])
}

async fn slow_policies_and_escrow_off_wait(cluster: &Cluster, n: u32) -> Result<(), String> {
    let (apis, name) = (cluster.apis(), format!("waits-{n}"));
    for policy in [
        json!({ "rate": "100/min", "escrow": "off" }),
        json!({ "rate": "1000/day" }),
        json!({ "rate": "100/s", "burst": 4 }),
        json!({ "rate": "1000000/day", "algorithm": "sliding_window" }),
    ] {
        apis[0].put_policy_until_in_force(&name, strict(policy.clone())).await;
        let key = policy.to_string();
        let checks = async {
            for api in &apis {
                with_status(api.check(&name, &key).await, 200)?;
            }
            Ok(())
        };
        let [ahead, logged_first, entries] = counted(&apis, checks).await?;
        assert_eq!(ahead, 0, "{policy}");
        same((logged_first, entries >= 3), (3, true))?;
    }
    Ok(())
}

async fn two_shards(cluster: &Cluster, policy: &str) -> Result<(), String> {
    let apis = cluster.apis();
    apis[0].put_policy_until_in_force(policy, window()).await;
    for (n, api) in apis.iter().enumerate() {
        let [a, b, c, spent] =
            [(2, 0), (1, 0), (2, 1), (1, 1)].map(|(on, nth)| cluster.key_on(on, policy, 2 * n + nth));
        admit(api, &[item(policy, &spent, LIMIT)], "enforce").await?;
        from_memory(&apis, async {
            let items = [item(policy, &a, 3), item(policy, &b, 1), item(policy, &c, 2)];
            same_left(admit(api, &items, "enforce").await?, [LIMIT - 3, LIMIT - 1, LIMIT - 2])?;
            let denied = api.check_items(&[item(policy, &a, 2), item(policy, &spent, 1)], "enforce").await;
            is_limited(denied.status)?;
            let results = denied.results().into_iter();
            let results = results.map(|result| (result.key, result.allowed, result.remaining)).collect();
            same(results, vec![(a.clone(), true, LIMIT - 3), (spent.clone(), false, 0)])?;
            let peek = [&a, &b, &c].map(|key| item(policy, key, 0));
            same_left(admit(api, &peek, "peek").await?, [LIMIT - 3, LIMIT - 1, LIMIT - 2])
        })
        .await?;
    }
    Ok(())
}

/// Sends more checks at once than the advance allows, so that holds in memory and in the log compete.
async fn race(cluster: &Cluster, policy: &str) -> Result<(), String> {
    const FITS: u64 = 50;
    let apis = cluster.apis();
    apis[0].put_policy_until_in_force(policy, window()).await;
    let (large, small) = (cluster.key_on(1, policy, 0), cluster.key_on(2, policy, 0));
    admit(&apis[0], &[item(policy, &small, LIMIT - FITS)], "enforce").await?;
    let items = [item(policy, &large, 1), item(policy, &small, 1)];
    let answers = join_all(apis.iter().cycle().take(90).map(|api| api.check_items(&items, "enforce"))).await;
    let admitted = answers.iter().filter(|answer| answer.status == 200).count() as u64;
    assert!(admitted <= FITS, "{admitted} were admitted");
    same_left([left(&apis[0], policy, &large).await?], [LIMIT - admitted])?;
    same(admitted, FITS)
}

async fn change_and_reset(cluster: &Cluster, policy: &str) -> Result<(), String> {
    let (key, api) = (&leave_unlogged(cluster, policy).await?[0], cluster.api(2));
    let mut doubled = window();
    doubled["rate"] = json!(format!("{}/h", 2 * LIMIT));
    api.put_policy_until_in_force(policy, doubled).await;
    same_left([left(&api, policy, key).await?], [2 * LIMIT - UNLOGGED])?;

    let take = async |cost, left| same_left(admit(&api, &[item(policy, key, cost)], "enforce").await?, [left]);
    from_memory(&cluster.apis(), take(3, 2 * LIMIT - UNLOGGED - 3)).await?;
    with_status(api.send("DELETE", &format!("/v1/limits/{policy}/{key}"), &[], Vec::new()).await.unwrap(), 204)?;
    from_memory(&cluster.apis(), take(2, 2 * LIMIT - 2)).await?;
    // A cost above the advance is decided in the log, which must include the two tokens taken from memory.
    take(2 * LIMIT - 2, 0).await
}

async fn gate(cluster: &Cluster, upstream: &Receiver, policy: &str) -> Result<(), String> {
    cluster.api(1).put_policy_until_in_force(policy, window()).await;
    let routes = json!([{ "path": "/**", "limits": [{ "policy": policy, "key": "{client}" }] }]);
    cluster
        .api(1)
        .put_until_in_force("/v1/gates/shop", &json!({ "upstream": upstream.url(""), "routes": routes }))
        .await;
    from_memory(&cluster.apis(), async {
        for (taken, gate) in (1..).zip(cluster.gates()) {
            let answer = with_status(gate.send("POST", "/orders", &[], Vec::new()).await.unwrap(), 200)?;
            same_left([answer.header("ratelimit-remaining").unwrap().parse().unwrap()], [LIMIT - taken])?;
        }
        Ok(())
    })
    .await
}

async fn envoy(cluster: &Cluster, upstream: &Receiver, ports: &[u16]) {
    let limits = "domain: d\ndescriptors: [{key: user, rate_limit: {unit: minute, requests_per_unit: 100}}]";
    until("all nodes have the domain", WAIT_MAX, async || put_domain(cluster, "d", limits).await.status == 200).await;
    let by_user = json!({ "actions": [{ "request_headers": { "header_name": "x-user", "descriptor_key": "user" } }] });
    let envoy = Envoy::start(cluster.dir(), upstream, ports, vec![route("/orders", "d", vec![by_user])]).await;
    attempt("Envoy", &cluster.apis(), async |n| {
        let request = async { same(envoy.send("/orders", "x-user", format!("user-{n}").as_bytes()).await, 200) };
        from_memory(&cluster.apis(), request).await
    })
    .await;
}

/// Checks that a leader answers a peek while its followers are frozen, which it can do only from memory. No metric
/// counts peeks.
async fn peek_without_followers(cluster: &mut Cluster, policy: &str) -> Result<(), Disturbed> {
    let watch = Watch::begin(&cluster.apis()).await;
    let key = &watch.judge(leave_unlogged(cluster, policy).await).await?[0];
    let leader = cluster.leader_of(policy, key).await;
    let followers = cluster.ids().filter(|id| *id != leader);
    // The followers may start an election when they resume, so query only the leader, and do it before that.
    let watch = Watch::begin(&[cluster.api(leader)]).await.despite_degraded();
    followers.clone().for_each(|id| cluster.node(id).pause());
    sleep(Duration::from_millis(50)).await;
    let peeked = left(&cluster.api(leader), policy, key).await;
    let judged = watch.judge(peeked.and_then(|left| same_left([left], [LIMIT - UNLOGGED]))).await;
    followers.for_each(|id| cluster.node(id).resume());
    judged
}

/// Returns the test cases: a policy, its limit, its advance, and the most tokens that refill in a second.
fn crash_table() -> [(Value, u64, u64, f64); 7] {
    [
        (json!({ "rate": "100/min" }), 100, 12, 100.0 / 60.0),
        (json!({ "rate": "10/s", "burst": 20 }), 20, 2, 10.0),
        (json!({ "rate": "5000/h" }), 5_000, 20, 5_000.0 / 3_600.0),
        (json!({ "rate": "5/min" }), 5, 1, 5.0 / 60.0),
        (json!({ "rate": "100/min", "algorithm": "sliding_window" }), 100, 6, 100.0 / 60.0),
        (json!({ "rate": "1000/day" }), 1_000, 0, 1_000.0 / 86_400.0),
        (json!({ "rate": "100/min", "escrow": "off" }), 100, 0, 100.0 / 60.0),
    ]
}

/// Verifies the table in docs/limits.md. With `--nocapture`, the test prints its measurements.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_costs_a_key_at_most_its_advance_and_never_adds_a_token() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let first_term = cluster.term(1).await;
    let table: Vec<_> = (0..).map(|n| format!("p{n}")).zip(crash_table()).collect();
    let (minutely, per_s) = ("p0", 100.0 / 60.0);
    for (name, (policy, ..)) in &table {
        cluster.api(1).put_policy_until_in_force(name, strict(policy.clone())).await;
    }
    let (began, run, exact, used) = attempt("tokens are taken", &cluster.apis(), async |n| {
        let (api, exact) = (cluster.api(1), format!("exact-{n}"));
        let used = leave_unlogged(&cluster, &exact).await?.remove(0);
        let began = Instant::now();
        admit(&api, &[item(minutely, &format!("saturated-{n}"), 100)], "enforce").await?;
        for (name, (_, limit, ..)) in &table {
            for cost in [limit / 2, 1] {
                admit(&api, &[item(name, &format!("busy-{n}"), cost)], "enforce").await?;
            }
        }
        Ok((began, n, exact, used))
    })
    .await;
    let victim = cluster.leader_of_shard(1).await;
    let killed = Instant::now();
    cluster.kill(victim);
    let survivors: Vec<ApiClient> = cluster.ids().filter(|id| *id != victim).map(|id| cluster.api(id)).collect();
    let peek = async |policy: &str, key: &str| {
        attempt("a peek", &survivors, async |_| left(&survivors[0], policy, key).await).await
    };
    cluster.wait_serving(minutely).await;
    println!("the shard serves again after {:.1?}", killed.elapsed());
    // The debit comes with the first entry of the term. An admission waits for that entry, and a peek doesn't.
    attempt("a check", &survivors, async |_| admit(&survivors[0], &[item(minutely, "first", 1)], "enforce").await)
        .await;

    // Each new term can bring one debit. There is only one, unless the machine is busy.
    for (name, (policy, limit, advance, per_s)) in &table {
        let (idle, busy) = (peek(name, "idle").await, peek(name, &format!("busy-{run}")).await);
        let most = advance * (cluster.term(1).await - first_term);
        let refilled = |since: Instant| (since.elapsed().as_secs_f64() * per_s) as u64;
        let (lacks, untaken) = (limit - idle, limit - limit / 2 - 1);
        println!("{policy}: an idle key lacks {lacks}; a busy key that had {untaken} has {busy}");
        assert!(lacks <= most && lacks + refilled(killed) >= *advance, "{policy}: an idle key lacks {lacks}");
        assert!(busy + most >= untaken && busy <= untaken + refilled(began), "{policy}: {busy} of {untaken} are left");
    }
    // This policy refills nothing during the test. A part of the debit pays for the tokens that were never logged.
    let lacking = [peek(&exact, "idle").await, peek(&exact, &used).await].map(|left| LIMIT - left);
    let most = ADVANCE * (cluster.term(1).await - first_term);
    assert!((ADVANCE..=most).contains(&lacking[0]), "{lacking:?}");
    assert!((ADVANCE..=most + UNLOGGED).contains(&lacking[1]), "{lacking:?}");

    attempt("the successor answers from memory", &survivors, async |n| {
        let check = async { with_status(survivors[0].check(minutely, &format!("new-{n}")).await, 200).map(drop) };
        // The log may get entries meanwhile, because the rows of the busy keys expire.
        let [ahead, logged_first, _] = counted(&survivors, check).await?;
        same((ahead, logged_first), (1, 0))
    })
    .await;
    println!("a first check is answered from memory after {:.1?}", killed.elapsed());

    let (saturated, mut admitted) = (format!("saturated-{run}"), 0);
    until("the idle key is full again", WAIT_MAX, async || {
        admitted += u32::from(survivors[0].check(minutely, &saturated).await.status == 200);
        left(&survivors[0], minutely, "idle").await == Ok(100)
    })
    .await;
    let lost = began.elapsed().as_secs_f64() * per_s - f64::from(admitted);
    println!("100/min: an idle key is full after {:.1?}; a saturated key has lost {lost:.1}", killed.elapsed());
    assert!(lost >= 0.0, "{admitted} were admitted in {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_and_the_restart_of_a_single_node_cost_no_token() {
    for nodes in [3, 1] {
        let mut cluster = Cluster::builder().nodes(nodes).data_shards(3).start().await;
        for id in cluster.ids() {
            let what = format!("the restart of node {id} of {nodes}");
            until_undisturbed(&what, async |n| restart(&mut cluster, id, &format!("p-{id}-{n}")).await).await;
        }
    }
}

async fn restart(cluster: &mut Cluster, id: u16, policy: &str) -> Result<(), Disturbed> {
    let watch = Watch::begin(&cluster.apis()).await;
    let keys = watch.judge(leave_unlogged(cluster, policy).await).await?;
    let watch = Watch::despite_loss_of(id, &cluster.apis()).await;
    cluster.node(id).stop().await;
    cluster.start(id);
    cluster.wait_ready(id).await;
    cluster.wait_serving(policy).await;
    for key in &keys {
        let left = attempt("a peek", &cluster.apis(), async |_| left(&cluster.api(id), policy, key).await).await;
        watch.judge(same_left([left], [LIMIT - UNLOGGED])).await?;
    }
    Ok(())
}
