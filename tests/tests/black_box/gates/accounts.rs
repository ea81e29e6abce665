//! Tests that a back end can look up the account of a credential, and gets the one that is sent to the upstream and
//! counted by the limits.

use serde_json::{Value, json};

use super::{
    cluster,
    site::{GateCluster, TestGate, exempt, limited, merged},
    tokens::{Signer, by_token},
    wire::response,
};
use crate::command;

async fn look_up_account(gate: &TestGate, credential: &str, status: u16) -> Value {
    let (path, body) = (format!("/v1/gates/{}/account", gate.name), json!({"credential": credential}));
    gate.api.try_json("POST", &path, &body).await.unwrap().expect_status(status).json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_lookup_returns_the_account_that_requests_are_counted_under() {
    let mut site = GateCluster::start(cluster().set("http.trusted_proxies", vec!["127.0.0.0/8"])).await;
    let signer = Signer::new("one");
    let token = signer.token(json!({}));
    let by = |template: &str| json!({"account": template});
    let kinds = [
        (by("{header.x-api-key|hash}"), "sk-1", "/a", "x-api-key: sk-1".to_owned()),
        (by("{header.x-token|hash}"), "Bearer sk-2", "/a", "x-token: Bearer sk-2".to_owned()),
        (by("{header.authorization|credential|hash}"), "sk-3", "/a", "authorization: bearer sk-3".to_owned()),
        (by("{query.key|hash}"), "sk 4&+", "/a?key=sk+4%26%2B", "accept: */*".to_owned()),
        (by("{header.x-user|lower}"), "Zoë", "/a", "x-user: ZOË".to_owned()),
        (by_token(json!({"jwks": {"keys": [signer.jwk(json!({}))]}})), &token, "/a", signer.bearer()),
        (json!({"account": null}), "sk-6", "/a", "authorization: Bearer sk-6".to_owned()),
    ];
    let mut gates = Vec::new();
    for (at, (spec, credential, target, header)) in kinds.into_iter().enumerate() {
        let gate = site.draft(&format!("kind-{at}")).await;
        let mut spec = merged(spec, json!({"routes": [exempt("/health"), limited("/a", "many", "{account}")]}));
        if spec["account"].is_null() {
            spec["identify"] = json!({"url": format!("{}/who", gate.upstream.url)});
            gate.upstream.answer("/who", response(200, &[], r#"{"account": "cus_6"}"#));
        }
        gate.settle(spec).await;
        let account = look_up_account(&gate, credential, 200).await["account"].as_str().unwrap().to_owned();
        let (request, headers) = (format!("GET {target}"), [header.as_str(), "onceward-account: forged"]);
        gate.send_to(2, &request, &headers, "").await.expect_status(200);
        gate.upstream.last(target).expect_header("onceward-account", &account);
        gate.forward_auth("nginx", &request, &headers).await.expect_header("onceward-account", &account);
        assert_eq!(gate.api.remaining("many", &account).await, 1_000_000 - 2, "{credential}");
        gate.send("GET /health", &headers, "").await.expect_status(200);
        gate.upstream.last("/health").expect_header("onceward-account", "");
        gates.push((gate, account));
    }
    look_up_account(&gates[5].0, "not a token", 404).await;
    gates[6].0.upstream.answer("/who", response(401, &[], ""));
    look_up_account(&gates[6].0, "sk-unknown", 404).await;
    for wrong in ["", "a\nb"] {
        look_up_account(&gates[0].0, wrong, 400).await;
    }
    look_up_account(&site.gate("anonymous", json!({"account": null})).await, "sk-1", 409).await;

    site.cluster.kill_all();
    site.cluster.start_all();
    site.cluster.wait_all_ready().await;
    assert_eq!(command(&site.cluster, 3, &["gate", "account", "kind-0", "sk-1"]), (0, format!("{}\n", gates[0].1)));
    let found = std::process::Command::new("grep").args(["-rl", "sk-1"]).arg(site.cluster.dir()).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "neither the data nor a log has an API key: {found:?}");
}
