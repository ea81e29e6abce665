//! Tests that a write is refused if it would lose an event, bill wrongly, expose a secret or leave a route unprotected:
//! over HTTP and in a file, and whichever of a gate and its policy is written last.

use std::fs;

use serde_json::{Value, json};

use super::{
    cluster, run_cases,
    site::{Case, GateCluster, cases, exempt, keyed, keyed_with, limited, limited_by_part, merged},
};
use crate::command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_harmful_write_is_refused() {
    run_cases(&GateCluster::start(cluster()).await, &[all]).await;
}

fn all(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        harmful_gate_is_refused,
        stored_hazard_stops_no_edit_and_no_route_loses_its_limits_by_default,
        harmful_pair_is_refused_whichever_is_written_last,
        policy_write_takes_nothing_from_its_keys_unless_forced,
        removing_the_route_of_waiting_events_is_refused,
    ]
}

/// Runs `apply` on a configuration, and returns its status and output.
fn apply(site: &GateCluster, name: &str, configuration: &Value, options: &[&str]) -> (i32, String) {
    let file = site.cluster.dir().join(format!("{name}.json"));
    fs::write(&file, configuration.to_string()).unwrap();
    command(&site.cluster, 1, &[&["apply", "-f", file.to_str().unwrap()], options].concat())
}

fn receiving(path: &str, secret: &str) -> Value {
    json!({"path": path, "receive": {"provider": "telegram", "secrets": [secret]}})
}

async fn harmful_gate_is_refused(site: &GateCluster) {
    site.policy("sold", json!({"rate": "5/h", "plans": {"pro": {"rate": "9/h"}}})).await;
    let (gate, route) = (site.draft("harmful").await, limited("/a", "many", "{account}"));
    let by_header =
        json!({"path": "/a", "limits": [{"policy": "sold", "key": "{account}", "plan": "{header.x-plan}"}]});
    for (spec, words) in [
        (json!({"account": "{header.authorization|hash}", "routes": [route]}), "|credential|hash"),
        (json!({"account": "{header.x-api-key}", "routes": [route]}), "{header.x-api-key|hash}"),
        (json!({"routes": [limited_by_part("/a", "many", "{cookie.sessionid}")]}), "{cookie.sessionid|hash}"),
        (json!({"routes": [limited_by_part("/a", "many", "{body.refresh_token}")]}), "{body.refresh_token|hash}"),
        (json!({"routes": [limited_by_part("/a", "many", "{cookie.session_id}")]}), "{cookie.session_id|hash}"),
        (json!({"routes": [limited_by_part("/a", "many", "{cookie.sid}")]}), "{cookie.sid|hash}"),
        (json!({"key_header": "X-Key", "routes": [route]}), "protects no request"),
        (json!({"routes": [exempt("/**"), route]}), "never counts"),
        (json!({"routes": [keyed("/a"), route]}), "give that one methods"),
        (json!({"routes": [limited_by_part("/a", "many", "{header.x-api-key}")]}), "{header.x-api-key|hash}"),
        (json!({"routes": [keyed_with("/a", json!({"events": ["paid"]}))]}), "set required"),
        (json!({"routes": [by_header]}), "http.trusted_proxies"),
        (json!({"routes": [receiving("/a", "$HOOK_SECRET")]}), "variable"),
    ] {
        let answer = gate.put(spec.clone()).await;
        assert!([400, 409].contains(&answer.status) && answer.body.contains(words), "{spec}: {answer:?}");
        let (status, said) = apply(site, "harmful", &json!({"gates": {"harmful": gate.full_spec(spec)}}), &[]);
        assert!(status != 0 && said.contains(words), "{words}: {said}");
    }
    gate.api.get("/v1/gates/harmful").await.expect_status(404);
}

async fn stored_hazard_stops_no_edit_and_no_route_loses_its_limits_by_default(site: &GateCluster) {
    let (gate, rest) = (site.draft("widened").await, limited_by_part("/**", "many", "{header.x-api-key}"));
    let spec = |orders: Value| json!({"routes": [merged(keyed("/orders/**"), orders), rest]});
    let narrow = gate.full_spec(spec(json!({"methods": ["POST", "PATCH"]})));
    gate.api.put_until_in_force("/v1/gates/widened?force=true", &narrow).await;
    assert!(gate.put(spec(json!({}))).await.expect_status(409).body.contains("takes GET, PUT and DELETE"));
    gate.settle(spec(json!({"limits": rest["limits"]}))).await;

    let later = |path| limited(path, "many", "{client}");
    for (later, status) in [
        (vec![later("/{resource}/{id}")], 409),
        (vec![later("/users/**")], 200),
        (vec![merged(later("/**"), json!({"methods": ["POST"]}))], 200),
    ] {
        let spec = |methods| json!({"routes": ([&[merged(keyed("/orders/**"), json!({"methods": methods}))], &later[..]].concat())});
        gate.settle(spec(json!(["POST", "PATCH"]))).await;
        assert_eq!(gate.put(spec(Value::Null)).await.status, status, "{later:?}");
    }
}

