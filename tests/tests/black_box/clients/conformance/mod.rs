//! Runs the table in `tests/clients/conformance` against a gate and against every adapter of every client.

mod axum_app;
mod servers;
mod steps;
mod table;

use futures::future::join_all;
use onceward_tests::cluster::Cluster;
use steps::Caller;
use table::{Rule, Table};

use super::{ROOT, apps::chosen, javascript_project};
use crate::scripts::{GO, JAVASCRIPT, PYTHON};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_and_every_adapter_follow_one_table_of_rules() {
    require!(PYTHON, JAVASCRIPT, GO);
    let table = Table::read();
    // The test is the one proxy in front of the gate and the applications.
    let mut cluster = Cluster::builder().with_gates().set("http.trusted_proxies", vec!["127.0.0.1"]).start().await;
    for (name, policy) in &table.policies {
        cluster.api(1).put_policy_until_in_force(name, policy.clone()).await;
    }
    let javascript = javascript_project(ROOT.as_ref()).await;
    let start = |name| servers::start(name, &cluster, &table, javascript.path());
    let apps = join_all(chosen(&servers::NAMES).into_iter().map(start)).await;
    cluster.wait_leaders_balanced().await;

    let mut faults = Vec::new();
    for is_down in [false, true] {
        if is_down {
            cluster.kill_all();
        }
        let of_apps = (0..).zip(&apps).map(async |(app_number, app)| {
            // A gate is down with its node.
            let applies = |rule: &Rule| app.name != "gate" || (!is_down && table.setups[&rule.setup].gate.is_some());
            let mut faults = Vec::new();
            for (rule_number, rule) in (0..).zip(&table.rules).filter(|(_, rule)| applies(rule)) {
                let mut caller = Caller::new(app, &cluster, &rule.setup, [app_number, rule_number]);
                if let Err(fault) = caller.take_all(if is_down { &rule.while_down } else { &rule.steps }).await {
                    faults.push(format!("{}: {}: {fault}", rule.rule, app.name));
                }
            }
            faults
        });
        faults.extend(join_all(of_apps).await.into_iter().flatten());
    }
    faults.sort();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}
