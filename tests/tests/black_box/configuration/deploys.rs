//! Tests that a deploy undoes nothing, and that a harmless edit needs no force.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_without_overrides_keeps_the_blocked_keys() {
    let cluster = start().await;
    let (shell, api) = (Shell::new(&cluster), cluster.api(1));
    let overrides = async || api.get("/v1/policies/api").await.json()["overrides"].take();
    let given = json!({"rate": "9/min", "overrides": {"eve": "deny", "ann": {"rate": "99/min"}}});
    api.put_policy("api", given).await.expect_status(201);
    api.put_policy("api", json!({"rate": "9/min"})).await.expect_status(200);
    assert_eq!(overrides().await, json!({"eve": "deny"}));
    for (policy, status) in [("rate: 9/min", 0), ("rate: 8/min", 0), ("rate: 8/min, overrides: {bob: {rate: 1/s}}", 3)]
    {
        shell.write("onceward.yaml", &format!("policies: {{api: {{{policy}}}}}"));
        assert!(shell.run("apply", status).1.contains("eve"), "{policy}");
        assert_eq!(overrides().await, json!({"eve": "deny"}));
    }
    shell.with("policies: {api: {rate: 8/min, overrides: {}}}", "apply --force", 0);
    assert_eq!(overrides().await, json!({}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_needs_force_to_change_another_owners_entry() {
    let cluster = start().await;
    let shell = Shell::new(&cluster);
    shell.with("owner: billing\npolicies: {api: {rate: 9/min}}", "apply", 0);
    for file in ["owner: search\npolicies: {api: {rate: 9/min}}", "policies: {api: {rate: 1/min}}"] {
        shell.write("onceward.yaml", file);
        assert!(shell.run("apply", 3).1.contains("billing"));
    }
    assert_eq!(shell.with("owner: billing\npolicies: {api: {rate: 9/min}}", "apply", 0), NO_DIFFERENCE);
    assert!(shell.with("owner: search\npolicies: {api: {rate: 9/min}}", "apply --force", 0).contains("search"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reverting_a_prune_brings_the_quota_back_with_its_credits() {
    let cluster = start().await;
    let (shell, file) = (Shell::new(&cluster), "policies: {tokens: {algorithm: calendar, rate: 9/month}}");
    shell.with(file, "apply", 0);
    shell.run("limit credit tokens ann 500 --id a", 0);
    shell.with("policies: {}", "apply --prune", 0);
    shell.with(&file.replace("9/month", "9/day"), "apply", 3);
    assert!(shell.with(file, "apply", 0).starts_with("restore policy tokens\n"));
    assert_eq!(shell.run("diff", 0).0, NO_DIFFERENCE);
    assert_eq!(cluster.api(1).get("/v1/limits/tokens/ann").await.json()["remaining"], 509);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_plan_ends_the_former_one_in_policies_that_lack_it() {
    let cluster = start().await;
    let shell = Shell::new(&cluster);
    let file = "policies:
      calls: {rate: 1/s, plans: {pro: {rate: 9/s}, basic: {rate: 5/s}}}
      tokens: {rate: 1/s, plans: {pro: {rate: 9/s}}}
      support: {rate: 1/s, plans: {gold: {rate: 9/s}}}";
    shell.with(file, "apply", 0);
    shell.write("plans.csv", "key,plan\nbob,basic\n");
    for (key, downgrade) in [("ann", "limit assign ann --plan basic"), ("bob", "limit import plans.csv")] {
        for line in [&format!("limit assign {key} --plan pro"), &format!("limit assign {key} --plan gold"), downgrade] {
            shell.run(line, 0);
        }
        for (policy, plan) in [("calls", json!("basic")), ("tokens", Value::Null), ("support", json!("gold"))] {
            assert_eq!(
                cluster.api(1).get(&format!("/v1/limits/{policy}/{key}")).await.json()["plan"],
                plan,
                "{policy}"
            );
        }
    }
}
