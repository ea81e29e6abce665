//! Tests that a check of several buckets, on one shard or on several, is atomic, whichever node dies.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use onceward_tests::{
    client::{ApiClient, RequestOutcome},
    cluster::Cluster,
};
use serde_json::json;
use tokio::task::JoinSet;

use crate::{fixed, item};

/// If its coordinator dies, a hold ends by itself after this time. Until then its amount is outstanding, and afterwards
/// it is spent.
const HOLD_EXPIRY: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_multi_check_takes_nothing_from_any_bucket() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    for policy in ["key", "address", "endpoint"] {
        api.put_policy(policy, fixed(10)).await.expect_status(201);
    }
    // The keys are on three shards, and in the second round on one.
    for shards in [[1, 2, 3], [4, 4, 4]] {
        let keys = [("key", shards[0]), ("address", shards[1]), ("endpoint", shards[2])]
            .map(|(policy, shard)| (policy, cluster.key_on(shard, policy, 1)));
        let items = |costs: [u64; 3]| {
            let keys = &keys;
            [0, 1, 2].map(|n| item(keys[n].0, &keys[n].1, costs[n]))
        };
        api.check_items(&items([1, 2, 8]), "enforce").await.expect_status(200);
        let denied = cluster.api(2).check_items(&items([1, 1, 3]), "enforce").await.expect_status(429);
        let allowed: Vec<bool> = denied.results().iter().map(|result| result.allowed).collect();
        assert_eq!(allowed, [true, true, false], "{denied:?}");
        for (n, left) in [9, 8, 2].into_iter().enumerate() {
            assert_eq!(cluster.api(3).remaining(keys[n].0, &keys[n].1).await, left, "{}", keys[n].0);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn costs_on_the_same_bucket_add_up() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    api.put_policy("p", fixed(5)).await.expect_status(201);
    let too_much = api.check_items(&[item("p", "k", 3), item("p", "k", 3)], "enforce").await.expect_status(429);
    assert_eq!(too_much.header("retry-after"), None);
    assert_eq!(api.remaining("p", "k").await, 5);
    api.check_items(&[item("p", "k", 2), item("p", "k", 2)], "enforce").await.expect_status(200);
    api.check_items(&[item("p", "k", 1), item("p", "k", 1)], "enforce").await.expect_status(429);
    assert_eq!(api.remaining("p", "k").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_multi_checks_over_two_shards_admit_exactly_what_the_smaller_bucket_holds() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("large", fixed(200)).await.expect_status(201);
    cluster.api(1).put_policy("small", fixed(50)).await.expect_status(201);
    for (large_shard, small_shard) in [(1, 2), (6, 5)] {
        let large = cluster.key_on(large_shard, "large", 0);
        let small = cluster.key_on(small_shard, "small", 0);
        let mut tasks = JoinSet::new();
        for n in 0..200 {
            let (api, large, small) = (cluster.api(n % 3 + 1), large.clone(), small.clone());
            tasks.spawn(async move {
                api.check_items(&[item("large", &large, 1), item("small", &small, 1)], "enforce").await.status
            });
        }
        let statuses: Vec<u16> = tasks.join_all().await;
        let admitted = statuses.iter().filter(|status| **status == 200).count();
        let denied = statuses.iter().filter(|status| **status == 429).count();
        assert_eq!((admitted, denied), (50, 150), "{statuses:?}");
        assert_eq!(cluster.api(1).remaining("small", &small).await, 0);
        assert_eq!(cluster.api(1).remaining("large", &large).await, 150, "what the denied ones held is given back");
    }
}

/// A client whose own limit is used up must not hold tokens of the account while it is being denied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_clients_never_lock_out_the_owner_of_a_shared_account_limit() {
    const LOGINS: u64 = 200;
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("account", fixed(LOGINS)).await.expect_status(201);
    cluster.api(1).put_policy("address", fixed(1)).await.expect_status(201);
    let account = cluster.key_on(1, "account", 0);
    let stop = Arc::new(AtomicBool::new(false));
    let mut attackers = JoinSet::new();
    for n in 0..12_u16 {
        let (api, account, stop) = (cluster.api(n % 3 + 1), account.clone(), stop.clone());
        let address = cluster.key_on(n % 7 + 2, "address", usize::from(n));
        api.check("address", &address).await.expect_status(200);
        attackers.spawn(async move {
            let mut denied = 0;
            while !stop.load(Ordering::Relaxed) {
                // This is the largest allowed cost, so that a single client would lock the owner out.
                let items = [item("account", &account, LOGINS / 2), item("address", &address, 1)];
                let answer = api.check_items(&items, "enforce").await;
                // 503 means that a shard was too busy to decide.
                assert!([429, 503].contains(&answer.status), "{answer:?}");
                denied += u64::from(answer.status == 429);
            }
            denied
        });
    }
    for login in 0..LOGINS {
        let answer = cluster.api((login % 3 + 1) as u16).check("account", &account).await;
        assert_eq!(answer.status, 200, "login {login}: {answer:?}");
    }
    cluster.api(1).check("account", &account).await.expect_status(429);
    stop.store(true, Ordering::Relaxed);
    let denied: Vec<u64> = attackers.join_all().await;
    assert!(denied.iter().all(|denied| *denied > 0), "{denied:?} attempts are no attack");
}

/// In each round, the address has one token for ten clients. All of them see it, so nine must release their holds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_blocked_only_by_holds_that_are_later_released_is_admitted() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("account", fixed(10)).await.expect_status(201);
    cluster.api(1).put_policy("address", fixed(1)).await.expect_status(201);
    for round in 0..20 {
        let (account, address) = (cluster.key_on(1, "account", round), cluster.key_on(2, "address", round));
        let mut clients = JoinSet::new();
        for n in 0..10 {
            let (api, account, address) = (cluster.api(n % 3 + 1), account.clone(), address.clone());
            clients.spawn(async move {
                let items = [item("account", &account, 5), item("address", &address, 1)];
                api.check_items(&items, "enforce").await.status
            });
        }
        // One of them may take 5, so another 5 are always left.
        for _ in 0..5 {
            cluster.api(3).check("account", &account).await.expect_status(200);
        }
        let admitted = clients.join_all().await.into_iter().filter(|status| *status == 200).count();
        assert_eq!(admitted, 1, "round {round}");
        assert_eq!(cluster.api(1).remaining("account", &account).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_right_after_a_multi_check_is_no_longer_than_the_refill() {
    let cluster = Cluster::builder().start().await;
    let policy = json!({ "rate": "2/s", "burst": 2, "on_unavailable": "deny", "timeout_ms": 2000 });
    cluster.api(1).put_policy("p", policy).await.expect_status(201);
    for round in 0..20 {
        let (first, second) = (cluster.key_on(1, "p", round), cluster.key_on(2, "p", round));
        cluster.api(1).check_items(&[item("p", &first, 1), item("p", &second, 1)], "enforce").await.expect_status(200);
        let denied = cluster.api(2).check_items(&[item("p", &first, 2)], "enforce").await;
        // On a busy machine the bucket may have been refilled.
        if denied.status == 429 {
            assert!(denied.result().retry_after_ms.unwrap() <= 500, "round {round}: {denied:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_killed_during_multi_checks_may_lose_tokens_but_never_over_admits() {
    const BURST: u64 = 100_000;
    const LIMIT: u64 = 500;
    let mut cluster = Cluster::builder().start().await;
    for (policy, burst) in [("wide", BURST), ("narrow", LIMIT)] {
        cluster.api(1).put_policy(policy, fixed(burst)).await.expect_status(201);
    }
    let (mut admitted, mut unknown) = (0, 0);
    let (wide, narrow) = (cluster.key_on(1, "wide", 0), cluster.key_on(2, "narrow", 0));
    for round in 0..3 {
        let victim = round % 3 + 1;
        let workers: JoinSet<(u64, u64)> =
            (0..16).map(|_| check_both_until_gone(cluster.api(victim), wide.clone(), narrow.clone())).collect();
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.node(victim).kill();
        for (ok, lost) in workers.join_all().await {
            admitted += ok;
            unknown += lost;
        }
        cluster.node(victim).start();
        cluster.wait_ready(victim).await;
    }
    assert!(admitted > 0 && unknown > 0, "the coordinator died at work: {admitted} admitted, {unknown} unknown");
    let deadline = tokio::time::Instant::now() + HOLD_EXPIRY;
    loop {
        cluster.wait_serving("wide").await;
        let spent_wide = BURST - cluster.api(1).remaining("wide", &wide).await;
        let spent_narrow = LIMIT - cluster.api(1).remaining("narrow", &narrow).await;
        let bounds = admitted..=admitted + unknown;
        assert!(admitted <= LIMIT, "{admitted} admitted of {LIMIT}");
        assert!(spent_wide >= admitted && spent_narrow >= admitted, "{spent_wide}, {spent_narrow} of {admitted}");
        if bounds.contains(&spent_wide) && bounds.contains(&spent_narrow) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{spent_wide} and {spent_narrow} spent, not in {bounds:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Sends checks until the node is gone. Returns how many were admitted, and how many have an unknown outcome.
async fn check_both_until_gone(api: ApiClient, wide: String, narrow: String) -> (u64, u64) {
    let check = json!({ "checks": [
        { "policy": "wide", "key": wide }, { "policy": "narrow", "key": narrow },
    ] });
    let (mut admitted, mut unknown) = (0, 0);
    loop {
        let answer = api.try_check(&check).await;
        match RequestOutcome::of(&answer) {
            RequestOutcome::Done => admitted += 1,
            RequestOutcome::Unknown => unknown += 1,
            RequestOutcome::Denied => {}
            RequestOutcome::NotApplied if answer.is_ok() => {}
            RequestOutcome::NotApplied => return (admitted, unknown),
            RequestOutcome::Other(_) => panic!("{answer:?}"),
        }
    }
}
