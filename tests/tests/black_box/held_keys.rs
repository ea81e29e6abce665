//! Tests that work whose outcome is unknown never runs again by default, and of the ways to free its key.

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Cluster,
};
use serde_json::{Value, json};

use crate::{WAIT_MAX, command, until};

/// Makes a call on this key of the account `shop`, with further members.
async fn call(api: &ApiClient, operation: &str, key: &str, mut body: Value) -> ApiResponse {
    (body["account"], body["key"]) = (json!("shop"), json!(key));
    if operation == "begin" {
        body["fingerprint"] = json!("-");
    }
    api.try_json("POST", &format!("/v1/idempotency/{operation}"), &body).await.unwrap()
}

#[track_caller]
fn assert_code(response: ApiResponse, code: &str) {
    assert_eq!(response.json()["code"], code, "{response:?}");
}

async fn state(api: &ApiClient, key: &str) -> Value {
    api.get(&format!("/v1/idempotency/shop/{key}")).await.json()["state"].take()
}

/// Begins a key with only a short lease, and returns its token when it has become indeterminate.
async fn make_indeterminate(api: &ApiClient, key: &str) -> Value {
    let begun = call(api, "begin", key, json!({ "lease_ms": 100, "attempt_id": "first" })).await.expect_status(201);
    until("the key is indeterminate", WAIT_MAX, async || state(api, key).await == "indeterminate").await;
    begun.json()["token"].take()
}

async fn kill_and_restart(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lapsed_key_is_taken_over_only_if_both_attempts_ask_for_that() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let api = cluster.api(1);
    let modes = [Value::Null, json!("hold"), json!("takeover")];
    let mut held = Vec::new();
    for (number, (first, second)) in modes.iter().flat_map(|first| modes.iter().map(move |it| (first, it))).enumerate()
    {
        let key = number.to_string();
        call(&api, "begin", &key, json!({ "lease_ms": 100, "on_lease_expiry": first })).await.expect_status(201);
        let retry = call(&cluster.api(2), "begin", &key, json!({ "wait_ms": 30_000, "on_lease_expiry": second })).await;
        if first == "takeover" && second == "takeover" {
            retry.expect_status(201);
        } else {
            assert_code(retry, "indeterminate");
            held.push(key);
        }
    }
    let begin = |key, more: &[&str]| command(&cluster, 1, &[&["key", "begin", "shop", key], more].concat());
    for (key, option, status) in [("cli", &[][..], 1), ("cli-takeover", &["--on-lease-expiry", "takeover"], 0)] {
        assert_eq!(begin(key, &[&["--lease", "1"], option].concat()).0, 0);
        assert_eq!(begin(key, &["--wait", "30", "--on-lease-expiry", "takeover"]).0, status);
    }
    held.push("cli".to_owned());

    kill_and_restart(&mut cluster).await;
    let listed = api.get("/v1/idempotency").await.json();
    assert_eq!(Vec::from_iter(listed["data"].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap())), held);
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_id_frees_only_its_own_key_and_never_gets_it_again() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let (api, first) = (cluster.api(1), json!({ "attempt_id": "first" }));
    make_indeterminate(&api, "indeterminate").await;
    call(&api, "begin", "leased", first.clone()).await.expect_status(201);
    let other = call(&api, "begin", "taken", json!({ "lease_ms": 600_000 })).await.json()["token"].take();
    let keys = ["indeterminate", "leased", "taken", "unknown"];
    for key in keys.iter().chain(&keys) {
        call(&cluster.api(2), "abandon", key, first.clone()).await.expect_status(200);
    }
    kill_and_restart(&mut cluster).await;
    assert_eq!(state(&api, "taken").await, "in_progress");
    call(&api, "abandon", "taken", json!({ "token": other })).await.expect_status(200);
    for key in keys {
        assert_code(call(&api, "begin", key, first.clone()).await, "fenced");
        let token =
            call(&api, "begin", key, json!({ "attempt_id": "second" })).await.expect_status(201).json()["token"].take();
        call(&api, "complete", key, json!({ "token": token, "response": { "status": 201 } })).await.expect_status(200);
        assert_code(call(&api, "abandon", key, json!({ "attempt_id": "second" })).await, "already_completed");
    }
    for wrong in [
        json!({}),
        json!({ "attempt_id": "" }),
        json!({ "attempt_id": "a", "token": 1 }),
        json!({ "attempt_id": "a", "retire": false }),
    ] {
        call(&api, "abandon", "unknown", wrong).await.expect_status(400);
    }
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_release_a_key_frees_it_only_while_it_is_indeterminate() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let api = cluster.api(1);
    for way in ["api", "cli", "console"] {
        let is_released = async |key: &str| match way {
            "api" => {
                api.send("POST", &format!("/v1/idempotency/shop/{key}/release"), &[], Vec::new()).await.unwrap().status
                    == 204
            }
            "cli" => command(&cluster, 2, &["key", "release", "shop", key]).0 == 0,
            _ => {
                let headers =
                    [("content-type", "application/x-www-form-urlencoded"), ("sec-fetch-site", "same-origin")];
                let form = format!("account=shop&key={key}").into_bytes();
                api.send("POST", "/console/keys/free", &headers, form).await.unwrap().status < 400
            }
        };
        let [completed, resumed, lost] = ["completed", "resumed", "lost"].map(|name| format!("{way}-{name}"));
        let token = make_indeterminate(&api, &completed).await;
        call(&api, "complete", &completed, json!({ "token": token, "response": { "status": 201 } }))
            .await
            .expect_status(200);
        let token = make_indeterminate(&api, &resumed).await;
        call(&api, "extend", &resumed, json!({ "token": token, "lease_ms": 600_000 })).await.expect_status(200);
        make_indeterminate(&api, &lost).await;
        for (key, is_freed, retry) in [(&completed, false, 200), (&resumed, false, 409), (&lost, true, 201)] {
            assert_eq!(is_released(key).await, is_freed, "{key}");
            call(&api, "begin", key, json!({})).await.expect_status(retry);
        }
    }
    kill_and_restart(&mut cluster).await;
    cluster.assert_equal_state().await;
}