async fn harmful_pair_is_refused_whichever_is_written_last(site: &GateCluster) {
    let (api, sound) = (site.cluster.api(1), json!({"rate": "5/h", "overrides": {}}));
    for (at, (options, key, words)) in [
        (json!({"ban_ms": 900_000}), "{body.user}", "lets a stranger ban"),
        (json!({"ban_ms": 900_000}), "{body.project_key|hash}", "lets a stranger ban"),
        (json!({"overrides": {"sk-ann": "deny"}}), "{account}", "onceward gate account"),
        (json!({"overrides": {"2001:db8::/64": "deny"}}), "{client}", "is 2001:db8::"),
        (json!({"overrides": {"ann:2001:db8::/64": "deny"}}), "{query.user}:{client}", "is ann:2001%3Adb8%3A%3A"),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("harmful-{at}");
        let (gate, policy) = (site.draft(&name).await, merged(sound.clone(), options));
        let spec = json!({"routes": [limited_by_part("/a", &name, key)]});
        let both = json!({"policies": {&name: policy}, "gates": {&name: gate.full_spec(spec.clone())}});
        let (status, said) = apply(site, &name, &both, &[]);
        assert!(status != 0 && said.contains(words), "{both}: {said}");

        api.put_policy_until_in_force(&name, policy.clone()).await;
        let of_gate = gate.put(spec.clone()).await;
        api.put_policy_until_in_force(&name, sound.clone()).await;
        gate.settle(spec).await;
        for answer in [of_gate, api.put_policy(&name, policy).await] {
            assert!([400, 409].contains(&answer.status) && answer.body.contains(words), "{both}: {answer:?}");
        }
    }
    for pattern in ["10.0.0.0/8", "trial-*", "2001:db8::5"] {
        api.put_policy("patterns", json!({"rate": "5/h", "overrides": {pattern: "deny"}})).await.expect_status(409);
    }
}

async fn policy_write_takes_nothing_from_its_keys_unless_forced(site: &GateCluster) {
    let api = site.cluster.api(1);
    let plain = json!({"algorithm": "calendar", "rate": "5/month"});
    let planned = merged(plain.clone(), json!({"plans": {"pro": {"rate": "9/month"}}}));
    let assign = || {
        assert_eq!(command(&site.cluster, 1, &["limit", "assign", "ann", "--plan", "pro", "--policy", "taken"]).0, 0)
    };
    let file = json!({"policies": {"taken": plain}});
    api.put_policy_until_in_force("taken", planned.clone()).await;
    assign();
    for words in ["which keys have", "onceward policy restore taken"] {
        assert!(api.put_policy("taken", plain.clone()).await.expect_status(409).body.contains(words));
        for (options, succeeds) in [(&[][..], false), (&["--force"], true)] {
            let (status, said) = apply(site, "taken", &file, options);
            assert!((status == 0) == succeeds && said.contains(words), "{options:?}: {said}");
        }
        api.put_policy_until_in_force("taken", planned.clone()).await;
        assign();
        assert_eq!(command(&site.cluster, 1, &["policy", "delete", "taken"]).0, 0);
    }
    assert_ne!(command(&site.cluster, 1, &["policy", "set", "taken", "5/s"]).0, 0);
    assert_eq!(command(&site.cluster, 1, &["policy", "set", "taken", "5/s", "--force"]).0, 0);
}

async fn removing_the_route_of_waiting_events_is_refused(site: &GateCluster) {
    const TOKEN: &str = "a_token_of_enough_letters";
    let gate = site.gate("stranded", json!({"routes": [receiving("/a", TOKEN), receiving("/b", TOKEN)]})).await;
    gate.upstream.answer("/a", super::wire::response(503, &[], ""));
    let headers = [&format!("x-telegram-bot-api-secret-token: {TOKEN}"), "content-type: application/json"];
    assert!(gate.send("POST /a", &headers, r#"{"update_id": 1}"#).await.status() < 300);
    gate.put(json!({"routes": [receiving("/a", TOKEN)]})).await.expect_status(200);
    assert!(gate.put(json!({})).await.expect_status(409).body.contains("events wait"));
    let forced = gate.api.try_json("PUT", "/v1/gates/stranded?force=true", &gate.full_spec(json!({}))).await;
    forced.unwrap().expect_status(200);
}
