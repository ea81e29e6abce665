//! Tests of how the application of every framework behaves while nodes are killed.

use futures::future::{join, join_all};
use onceward_tests::cluster::Cluster;

use super::{
    apps::{App, send},
    eventually,
};

async fn wait_for_charges(apps: &[App], order: &str) {
    join_all(apps.iter().map(|app| app.wait_for_charge(order))).await;
}

/// Kills the node that leads the shard of some applications' accounts, and returns its id.
pub async fn a_node_is_killed_while_handlers_run(cluster: &mut Cluster, apps: &[App]) -> u16 {
    let leader = cluster.leader_of_shard(cluster.shard_of_account("flask")).await;
    apps.iter().for_each(|app| app.bank.hold("killed"));
    let payments = join_all(apps.iter().map(|app| app.pay("killed", "")));
    let (paid, ()) = join(payments, async {
        wait_for_charges(apps, "killed").await;
        cluster.kill(leader);
        apps.iter().for_each(|app| app.bank.release("killed"));
    })
    .await;
    // While a shard has no leader, a node admits its local share, also of an empty bucket.
    cluster.wait_serving("strict").await;
    join_all(apps.iter().zip(paid).map(async |(app, paid)| {
        app.expect(&paid, 201, "");
        assert_eq!(app.pay("killed", "").await.body, paid.body, "{}", app.name);
        app.expect_charges("killed", 1);
        app.expect(&app.pay("after", "").await, 201, "");
        app.expect(&send(app.ping("user").header("x-user", app.name)).await, 429, "rate_limited");
    }))
    .await;
    leader
}

pub async fn the_other_nodes_are_killed_too(cluster: &mut Cluster, apps: &[App], dead: u16) {
    let others: Vec<u16> = cluster.ids().filter(|id| *id != dead).collect();
    apps.iter().for_each(|app| app.bank.hold("stranded"));
    let payments = join_all(apps.iter().map(|app| send(app.payment("stranded", ""))));
    let (stranded, ()) = join(payments, async {
        wait_for_charges(apps, "stranded").await;
        cluster.kill(others[0]);
        join_all(apps.iter().map(a_policy_that_denies_does_not_fail_open)).await;
        cluster.kill(others[1]);
        apps.iter().for_each(|app| app.bank.release("stranded"));
        join_all(apps.iter().map(limits_fall_back_and_idempotency_keys_are_refused)).await;
    })
    .await;
    cluster.start_all();
    cluster.wait_all_ready().await;
    join_all(apps.iter().zip(stranded).map(async |(app, stranded)| {
        app.expect(&stranded, 504, "outcome_unknown");
        // The lease has ended, so the key is indeterminate until the application has stored its response.
        let replay = async || Some(app.pay("stranded", "").await).filter(|reply| reply.code() != "indeterminate");
        app.expect(&eventually(&format!("{} stores its response", app.name), replay).await, 201, "");
        app.expect_charges("stranded", 1);
        app.expect(&app.pay("unchecked", "").await, 201, "");
        let is_limited = async || (send(app.ping("user").header("x-user", app.name)).await.status == 429).then_some(());
        eventually(&format!("{} limits again", app.name), is_limited).await;
    }))
    .await;
}

async fn a_policy_that_denies_does_not_fail_open(app: &App) {
    // The last node answers from memory until its lease as a leader has ended.
    let refusal = async || Some(send(app.ping("strict")).await).filter(|reply| reply.status != 200);
    app.expect(&eventually(&format!("{} refuses", app.name), refusal).await, 503, "unavailable");
}

async fn limits_fall_back_and_idempotency_keys_are_refused(app: &App) {
    app.expect(&send(app.ping("user").header("x-user", app.name)).await, 200, "");
    for request in [app.ping("closed"), app.payment("unchecked", "")] {
        let refused = send(request).await;
        app.expect(&refused, 503, "unavailable");
        assert_eq!(refused.header("retry-after"), Some("1"), "{}", app.name);
    }
    app.expect_charges("unchecked", 0);
}
