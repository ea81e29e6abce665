//! Tests of idempotency keys: one attempt owns a key, and its response is kept byte for byte, whichever processes die
//! in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use onceward_tests::{
    client::{ApiClient, ApiResponse, NoResponse, RequestOutcome},
    cluster::Cluster,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const ACCOUNT: &str = "shop 1/ü";
const ACCOUNT_PATH: &str = "shop%201%2F%C3%BC";

fn begin(key: &str) -> Value {
    json!({ "account": ACCOUNT, "key": key, "fingerprint": "f" })
}

/// The body of a `begin` with added or replaced members.
fn begin_with(key: &str, members: Value) -> Value {
    let mut body = begin(key);
    for (name, value) in members.as_object().unwrap() {
        body[name] = value.clone();
    }
    body
}

/// The same with `takeover`.
fn taking_over(key: &str, mut members: Value) -> Value {
    members["on_lease_expiry"] = json!("takeover");
    begin_with(key, members)
}

fn complete(key: &str, token: u64, body: &str) -> Value {
    let response = json!({ "status": 201, "headers": { "Content-Type": "text/plain" }, "body": body });
    json!({ "account": ACCOUNT, "key": key, "token": token, "response": response })
}

fn owned(key: &str, token: u64) -> Value {
    json!({ "account": ACCOUNT, "key": key, "token": token })
}

async fn post(api: &ApiClient, call: &str, body: &Value) -> ApiResponse {
    try_post(api, call, body).await.unwrap_or_else(|error| panic!("{call} {body}: {error:?}"))
}

async fn try_post(api: &ApiClient, call: &str, body: &Value) -> Result<ApiResponse, NoResponse> {
    api.try_json("POST", &format!("/v1/idempotency/{call}"), body).await
}

async fn read(api: &ApiClient, key: &str) -> ApiResponse {
    api.get(&format!("/v1/idempotency/{ACCOUNT_PATH}/{key}")).await
}

#[track_caller]
fn token(answer: &ApiResponse) -> u64 {
    assert_eq!((answer.status, answer.json()["state"].as_str()), (201, Some("started")), "{answer:?}");
    answer.json()["token"].as_u64().unwrap_or_else(|| panic!("{answer:?}"))
}

#[track_caller]
fn expect_code(answer: &ApiResponse, status: u16, code: &str) {
    assert_eq!((answer.status, answer.json()["code"].as_str()), (status, Some(code)), "{answer:?}");
}

#[track_caller]
fn expect_replay(answer: &ApiResponse, body: &str) {
    assert_eq!((answer.status, answer.header("idempotent-replayed")), (200, Some("true")), "{answer:?}");
    let stored = json!({ "status": 201, "headers": { "Content-Type": "text/plain" }, "body": body });
    assert_eq!((&answer.json()["state"], &answer.json()["response"]), (&json!("completed"), &stored), "{answer:?}");
}

