//! Tests that every option of a gate and its policies either takes effect or causes a warning, whichever is written
//! last.

use std::fs;

use onceward_tests::client::ApiResponse;
use serde_json::{Value, json};

use super::{
    WAIT_MAX, cluster, run_cases,
    site::{ANN, Case, GateCluster, cases, keyed_with, limited, limited_by_part, merged},
};
use crate::{command, fixed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_option_without_effect_has_a_warning() {
    run_cases(&GateCluster::start(cluster()).await, &[all]).await;
}

fn all(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        mismatched_gate_and_policy_cause_a_warning_whichever_is_written_last,
        gate_warns_of_options_that_it_never_uses,
        assignment_gets_a_warning_exactly_if_the_gate_never_produces_its_key,
        quota_warns_until_an_endpoint_subscribes_to_its_events,
        exempt_address_that_is_only_part_of_a_key_causes_a_warning,
        search_for_an_ipv6_address_finds_the_key_of_its_network,
        a_shadow_lists_the_requests_that_would_get_an_error,
    ]
}

fn warnings(answer: &ApiResponse) -> String {
    assert!(answer.status < 300, "{answer:?}");
    answer.json()["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

async fn mismatched_gate_and_policy_cause_a_warning_whichever_is_written_last(site: &GateCluster) {
    let by = |key: &str| json!({"key": key});
    // Each row has the policy's options, a limit that conflicts with them, a limit that doesn't, and words of the
    // warning.
    let pairs = [
        (json!({"shadow": true}), by("{account}"), by("{client}"), "get 401"),
        (json!({"exempt": ["10.0.0.0/8"]}), by("{route}:{client}"), by("{client}"), "whole key is {client}"),
        (json!({"exempt": ["sk-test-*"]}), by("{account}"), by("{query.user}"), "onceward gate account"),
        (
            json!({"exempt": ["ann:10.0.0.0/8"]}),
            by("{query.user}:{client}"),
            by("{query.user}"),
            "whole key is {client}",
        ),
    ];
    for (at, (options, spoiled, sound, words)) in pairs.into_iter().enumerate() {
        let (name, api) = (format!("pair-{at}"), site.cluster.api(1));
        let (gate, policy) = (site.draft(&name).await, merged(fixed(5), options));
        let spec = |limit: &Value| {
            let limits = [merged(json!({"policy": name}), limit.clone()), json!({"policy": "many", "key": "{client}"})];
            let account = (limit["key"] == "{account}").then_some("{header.x-api-key|hash}");
            json!({"account": account, "routes": [{"path": "/a", "limits": limits}]})
        };
        api.put_policy_until_in_force(&name, policy.clone()).await;
        let file = site.cluster.dir().join(format!("{name}.json"));
        for (limit, is_spoiled) in [(&spoiled, true), (&sound, false)] {
            let of_gate = warnings(&gate.put(spec(limit)).await);
            let both = json!({"policies": {&name: policy}, "gates": {&name: gate.full_spec(spec(limit))}});
            fs::write(&file, both.to_string()).unwrap();
            let of_file = command(&site.cluster, 1, &["diff", "-f", file.to_str().unwrap()]).1;
            let of_policy = warnings(&api.put_policy(&name, policy.clone()).await);
            let explained =
                gate.explain(json!({"path": "/a"})).await["warnings"].as_array().map(|all| format!("{all:?}"));
            let of_file = of_file.lines().filter(|line| line.starts_with("warning")).collect();
            for said in [of_gate, of_policy, of_file, explained.unwrap_or_default()] {
                assert!(if is_spoiled { said.contains(words) } else { said.is_empty() }, "{policy} {limit}: {said}");
            }
        }
    }
}

async fn gate_warns_of_options_that_it_never_uses(site: &GateCluster) {
    site.policy("hasty", json!({"rate": "5/s", "timeout_ms": 250})).await;
    site.policy("tiers", merged(fixed(5), json!({"plans": {"pro": {"rate": "9/h"}}}))).await;
    let (gate, route) = (site.draft("unread").await, limited("/a", "many", "{account}"));
    let with_plan =
        |policy, plan| json!({"path": "/a", "limits": [{"policy": policy, "key": "{account}", "plan": plan}]});
    let jwt = json!({"jwks_url": format!("{}/keys", gate.upstream.url), "audience": "shop"});
    for (spec, words) in [
        (json!({"account": "{header.x-api-key|hash}"}), "account is never read"),
        (json!({"jwt": jwt, "routes": [merged(route.clone(), json!({"anonymous": true}))]}), "jwt verifies no token"),
        (json!({"routes": [merged(route.clone(), json!({"read_on_ms": 500}))]}), "read_on_ms has no effect"),
        (json!({"routes": [limited_by_part("/a", "hasty", "{account}")]}), "waits only for the 250"),
        (json!({"routes": [with_plan("many", "{claim.plan}")], "jwt": jwt}), "has no plans"),
    ] {
        let said = warnings(&gate.put(spec).await);
        assert!(said.contains(words), "{words}: {said}");
    }
    let sound = [with_plan("tiers", "pro"), keyed_with("/b", json!({"events": ["paid"], "required": true}))];
    assert_eq!(warnings(&gate.put(json!({"routes": sound})).await), "");
    assert!(gate.api.put_policy("tiers", fixed(5)).await.expect_status(409).body.contains("has no plan"));
}

/// The gate's own response shows whether each assignment has had an effect.
async fn assignment_gets_a_warning_exactly_if_the_gate_never_produces_its_key(site: &GateCluster) {
    let api = site.cluster.api(1);
    for (at, template) in ["{account}", "{client}", "user:{query.user}", "{route}:{client}"].into_iter().enumerate() {
        let name = format!("named-{at}");
        api.put_policy_until_in_force(&name, merged(fixed(100), json!({"plans": {"unpaid": "deny"}}))).await;
        let gate = site.gate(&name, json!({"routes": [limited_by_part("/a", &name, template)]})).await;
        let explained = gate.explain(json!({"path": "/a?user=ann", "headers": {"x-api-key": "ann"}})).await;
        let own = explained["limits"][0]["key"].as_str().unwrap();
        for key in ["ann", "127.0.0.1", "::ffff:127.0.0.1", "/a:::ffff:127.0.0.1", own] {
            let assign = async |plan: Value| {
                let body = json!({"assignments": [{"key": key, "plan": plan}]});
                warnings(&api.try_json("POST", &format!("/v1/policies/{name}/assignments"), &body).await.unwrap())
            };
            let said = assign(json!("unpaid")).await;
            let has_effect = gate.send("GET /a?user=ann", &[ANN], "").await.status() == 429;
            assert_eq!(said.is_empty(), has_effect, "{key} under {template}: {said}");
            assert_eq!(assign(Value::Null).await, "");
        }
    }
    api.put_policy_until_in_force(
        "named-quota",
        json!({"algorithm": "calendar", "rate": "5/month", "keep_periods": 1, "exempt": ["ab*"], "plans": {"gold": "deny"}}),
    )
    .await;
    site.gate("named-quota", json!({"routes": [limited("/a", "named-quota", "{account}")]})).await;
    let file = site.cluster.dir().join("named.csv");
    fs::write(&file, "sk-ann,gold\n").unwrap();
    for arguments in [
        &["assign", "sk-ann", "--plan", "gold"][..],
        &["import", file.to_str().unwrap()],
        &["credit", "named-quota", "sk-ann", "5", "--id", "1"],
        &["usage", "sk-ann", "--policy", "named-quota"],
        &["history", "named-quota", "sk-ann"],
        &["purchases", "named-quota", "sk-ann"],
        &["ban", "named-0", "sk-ann", "--for", "1h"],
        &["reset", "named-0", "sk-bob"],
    ] {
        let (status, said) = command(&site.cluster, 1, &[&["limit"], arguments].concat());
        assert!(status == 0 && said.contains("`onceward gate account named-"), "{arguments:?}: {said}");
    }
    assert!(api.get("/console/customer?key=sk-ann").await.body.contains("onceward gate account named-quota"));
    assert!(
        command(&site.cluster, 1, &["limit", "assign", &"ab".repeat(16), "--plan", "gold"]).1.contains("precedence")
    );
}

async fn quota_warns_until_an_endpoint_subscribes_to_its_events(site: &GateCluster) {
    let (api, file) = (site.cluster.api(1), site.cluster.dir().join("quota.json"));
    let quota = json!({"algorithm": "calendar", "rate": "5/month", "notify_at": [80], "notify_below": 3});
    let diff = |configuration: Value| {
        fs::write(&file, configuration.to_string()).unwrap();
        command(&site.cluster, 1, &["diff", "-f", file.to_str().unwrap()]).1
    };
    let disabled = json!({"url": "http://127.0.0.1:9/", "disabled": true});
    api.webhooks("POST", "/operational-webhook/endpoint", &disabled).await.expect_status(201);
    for (event, unheard) in [
        ("endpoint.created", [true, true]),
        ("limit.threshold.reached", [false, true]),
        ("limit.credits.low", [false, false]),
    ] {
        let endpoint = json!({"url": "http://127.0.0.1:9/", "eventTypes": [event]});
        let planned = diff(json!({"policies": {"notifying": quota}, "operational_endpoints": {"ops": endpoint}}));
        api.webhooks("POST", "/operational-webhook/endpoint", &endpoint).await.expect_status(201);
        let of_file = diff(json!({"policies": {"notifying": quota}}));
        for said in [planned, of_file, warnings(&api.put_policy("notifying", quota.clone()).await)] {
            assert_eq!(["notify_at tells", "notify_below tells"].map(|words| said.contains(words)), unheard, "{said}");
        }
    }
}

async fn exempt_address_that_is_only_part_of_a_key_causes_a_warning(site: &GateCluster) {
    let (api, policy) = (site.cluster.api(1), merged(fixed(1), json!({"exempt": ["10.0.0.0/8"]})));
    assert_eq!(warnings(&api.put_policy("scoped", policy.clone()).await), "");
    for status in [200, 429] {
        api.check("scoped", "login:10.1.2.3").await.expect_status(status);
    }
    site.wait_warning(&["scoped", "10.1.2.3", "without a scope"]).await;
    assert!(command(&site.cluster, 2, &["limit", "refused", "10.1.2.3"]).1.contains("without a scope"));
    assert!(warnings(&site.cluster.api(3).put_policy("scoped", policy).await).contains("without a scope"));
}

async fn search_for_an_ipv6_address_finds_the_key_of_its_network(site: &GateCluster) {
    let (api, address) = (site.cluster.api(1), "2001:db8:6::5");
    site.policy("six", fixed(1)).await;
    let keys = ["2001:db8:6::", "2001:db8:6::/64", "/a:2001%3Adb8%3A6%3A%3A"];
    for key in keys.into_iter().chain(["2001:db8:7::/64"]) {
        for status in [200, 429] {
            api.check("six", key).await.expect_status(status);
        }
    }
    let found = site.cluster.api(2).get(&format!("/v1/refusals?q={address}")).await.json();
    let mut found: Vec<_> = found["data"].as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap()).collect();
    found.sort_unstable_by_key(|key| keys.iter().position(|it| it == key));
    assert_eq!(found, keys);
    assert_eq!(api.get(&format!("/v1/refusals?q=/a:{address}")).await.json()["data"][0]["key"], keys[2]);
    assert!(api.get(&format!("/console/customers?q={address}")).await.body.contains("2001:db8:6::/64"));
    for arguments in [
        &["ban", "six", address, "--for", "1h"][..],
        &["reset", "six", "2001:db8:6::6"],
        &["usage", address, "--policy", "six"],
        &["peek", "six", "2001:db8:6::6"],
    ] {
        let said = command(&site.cluster, 1, &[&["limit"], arguments].concat()).1;
        assert!(said.contains("2001:db8:6::/64"), "{arguments:?}: {said}");
    }
    for options in [json!({"exempt": [address]}), json!({"overrides": {address: "deny"}})] {
        assert!(
            warnings(&api.put_policy("six?force=true", merged(fixed(1), options)).await).contains("2001:db8:6::/64")
        );
    }
}

/// Each request passes the shadow policy and is listed. Each gets an error once the policy is enforced.
async fn a_shadow_lists_the_requests_that_would_get_an_error(site: &GateCluster) {
    let api = site.cluster.api(1);
    api.put_policy_until_in_force("trial", merged(fixed(100), json!({"shadow": true}))).await;
    let counted = json!({"path": "/counted", "limits": [{"policy": "trial", "key": "{client}", "counts": [401]}]});
    let gate = site.gate("trial", json!({"routes": [limited_by_part("/a", "trial", "{query.user}"), counted]})).await;
    let statuses = async || {
        let check = json!({"checks": [{"policy": "trial", "key": "ann", "plan": "pro"}]});
        let of_check = api.try_check(&check).await.unwrap().status;
        let twice = gate.send("GET /a?user=a&user=b", &[], "").await.status();
        [of_check, twice, gate.forward_auth("caddy", "GET /counted", &[]).await.status()]
    };
    assert_eq!(statuses().await, [200; 3]);
    let expected = [
        json!(["ann", "unknown_plan", "pro", true]),
        json!(["{client} from 127.0.0.1", "unreadable", null, true]),
        json!(["{query.user} from 127.0.0.1", "unreadable", null, true]),
    ];
    until("the requests are listed", WAIT_MAX, async || {
        let list = site.cluster.api(2).get("/v1/refusals").await.json();
        let rows = list["data"].as_array().unwrap().iter().filter(|row| row["policy"] == "trial");
        let mut rows: Vec<_> = rows.map(|row| json!([row["key"], row["reason"], row["plan"], row["shadow"]])).collect();
        rows.sort_by_key(Value::to_string);
        rows == expected
    })
    .await;
    api.put_policy_until_in_force("trial", fixed(100)).await;
    until("the shadow is enforced", WAIT_MAX, async || statuses().await == [404, 400, 400]).await;
}
