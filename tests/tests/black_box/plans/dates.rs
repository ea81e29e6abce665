//! Tests with wall clocks that jump by years, and of the command that corrects the date of quotas.

use onceward_tests::wall_clocks::WallClocks;
use std::{sync::atomic::AtomicBool, time::Duration};

use futures::future::join_all;

use super::{
    quotas::{await_period, offset_s, period},
    *,
};
use crate::command;

const TEN_YEARS: i64 = 3_653;

async fn await_alarm(cluster: &Cluster, is_raised: bool) {
    for api in cluster.apis() {
        let has_changed = async || (api.metric("onceward_quota_date_wrong").await == 1.0) == is_raised;
        until("every node has compared the date with the clocks", WAIT_MAX, has_changed).await;
    }
}

async fn set_date(cluster: &Cluster, today: &str) {
    until("the date is set", WAIT_MAX, async || command(cluster, 1, &["set-date", today]).0 == 0).await;
    await_alarm(cluster, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_follow_a_jump_of_all_clocks_only_after_set_date_and_keep_their_counts() {
    require!("faketime");
    for nodes in [1, 3] {
        let clocks = WallClocks::new();
        let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days) + 3_600));
        set_day(0);
        let mut cluster = clocks.builder_of(nodes).data_shards(2).start().await;
        let api = cluster.api(1);
        let monthly = |limit| strict(json!({ "algorithm": "calendar", "rate": format!("{limit}/month") }));
        let state = async |key| usage(&api, "monthly", key, &["used", "period"]).await;
        let january = period("2032-01-01T00", "2032-02-01T00");
        api.put_policy_until_in_force("monthly", monthly(100)).await;
        check(&api, json!([item("monthly", "ann", 70)])).await.expect_status(200);

        set_day(TEN_YEARS);
        await_alarm(&cluster, true).await;
        let said = command(&cluster, 1, &["status"]).1;
        assert!(said.contains("Quotas have the date 2032-01-20") && said.contains("clocks say 2042-01-20"), "{said}");
        api.put_policy_until_in_force("monthly", monthly(90)).await;
        restart(&mut cluster).await;
        check(&api, json!([item("monthly", "ann", 21)])).await.expect_status(429);
        let order = async |today| call(&api, "POST", "/v1/cluster/date", json!({ "today": today })).await;
        assert!(order("2032-01-20").await.expect_status(409).body.contains("say 2042-01-20"));
        assert!(order("20.1.2032").await.expect_status(400).body.contains("2026-01-31"));

        set_day(0);
        await_alarm(&cluster, false).await;
        assert_eq!(state("ann").await, json!([70, january]));

        // The nodes come back with wrong clocks, and the operator believes them.
        cluster.kill_all();
        set_day(TEN_YEARS);
        restart(&mut cluster).await;
        await_alarm(&cluster, true).await;
        assert_eq!(state("ann").await, json!([70, january]));
        set_date(&cluster, "2042-01-20").await;
        assert_eq!(state("ann").await, json!([0, period("2042-01-01T00", "2042-02-01T00")]));
        check(&api, json!([item("monthly", "bob", 40)])).await.expect_status(200);
        api.put_policy_until_in_force("monthly", monthly(100)).await;

        set_day(1);
        await_alarm(&cluster, true).await;
        set_date(&cluster, "2032-01-21").await;
        restart(&mut cluster).await;
        assert_eq!(state("bob").await, json!([40, january]));
        set_day(13);
        await_period(&api, "bob", period("2032-02-01T00", "2032-03-01T00")).await;
        assert_eq!(state("bob").await[0], 0);
        cluster.assert_equal_data().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn set_date_can_be_retried_after_its_node_is_killed_and_changes_no_count() {
    require!("faketime");
    let clocks = WallClocks::new();
    let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days) + 3_600));
    set_day(0);
    let mut cluster = clocks.builder().data_shards(4).start().await;
    let (doomed, api) = (cluster.api(1), cluster.api(2));
    let monthly = |limit: u64| strict(json!({ "algorithm": "calendar", "rate": format!("{limit}/month") }));
    api.put_policy_until_in_force("monthly", monthly(1_000_000)).await;
    let keys = cluster.key_on_every_shard("monthly");

    for (round, kill_after_ms) in [1, 5, 25].into_iter().enumerate() {
        set_day(15);
        for key in &keys {
            await_period(&api, key, period("2032-02-01T00", "2032-03-01T00")).await;
        }
        set_day(0);
        await_alarm(&cluster, true).await;
        // Each check is over two shards, so each key is in two of the loops.
        let is_over = AtomicBool::new(false);
        let checking = async |at: usize| {
            let (checks, mut count) = ([at, (at + 1) % 4].map(|at| item("monthly", &keys[at], 1)), 0);
            while count == 0 || !is_over.load(Ordering::Relaxed) {
                check(&api, json!(checks)).await.expect_status(200);
                count += 1;
            }
            count
        };
        let ordering = async {
            api.put_policy_until_in_force("monthly", monthly(2_000_000 + round as u64)).await;
            let today = json!({ "today": "2032-01-20" });
            let kill = async {
                tokio::time::sleep(Duration::from_millis(kill_after_ms)).await;
                cluster.kill(1);
            };
            let _ = tokio::join!(doomed.try_json("POST", "/v1/cluster/date", &today), kill);
            call(&api, "POST", "/v1/cluster/date", today).await.expect_status(200);
            is_over.store(true, Ordering::Relaxed);
        };
        let (counts, ()) = tokio::join!(join_all((0..4).map(checking)), ordering);
        cluster.start(1);
        cluster.wait_all_ready().await;
        await_alarm(&cluster, false).await;
        for (at, key) in keys.iter().enumerate() {
            let expected = json!([counts[at] + counts[(at + 3) % 4], period("2032-01-01T00", "2032-02-01T00")]);
            let is_counted = async || usage(&doomed, "monthly", key, &["reserved"]).await[0] == 0;
            until("every hold has ended", WAIT_MAX, is_counted).await;
            assert_eq!(usage(&doomed, "monthly", key, &["used", "period"]).await, expected);
        }
    }
    cluster.assert_equal_data().await;
}