/// Retries a request until its response satisfies `wanted`.
async fn until<F: Future<Output = ApiResponse>>(
    what: &str,
    ask: impl Fn() -> F,
    wanted: impl Fn(&ApiResponse) -> bool,
) -> ApiResponse {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let answer = ask().await;
        if wanted(&answer) {
            return answer;
        }
        assert!(Instant::now() < deadline, "{what}: {answer:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_concurrent_begins_of_a_key_have_one_winner_and_identical_replays() {
    let cluster = Cluster::builder().start().await;
    let apis = Arc::new(cluster.apis());
    for round in 0..50 {
        let key = format!("race-{round}");
        let all = |key: String| {
            let mut calls = JoinSet::new();
            for n in 0..1_000 {
                let (apis, body) = (apis.clone(), begin(&key));
                calls.spawn(async move { post(&apis[n % apis.len()], "begin", &body).await });
            }
            calls.join_all()
        };
        let answers = all(key.clone()).await;
        let winners: Vec<&ApiResponse> = answers.iter().filter(|answer| answer.status == 201).collect();
        assert_eq!(winners.len(), 1, "round {round}: {winners:?}");
        for loser in answers.iter().filter(|answer| answer.status != 201) {
            expect_code(loser, 409, "in_progress");
            assert!(loser.header("retry-after").is_some_and(|wait| wait.parse::<u64>().is_ok_and(|wait| wait >= 1)));
        }
        let body = format!("answer {round}");
        post(&apis[round % 3], "complete", &complete(&key, token(winners[0]), &body)).await.expect_status(200);
        let replays: BTreeSet<String> = all(key)
            .await
            .iter()
            .map(|answer| {
                expect_replay(answer, &body);
                answer.body.clone()
            })
            .collect();
        assert_eq!(replays.len(), 1, "round {round}: byte for byte");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_begin_does_not_take_a_key_that_was_freed_even_after_a_kill() {
    let mut cluster = Cluster::builder().data_shards(1).start().await;
    let late = begin_with("k", json!({ "attempt_id": "a", "on_lease_expiry": "hold" }));
    let mut abandon = owned("k", token(&post(&cluster.api(2), "begin", &late).await));
    abandon["retire"] = json!(true);
    post(&cluster.api(2), "abandon", &abandon).await.expect_status(200);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    expect_code(&post(&cluster.api(1), "begin", &late).await, 409, "fenced");
    token(&post(&cluster.api(3), "begin", &begin("k")).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_documented_idempotency_response_is_returned_by_every_node() {
    let cluster = Cluster::builder().start().await;
    let apis = cluster.apis();
    let other = |n: usize| &apis[(n + 1) % apis.len()];
    for (n, api) in apis.iter().enumerate() {
        let key = format!("k{n}");
        let first = token(&post(api, "begin", &begin_with(&key, json!({ "attempt_id": "a" }))).await);
        let again = post(other(n), "begin", &begin_with(&key, json!({ "attempt_id": "a" }))).await;
        assert_eq!(token(&again), first, "a lost answer costs nothing");
        expect_code(&post(other(n), "begin", &begin(&key)).await, 409, "in_progress");
        expect_code(
            &post(api, "begin", &begin_with(&key, json!({ "fingerprint": "g" }))).await,
            422,
            "fingerprint_mismatch",
        );
        expect_code(&post(api, "complete", &complete(&key, first + 1, "no")).await, 409, "fenced");
        expect_code(&post(api, "abandon", &owned("never begun", first)).await, 409, "fenced");
        let mut extend = owned(&key, first);
        extend["lease_ms"] = json!(60_000);
        let extended = post(other(n), "extend", &extend).await.expect_status(200).json();
        assert!((50_000..=60_000).contains(&extended["lease_remaining_ms"].as_u64().unwrap()), "{extended}");
        let reading = read(other(n), &key).await.expect_status(200);
        assert_eq!(reading.json()["state"], "in_progress");
        assert!(!reading.body.contains("token"), "{reading:?}");

        post(api, "abandon", &owned(&key, first)).await.expect_status(200);
        read(other(n), &key).await.expect_status(404);
        let second = token(&post(other(n), "begin", &begin(&key)).await);
        assert!(second > first);
        let done = post(other(n), "complete", &complete(&key, second, "done")).await.expect_status(200);
        assert_eq!(done.json()["messages"], json!([]));
        assert_eq!(post(api, "complete", &complete(&key, second, "done")).await.expect_status(200).body, done.body);
        expect_code(&post(api, "complete", &complete(&key, second, "other")).await, 409, "already_completed");
        expect_code(&post(api, "abandon", &owned(&key, second)).await, 409, "already_completed");
        expect_code(&post(api, "complete", &complete(&key, first, "done")).await, 409, "fenced");
        for api in &apis {
            expect_replay(&post(api, "begin", &begin(&key)).await, "done");
            expect_replay(&post(api, "begin", &begin(&format!("\"{key}\""))).await, "done");
            expect_code(
                &post(api, "begin", &begin_with(&key, json!({ "fingerprint": "g" }))).await,
                422,
                "fingerprint_mismatch",
            );
            assert_eq!(read(api, &key).await.expect_status(200).json()["response"]["body"], "done");
        }
        let path = format!("/v1/idempotency/{ACCOUNT_PATH}/{key}");
        other(n).send("DELETE", &path, &[], Vec::new()).await.unwrap().expect_status(204);
        api.send("DELETE", &path, &[], Vec::new()).await.unwrap().expect_status(404);
        assert!(token(&post(api, "begin", &begin(&key)).await) > second);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_up_to_the_size_limit_replays_exactly_and_a_larger_one_leaves_the_key_held() {
    const BODY_MAX: usize = 256 << 10;
    let cluster = Cluster::builder().start().await;
    let response = |status: u16, headers: Value, body: &str, encoding: Option<&str>| {
        let mut response = json!({ "status": status, "headers": headers, "body": body });
        if let Some(encoding) = encoding {
            response["body_encoding"] = json!(encoding);
        }
        response
    };
    let wide: Value =
        (0..32).map(|n| (format!("X-{n}"), json!(["a", "ü", ""]))).collect::<serde_json::Map<_, _>>().into();
    let zeros = base64_of_zeros(BODY_MAX);
    let escapes = "\u{1}".repeat(BODY_MAX);
    let stored = [
        response(404, json!({ "Set-Cookie": ["a=1", "b=2"], "ETag": "\"x\"" }), "{\"a\": [1,  2]}\n", None),
        response(599, json!({}), "/wA=", Some("base64")),
        response(100, wide, "", None),
        response(200, json!({ "content-type": "application/octet-stream" }), &zeros, Some("base64")),
        response(200, json!({ "content-type": "text/plain" }), &escapes, None),
    ];
    for (n, stored) in stored.iter().enumerate() {
        let key = format!("k{n}");
        let token = token(&post(&cluster.api(1), "begin", &begin(&key)).await);
        let mut body = owned(&key, token);
        body["response"] = stored.clone();
        post(&cluster.api(2), "complete", &body).await.expect_status(200);
        for api in cluster.apis() {
            assert!(post(&api, "begin", &begin(&key)).await.expect_status(200).json()["response"] == *stored, "{n}");
            assert!(read(&api, &key).await.expect_status(200).json()["response"] == *stored, "{n}");
        }
    }
    let too_large = [
        response(200, json!({}), &"x".repeat(BODY_MAX + 1), None),
        response(200, json!({}), &base64_of_zeros(BODY_MAX + 1), Some("base64")),
        response(200, json!({ "X": "v".repeat(32 << 10) }), "", None),
        response(200, json!({}), &"x".repeat(8 << 20), None),
    ];
    for (n, response) in too_large.into_iter().enumerate() {
        let key = format!("large {n}");
        let token = token(&post(&cluster.api(1), "begin", &begin(&key)).await);
        let mut body = owned(&key, token);
        body["response"] = response;
        expect_code(&post(&cluster.api(1), "complete", &body).await, 413, "too_large");
        expect_code(&post(&cluster.api(2), "begin", &begin(&key)).await, 409, "in_progress");
        post(&cluster.api(3), "complete", &complete(&key, token, "smaller")).await.expect_status(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundreds_of_concurrent_large_replays_do_not_starve_other_requests() {
    let cluster = Cluster::builder().start().await;
    cluster.api(1).put_policy("wide", crate::plenty()).await.expect_status(201);
    let held = token(&post(&cluster.api(1), "begin", &begin("large")).await);
    let body = "x".repeat(256 << 10);
    post(&cluster.api(1), "complete", &complete("large", held, &body)).await.expect_status(200);
    let mut replays = JoinSet::new();
    for n in 0..300 {
        let (api, request) = (cluster.api(1 + n % 3), begin_with("large", json!({ "wait_ms": 5_000 })));
        replays.spawn(async move { post(&api, "begin", &request).await });
    }
    let (mut checks, mut whole) = (0, 0);
    while !replays.is_empty() {
        for api in cluster.apis() {
            api.check("wide", &format!("k{checks}")).await.expect_status(200);
            checks += 1;
        }
        while let Some(replay) = replays.try_join_next() {
            let replay = replay.unwrap();
            // A node without capacity for more large responses returns 503.
            if replay.status == 503 {
                assert!(replay.header("retry-after").is_some(), "{:?}", replay.headers);
            } else {
                assert!(replay.expect_status(200).json()["response"]["body"] == body.as_str());
                whole += 1;
            }
        }
    }
    println!("{whole} large replays beside {checks} checks");
    assert!(whole >= 100 && checks >= 3, "{whole} replays, {checks} checks");
}

/// This many zero bytes in base64.
fn base64_of_zeros(bytes: usize) -> String {
    let (whole, rest) = (bytes / 3, bytes % 3);
    let tail = ["", "AA==", "AAA="][rest];
    "AAAA".repeat(whole) + tail
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_begin_gets_the_result_or_takes_over_when_the_owner_dies() {
    // With five nodes, two have no replica of the shard. They wait in another way.
    for nodes in [3, 5] {
        let cluster = Cluster::builder().nodes(nodes).start().await;
        let wait = |key: &str| {
            let mut calls = JoinSet::new();
            for api in cluster.apis() {
                for _ in 0..8 {
                    let (api, body) = (api.clone(), taking_over(key, json!({ "wait_ms": 3_000, "lease_ms": 400 })));
                    calls.spawn(async move { post(&api, "begin", &body).await });
                }
            }
            calls
        };
        let held = token(&post(&cluster.api(1), "begin", &begin("done")).await);
        let waiting = wait("done");
        tokio::time::sleep(Duration::from_millis(500)).await;
        post(&cluster.api(2), "complete", &complete("done", held, "outcome")).await.expect_status(200);
        waiting.join_all().await.iter().for_each(|answer| expect_replay(answer, "outcome"));

        // Nobody completes the key, so the waiting calls get it one after the other, each with a greater token.
        let held = token(&post(&cluster.api(1), "begin", &taking_over("dead", json!({ "lease_ms": 300 }))).await);
        let began = Instant::now();
        let answers = wait("dead").join_all().await;
        let tokens: BTreeSet<u64> = answers.iter().filter(|answer| answer.status == 201).map(token).collect();
        let won = answers.iter().filter(|answer| answer.status == 201).count();
        assert!(tokens.len() == won && tokens.first() > Some(&held), "{tokens:?} after {held}");
        let turns = began.elapsed().as_millis() as usize / 400 + 1;
        assert!((2..=turns).contains(&won), "{won} took over in {:?}", began.elapsed());
        answers.iter().filter(|answer| answer.status != 201).for_each(|answer| expect_code(answer, 409, "in_progress"));

        // An abandoned key goes to the call that waits for it.
        let held = token(&post(&cluster.api(1), "begin", &begin("free")).await);
        let body = begin_with("free", json!({ "wait_ms": 8_000 }));
        let api = cluster.api(nodes);
        let waiting = tokio::spawn(async move { post(&api, "begin", &body).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        post(&cluster.api(2), "abandon", &owned("free", held)).await.expect_status(200);
        assert!(token(&waiting.await.unwrap()) > held);

        // A call whose wait times out gets `in_progress`.
        let impatient = begin_with("free", json!({ "wait_ms": 300 }));
        expect_code(&post(&cluster.api(1), "begin", &impatient).await, 409, "in_progress");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_get_a_response_when_the_leader_dies_and_do_not_block_shutdown() {
    let mut cluster = Cluster::builder().start().await;
    let held = token(&post(&cluster.api(1), "begin", &begin("k")).await);
    let shard = cluster.shard_of_account(ACCOUNT);
    let leader = cluster.leader_of_shard(shard).await;
    let survivors: Vec<u16> = cluster.ids().filter(|id| *id != leader).collect();
    let mut calls = JoinSet::new();
    for n in 0..16 {
        let (api, body) = (cluster.api(survivors[n % 2]), begin_with("k", json!({ "wait_ms": 8_000 })));
        calls.spawn(async move { post(&api, "begin", &body).await });
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.node(leader).kill();
    let api = cluster.api(survivors[0]);
    let done = until(
        "completing",
        || async { post(&api, "complete", &complete("k", held, "late")).await },
        |answer| {
            assert!(matches!(answer.status, 200 | 503 | 504), "{answer:?}");
            answer.status == 200
        },
    );
    done.await;
    calls.join_all().await.iter().for_each(|answer| expect_replay(answer, "late"));

    cluster.node(leader).start();
    cluster.wait_ready(leader).await;
    let body = begin_with("other", json!({ "wait_ms": 8_000 }));
    token(&post(&cluster.api(1), "begin", &body).await);
    let api = cluster.api(2);
    let waiting = tokio::spawn(async move { post(&api, "begin", &body).await });
    tokio::time::sleep(Duration::from_millis(300)).await;
    cluster.node(2).stop().await;
    expect_code(&waiting.await.unwrap(), 409, "in_progress");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_shard_still_expires_keys_and_marks_them_indeterminate() {
    let mut cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    let short = token(&post(&api, "begin", &begin_with("short", json!({ "ttl_ms": 1_000, "lease_ms": 60_000 }))).await);
    let dead = taking_over("dead", json!({ "lease_ms": 500, "ttl_ms": 1_000 }));
    token(&post(&api, "begin", &dead).await);
    let hold = begin_with("hold", json!({ "lease_ms": 500, "on_lease_expiry": "hold", "ttl_ms": 1_000 }));
    let late = token(&post(&api, "begin", &hold).await);
    let second =
        token(&post(&api, "begin", &begin_with("hold 2", json!({ "lease_ms": 500, "on_lease_expiry": "hold" }))).await);
    post(&api, "complete", &complete("short", short, "x")).await.expect_status(200);
    read(&api, "short").await.expect_status(200);

    // The shard gets only reads, and these don't advance its clock.
    for key in ["short", "dead"] {
        until(key, || read(&api, key), |answer| answer.status == 404).await;
    }
    let list = format!("/v1/idempotency/{ACCOUNT_PATH}?state=indeterminate");
    let listed = until(
        "the list",
        || async { api.get(&list).await.expect_status(200) },
        |answer| answer.json()["data"].as_array().is_some_and(|data| data.len() == 2),
    )
    .await
    .json();
    let keys: Vec<&str> = listed["data"].as_array().unwrap().iter().map(|item| item["key"].as_str().unwrap()).collect();
    assert_eq!((keys, &listed["done"]), (vec!["hold", "hold 2"], &json!(true)));
    assert_eq!(read(&cluster.api(2), "hold").await.json()["state"], "indeterminate");
    expect_code(&post(&api, "begin", &hold).await, 409, "indeterminate");

    // The keys survive a restart of all nodes, too. Then the late owner settles one of them, and a person settles the
    // other.
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    let api = cluster.api(3);
    let answer = until("begin", || post(&api, "begin", &hold), |answer| answer.status != 503).await;
    expect_code(&answer, 409, "indeterminate");
    post(&api, "complete", &complete("hold", late, "settled")).await.expect_status(200);
    expect_replay(&post(&api, "begin", &hold).await, "settled");
    let path = format!("/v1/idempotency/{ACCOUNT_PATH}/hold%202");
    api.send("DELETE", &path, &[], Vec::new()).await.unwrap().expect_status(204);
    expect_code(&post(&api, "complete", &complete("hold 2", second, "too late")).await, 409, "fenced");
    assert_eq!(api.get(&list).await.json()["data"], json!([]));
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zombie_is_fenced_after_a_takeover_and_changes_nothing() {
    let cluster = Cluster::builder().start().await;
    let api = cluster.api(1);
    let zombie = token(&post(&api, "begin", &taking_over("k", json!({ "lease_ms": 200 }))).await);
    tokio::time::sleep(Duration::from_millis(250)).await;
    let heir = post(&cluster.api(2), "begin", &taking_over("k", json!({ "wait_ms": 5_000 }))).await;
    assert!(token(&heir) > zombie);
    let mut extend = owned("k", zombie);
    extend["lease_ms"] = json!(1_000);
    expect_code(&post(&api, "complete", &complete("k", zombie, "zombie")).await, 409, "fenced");
    expect_code(&post(&api, "extend", &extend).await, 409, "fenced");
    expect_code(&post(&api, "abandon", &owned("k", zombie)).await, 409, "fenced");
    post(&api, "complete", &complete("k", token(&heir), "heir")).await.expect_status(200);
    expect_code(&post(&api, "complete", &complete("k", zombie, "zombie")).await, 409, "fenced");
    expect_replay(&post(&cluster.api(3), "begin", &begin("k")).await, "heir");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_every_call_is_refused_and_none_was_applied() {
    let mut cluster = Cluster::builder().start().await;
    let held = token(&post(&cluster.api(1), "begin", &begin("k")).await);
    let replayed = token(&post(&cluster.api(1), "begin", &begin("done")).await);
    post(&cluster.api(1), "complete", &complete("done", replayed, "x")).await.expect_status(200);
    let api = cluster.api(1);
    let waiter = {
        let (api, body) = (api.clone(), begin_with("k", json!({ "wait_ms": 3_000 })));
        tokio::spawn(async move { post(&api, "begin", &body).await })
    };
    tokio::time::sleep(Duration::from_millis(200)).await;
    cluster.node(2).kill();
    cluster.node(3).kill();
    let deadline = Instant::now() + Duration::from_secs(20);
    while api.is_ready().await {
        assert!(Instant::now() < deadline, "node 1 still says that it is ready");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let mut extend = owned("k", held);
    extend["lease_ms"] = json!(1_000);
    let calls = [
        ("begin", begin("new")),
        ("begin", begin("done")),
        ("begin", begin_with("k", json!({ "wait_ms": 300 }))),
        ("complete", complete("k", held, "x")),
        ("abandon", owned("k", held)),
        ("extend", extend),
    ];
    let refused = async |method: &str, path: &str, body: Vec<u8>| {
        let headers = [("content-type", "application/json"), ("onceward-timeout-ms", "300")];
        let answer = api.send(method, path, &headers, body).await.unwrap();
        expect_code(&answer, 503, "unavailable");
        assert!(answer.header("retry-after").is_some(), "{answer:?}");
    };
    for (call, body) in &calls {
        refused("POST", &format!("/v1/idempotency/{call}"), body.to_string().into_bytes()).await;
    }
    let path = format!("/v1/idempotency/{ACCOUNT_PATH}/k");
    refused("GET", &path, Vec::new()).await;
    refused("GET", &format!("/v1/idempotency/{ACCOUNT_PATH}"), Vec::new()).await;
    refused("DELETE", &path, Vec::new()).await;
    // The waiter gets 503, because the state that it saw before the wait may have changed.
    expect_code(&waiter.await.unwrap(), 503, "unavailable");
    cluster.node(2).start();
    cluster.node(3).start();
    cluster.wait_all_ready().await;
    let api = cluster.api(2);
    until("the cluster", || read(&api, "new"), |answer| answer.status == 404).await;
    assert_eq!(read(&api, "k").await.expect_status(200).json()["state"], "in_progress");
    post(&api, "complete", &complete("k", held, "x")).await.expect_status(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_settles_an_indeterminate_key_once_and_every_retry_replays_it() {
    let cluster = Cluster::builder().start().await;
    let (one, two, three) = (cluster.api(1), cluster.api(2), cluster.api(3));
    let settle = |key: &str, body: &str| {
        let mut settle = complete(key, 0, body);
        settle.as_object_mut().unwrap().remove("token");
        settle
    };
    expect_code(&post(&one, "settle", &settle("nobody's", "x")).await, 404, "not_found");
    token(&post(&one, "begin", &begin("held")).await);
    expect_code(&post(&two, "settle", &settle("held", "x")).await, 409, "in_progress");

    let hold = begin_with("k", json!({ "on_lease_expiry": "hold", "lease_ms": 100 }));
    let owner = token(&post(&one, "begin", &hold).await);
    let retry = begin("k");
    let is_indeterminate = |answer: &ApiResponse| answer.json()["code"] == "indeterminate";
    until("it is indeterminate", || post(&two, "begin", &retry), is_indeterminate).await;
    let first = post(&three, "settle", &settle("k", "done by hand")).await.expect_status(200).json();
    assert_eq!(first["state"], "completed");
    for api in [&one, &two, &three] {
        assert_eq!(post(api, "settle", &settle("k", "done by hand")).await.expect_status(200).json(), first);
        expect_code(&post(api, "settle", &settle("k", "otherwise")).await, 409, "already_completed");
        expect_replay(&post(api, "begin", &retry).await, "done by hand");
        let other = begin_with("k", json!({ "fingerprint": "g" }));
        expect_code(&post(api, "begin", &other).await, 422, "fingerprint_mismatch");
        // The late owner gets the same response as if it had completed the key itself.
        post(api, "complete", &complete("k", owner, "done by hand")).await.expect_status(200);
        expect_code(&post(api, "complete", &complete("k", owner, "late")).await, 409, "already_completed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operation_paths_are_not_accounts_but_an_account_may_have_an_operations_name() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    for name in ["begin", "complete", "abandon", "extend", "settle"] {
        post(&api, "begin", &begin_with("k", json!({ "account": name }))).await.expect_status(201);
        let refused = api.get(&format!("/v1/idempotency/{name}")).await;
        expect_code(&refused, 405, "method_not_allowed");
        assert_eq!(refused.header("allow"), Some("POST"), "{refused:?}");
        let encoded = format!("%{:x}{}", name.as_bytes()[0], &name[1..]);
        let list = api.get(&format!("/v1/idempotency/{encoded}")).await.expect_status(200).json();
        assert_eq!(list["data"][0]["key"], "k", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accounts_cannot_see_probe_or_disturb_each_other() {
    let secret = |name: &str| format!("secret-of-{name}-0123456789");
    let tokens: Vec<toml::Value> =
        [("admin", "admin", None), ("all", "service", None), ("a", "service", Some("a")), ("b", "service", Some("b"))]
            .into_iter()
            .map(|(name, role, account)| {
                let mut token = toml::Table::new();
                token.insert("name".into(), name.into());
                token.insert("secret".into(), secret(name).into());
                token.insert("role".into(), role.into());
                if let Some(account) = account {
                    token.insert("account".into(), account.into());
                }
                token.into()
            })
            .collect();
    let cluster = Cluster::builder().set("auth.tokens", tokens).start().await;
    let api = cluster.api(1);
    let call = async |who: &str, method: &str, path: &str, body: Option<Value>| {
        let authorization = format!("Bearer {}", secret(who));
        let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        api.send(method, path, &headers, body).await.unwrap()
    };
    let begin = |account: &str, key: &str| Some(json!({ "account": account, "key": key, "fingerprint": "f" }));
    let ready = Instant::now() + Duration::from_secs(20);
    let first = loop {
        let answer = call("a", "POST", "/v1/idempotency/begin", begin("a", "k")).await;
        if answer.status == 201 {
            break token(&answer);
        }
        assert!(answer.status == 503 && Instant::now() < ready, "{answer:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    // The same key of another account is another key.
    token(&call("b", "POST", "/v1/idempotency/begin", begin("b", "k")).await);
    // The response is the same whether the key exists or not.
    let forbidden = async |key: &str| {
        let mut answers = BTreeSet::new();
        let owned = json!({ "account": "a", "key": key, "token": first });
        let with = |name: &str, value: Value| {
            let mut body = owned.clone();
            body[name] = value;
            Some(body)
        };
        let calls = [
            ("POST", "/v1/idempotency/begin".to_owned(), begin("a", key)),
            ("POST", "/v1/idempotency/complete".to_owned(), with("response", json!({ "status": 200 }))),
            ("POST", "/v1/idempotency/abandon".to_owned(), Some(owned.clone())),
            ("POST", "/v1/idempotency/extend".to_owned(), with("lease_ms", json!(1_000))),
            ("GET", format!("/v1/idempotency/a/{key}"), None),
            ("GET", "/v1/idempotency/a".to_owned(), None),
            ("DELETE", format!("/v1/idempotency/a/{key}"), None),
        ];
        for (method, path, body) in calls {
            let answer = call("b", method, &path, body).await;
            expect_code(&answer, 403, "forbidden");
            answers.insert((method, path.replace(key, "KEY"), answer.body));
        }
        answers
    };
    assert_eq!(forbidden("k").await, forbidden("nothing").await);
    call("a", "DELETE", "/v1/idempotency/a/k", None).await.expect_status(403);
    call("all", "DELETE", "/v1/idempotency/a/k", None).await.expect_status(403);
    assert_eq!(call("all", "GET", "/v1/idempotency/a/k", None).await.expect_status(200).json()["state"], "in_progress");
    let done = json!({ "account": "a", "key": "k", "token": first, "response": { "status": 200 } });
    call("a", "POST", "/v1/idempotency/complete", Some(done)).await.expect_status(200);
    assert_eq!(call("b", "GET", "/v1/idempotency/b/k", None).await.expect_status(200).json()["state"], "in_progress");
    call("admin", "DELETE", "/v1/idempotency/a/k", None).await.expect_status(204);
}

/// The observations that the clients of the kill test have made of one key.
#[derive(Default)]
struct KeyObservations {
    /// For each token, the interval in which the attempt certainly had its lease, unless it ended the lease itself.
    leases: Vec<ObservedLease>,
    /// The acknowledged bodies by token.
    completed: BTreeMap<u64, String>,
    /// The tokens of the completions whose outcome is unknown.
    unknown: BTreeSet<u64>,
}

#[derive(Debug, Clone)]
struct ObservedLease {
    token: u64,
    asked: Instant,
    answered: Instant,
    /// The earliest possible end of the lease. It really ends later, because it begins with the log entry.
    until: Instant,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_9_of_all_nodes_ten_times_under_load_loses_no_completion_and_never_shares_a_key() {
    const WORKERS: u64 = 24;
    const LEASE: Duration = Duration::from_millis(400);
    let mut cluster = Cluster::builder().start().await;
    let seen: Arc<std::sync::Mutex<BTreeMap<String, KeyObservations>>> = Arc::default();
    let fresh = Arc::new(AtomicU64::new(0));
    for round in 0..10_u64 {
        let stop = Arc::new(AtomicBool::new(false));
        let mut workers = JoinSet::new();
        for worker in 0..WORKERS {
            let (apis, seen, fresh, stop) = (cluster.apis(), seen.clone(), fresh.clone(), stop.clone());
            workers.spawn(async move {
                for n in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    // Half of the workers compete for a few keys, and their attempts often die. The others create new
                    // keys.
                    let contended = worker % 2 == 0;
                    let key = match contended {
                        true => format!("c{}", (worker / 2 + n) % 48),
                        false => format!("n{}", fresh.fetch_add(1, Ordering::Relaxed)),
                    };
                    let api = &apis[(worker + n) as usize % apis.len()];
                    work(api, &key, LEASE, contended, &seen).await;
                }
            });
        }
        tokio::time::sleep(Duration::from_millis(900 + 67 * round)).await;
        cluster.kill_all();
        stop.store(true, Ordering::Relaxed);
        workers.join_all().await;
        cluster.start_all();
        cluster.wait_all_ready().await;
    }
    let api = cluster.api(1);
    until("the cluster", || read(&api, "never"), |answer| answer.status == 404).await;
    let seen = std::mem::take(&mut *seen.lock().unwrap());
    let (mut completions, mut takeovers, mut unknown, mut came_true) = (0, 0, 0, 0);
    for (key, seen) in &seen {
        assert_one_owner(key, seen);
        takeovers += usize::from(seen.leases.len() > 1);
        assert!(seen.completed.len() <= 1, "{key} was completed twice: {:?}", seen.completed);
        let Some((token, body)) = seen.completed.iter().next() else {
            unknown += seen.unknown.len();
            came_true += usize::from(has_unknown_outcome(&api, key, seen).await);
            continue;
        };
        completions += 1;
        assert!(
            seen.leases.iter().all(|held| held.token <= *token),
            "{key}: {token} completed, then {:?}",
            seen.leases
        );
        expect_replay(&post(&api, "begin", &begin(key)).await, body);
    }
    println!(
        "{} keys, {completions} acknowledged completions, {takeovers} keys taken over, {unknown} completions unknown, of \
         which {came_true} were applied",
        seen.len()
    );
    assert!(completions > 100 && takeovers > 0 && unknown > 0, "the load was no load");
    cluster.assert_equal_state().await;
}

/// Returns whether a key without an acknowledged completion was completed by a call whose outcome was unknown. It can
/// have no other completion, because a refused one is never applied.
async fn has_unknown_outcome(api: &ApiClient, key: &str, seen: &KeyObservations) -> bool {
    let body = begin(key);
    let answer = until("begin", || post(api, "begin", &body), |answer| answer.status != 503).await;
    if answer.status != 200 {
        assert!(matches!(answer.status, 201 | 409), "{answer:?}");
        return false;
    }
    let possible: Vec<Value> = seen.unknown.iter().map(|token| json!(work_body(key, *token))).collect();
    let found = &answer.json()["response"]["body"];
    assert!(possible.contains(found), "{key} has the outcome {found}, unknown are {possible:?}, {:?}", seen.leases);
    true
}

/// The body with which an attempt completes its key.
fn work_body(key: &str, token: u64) -> String {
    format!("{key} by {token}")
}

/// One attempt at a key. With `often_dies`, three of four attempts don't complete it.
async fn work(
    api: &ApiClient,
    key: &str,
    lease: Duration,
    often_dies: bool,
    seen: &std::sync::Mutex<BTreeMap<String, KeyObservations>>,
) {
    let asked = Instant::now();
    let body = taking_over(key, json!({ "lease_ms": lease.as_millis() as u64 }));
    let answer = try_post(api, "begin", &body).await;
    match RequestOutcome::of(&answer) {
        RequestOutcome::NotApplied | RequestOutcome::Unknown => {
            return tokio::time::sleep(Duration::from_millis(10)).await;
        }
        RequestOutcome::Other(409) => return tokio::time::sleep(Duration::from_millis(10)).await,
        RequestOutcome::Done => {}
        other => panic!("{other:?}: {answer:?}"),
    }
    let answer = answer.unwrap();
    if answer.status == 200 {
        return;
    }
    let held = ObservedLease { token: token(&answer), asked, answered: Instant::now(), until: asked + lease };
    let token = held.token;
    seen.lock().unwrap().entry(key.to_owned()).or_default().leases.push(held);
    if often_dies && !token.is_multiple_of(4) {
        return;
    }
    let body = work_body(key, token);
    let ending = Instant::now();
    let answer = try_post(api, "complete", &complete(key, token, &body)).await;
    let mut seen = seen.lock().unwrap();
    let seen = seen.get_mut(key).unwrap();
    if let Some(held) = seen.leases.iter_mut().find(|held| held.token == token) {
        held.until = held.until.min(ending);
    }
    match RequestOutcome::of(&answer) {
        RequestOutcome::Done => drop(seen.completed.insert(token, body)),
        RequestOutcome::Unknown => drop(seen.unknown.insert(token)),
        RequestOutcome::NotApplied | RequestOutcome::Other(409) => {}
        other => panic!("{other:?}: {answer:?}"),
    }
}

/// Checks that no other attempt was let in while one certainly had its lease, and that tokens grow with time.
fn assert_one_owner(key: &str, seen: &KeyObservations) {
    for held in &seen.leases {
        for other in seen.leases.iter().filter(|other| other.token != held.token) {
            let within = held.answered < other.asked && other.answered < held.until;
            assert!(!within, "two owners of {key}: {held:?} and {other:?}");
            assert!(held.answered >= other.asked || held.token < other.token, "{key}: {held:?} then {other:?}");
        }
    }
    let tokens: BTreeSet<u64> = seen.leases.iter().map(|held| held.token).collect();
    assert_eq!(tokens.len(), seen.leases.len(), "a token of {key} was given out twice: {:?}", seen.leases);
}
