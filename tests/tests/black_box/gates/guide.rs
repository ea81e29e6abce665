//! Tests that the commands of `docs/paid-api.md` set up the plan that the page describes.

use std::{env, fs, process::Command};

use onceward_tests::node::binary;
use serde_json::json;

use super::{
    cluster,
    site::GateCluster,
    wire::{HttpMessage, response},
};
use crate::{
    attempts::{same, until_undisturbed},
    disturbances::Watch,
    docs::{ROOT, split},
};

const LINES_MAX: usize = 25;
const ANN: &[&str] = &["authorization: Bearer sk-ann"];

/// Expects a 429 whose headers show that `policy` has nothing left.
#[track_caller]
fn refused_by(answer: &HttpMessage, policy: &str) -> Result<(), String> {
    let is_empty = answer.header("ratelimit").contains(&format!("\"{policy}\";r=0"));
    same((answer.status(), is_empty), (429, true)).map_err(|error| format!("{error}: {answer:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guide_sets_up_all_four_limits_in_25_lines() {
    let page = fs::read_to_string(format!("{ROOT}/docs/paid-api.md")).unwrap();
    let blocks = split(page.split("## Try it").next().unwrap()).1;
    let [("js", _), ("yaml gate.yaml", spec), ("sh", commands), ("output", _)] = &blocks[..] else {
        panic!("{blocks:?}")
    };
    assert!(spec.lines().count() + commands.lines().count() <= LINES_MAX);

    until_undisturbed("the guide", async |_| {
        let site = GateCluster::start(cluster()).await;
        let watch = Watch::begin(&site.cluster.apis()).await;
        watch.judge(follow(&site, spec, commands).await).await
    })
    .await;
}

async fn follow(site: &GateCluster, spec: &str, commands: &str) -> Result<(), String> {
    let (gate, api, dir) = (site.draft("api").await, site.cluster.api(1), site.cluster.dir());
    fs::write(dir.join("gate.yaml"), spec.replace("http://127.0.0.1:8080", &gate.upstream.url)).unwrap();
    let script = format!("onceward() {{ \"$PROGRAM\" \"$@\"; }}\n{commands}");
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]).current_dir(dir).env_clear().env("PATH", env::var_os("PATH").unwrap());
    let output = shell.env("PROGRAM", binary()).env("ONCEWARD_URL", &api.url).output().unwrap();
    same(output.status.code(), Some(0)).map_err(|error| format!("{error}: {output:?}"))?;
    let account = "ann";

    let call = async |tokens: u64| {
        let usage = json!({"usage": {"total_tokens": tokens}});
        gate.upstream.answer("/v1/responses", response(200, &[], &usage.to_string()));
        gate.send("POST /v1/responses", ANN, "").await
    };
    let reset = async |policy: &str| {
        let path = format!("/v1/limits/{policy}/{account}");
        same(api.send("DELETE", &path, &[], Vec::new()).await.unwrap().status / 100, 2)
    };
    let checks = |policy: &str, cost: u64| json!([{"policy": policy, "key": account, "plan": "pro", "cost": cost}]);
    gate.upstream.answer("/identify", response(200, &[], r#"{"account": "planless"}"#));
    same(gate.send("POST /v1/responses", &["authorization: Bearer sk-other"], "").await.status(), 429)?;
    gate.upstream.answer("/identify", response(200, &[], r#"{"account": "ann", "plan": "pro"}"#));

    // The first call uses all of the day's tokens except one estimate, and the second call uses the rest.
    same([call(1_996_000).await.status(), call(4_000).await.status()], [200, 200])?;
    refused_by(&call(1).await, "tokens")?;
    reset("tokens").await?;

    same(api.try_check(&json!({"checks": checks("monthly", 119_997)})).await.unwrap().status, 200)?;
    same(call(1).await.status(), 200)?;
    refused_by(&call(1).await, "monthly")?;
    reset("monthly").await?;

    gate.upstream.hold("/v1/embeddings");
    let mut running = Vec::new();
    for node in [1, 2, 3, 1, 2] {
        let mut client = gate.open(node, "POST /v1/embeddings", ANN, "").await;
        tokio::select! {
            upstream = gate.upstream.held() => running.push((client, upstream)),
            _ = client.has_more() => return Err(format!("{:?}", client.message().await)),
        }
    }
    refused_by(&call(1).await, "slots")?;
    running[0].1.write(&response(200, &["connection: close"], "")).await;
    running[0].0.message().await.unwrap();
    same(call(1).await.status(), 200)?;

    // A test can't reliably send 50 requests in a second. But a debt of 180 000 takes an hour to refill.
    let lease = json!({"request_id": "hour", "lease_ms": 60_000, "checks": checks("rate", 1)});
    same(api.try_check(&lease).await.unwrap().status, 200)?;
    let settlement = json!({"request_id": "hour", "checks": [{"policy": "rate", "key": account, "cost": 180_000}]});
    same(api.try_json("POST", "/v1/limits/settle", &settlement).await.unwrap().status, 200)?;
    let refused = call(1).await;
    refused_by(&refused, "rate")?;
    let wait_ms = refused.json()["retry_after_ms"].as_u64().unwrap();
    same((3_540_000..=3_601_000).contains(&wait_ms), true)
}
