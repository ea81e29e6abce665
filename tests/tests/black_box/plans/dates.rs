//! Wall clocks that leap by years, and the command that sets the date of quotas right.

use super::{
    quotas::{await_period, offset_s, period},
    *,
};
use crate::{command, wall_clocks::WallClocks};

const TEN_YEARS: i64 = 3_653;

async fn await_alarm(cluster: &Cluster, is_raised: bool) {
    for api in cluster.apis() {
        let has_changed = async || (api.metric("onceward_quota_date_wrong").await == 1.0) == is_raised;
        until("every node has compared the date with the clocks", PATIENCE, has_changed).await;
    }
}

async fn set_date(cluster: &Cluster, today: &str) {
    until("the date is set", PATIENCE, async || command(cluster, 1, &["set-date", today]).0 == 0).await;
    await_alarm(cluster, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quotas_follow_a_leap_of_all_clocks_only_at_an_order_and_keep_their_counts() {
    for nodes in [1, 3] {
        let clocks = WallClocks::new();
        let set_day = |days| (1..=3).for_each(|node| clocks.set(node, offset_s(days) + 3_600));
        set_day(0);
        let mut cluster = clocks.builder_of(nodes).data_shards(2).start().await;
        let api = cluster.api(1);
        let monthly = |limit| strict(json!({ "algorithm": "calendar", "rate": format!("{limit}/month") }));
        let state = async |key| usage(&api, "monthly", key, &["used", "period"]).await;
        let january = period("2032-01-01T00", "2032-02-01T00");
        api.settle_policy("monthly", monthly(100)).await;
        check(&api, json!([item("monthly", "ann", 70)])).await.expect_status(200);

        set_day(TEN_YEARS);
        await_alarm(&cluster, true).await;
        let said = command(&cluster, 1, &["status"]).1;
        assert!(said.contains("Quotas have the date 2032-01-20") && said.contains("clocks say 2042-01-20"), "{said}");
        api.settle_policy("monthly", monthly(90)).await;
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
        api.settle_policy("monthly", monthly(100)).await;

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
