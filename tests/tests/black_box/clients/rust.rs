//! Tests of the Rust client's calls, and of its README.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    error::Error,
    future::pending,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use axum::{
    Extension, Json, Router,
    body::Bytes,
    extract::Request,
    http::{HeaderMap, StatusCode, Uri, request::Parts},
    middleware::{Next, from_fn},
    response::{AppendHeaders, IntoResponse, Response},
    routing::{get, post},
};
use futures::future::join_all;
use http_body_util::Full;
use onceward_client::{
    Limit, OnceError, OnceOptions, Onceward, Outcome, Webhook, WebhookError,
    middleware::{Attempt, Idempotency, RateLimit},
    send_once,
};
use onceward_tests::{client::ApiClient, cluster::Cluster};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::Notify};

use super::{eventually, rust_leases, urls};

const README: &str = include_str!("../../../../crates/client/README.md");
pub const DEADLINE: Duration = Duration::from_secs(30);

type Scripted = (u16, &'static [(&'static str, &'static str)], &'static str);
type Requests = Arc<Mutex<Vec<(Uri, HeaderMap, Bytes)>>>;

pub async fn serve(app: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app.into_make_service_with_connect_info::<SocketAddr>()).await });
    url
}

/// Starts a server that returns `answers` in turn, repeats the last one, and records the requests. Probes don't count.
pub async fn scripted_server(answers: Vec<Scripted>) -> (String, Requests) {
    let requests = Requests::default();
    let seen = requests.clone();
    let handler = async move |uri: Uri, headers: HeaderMap, body: Bytes| {
        let mut seen = seen.lock().unwrap();
        let (status, own_headers, answer) = answers[seen.len().min(answers.len() - 1)];
        seen.push((uri, headers, body));
        (StatusCode::from_u16(status).unwrap(), AppendHeaders(own_headers.iter().copied()), answer).into_response()
    };
    (serve(Router::new().route("/livez", get(async || ())).fallback(handler)).await, requests)
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

async fn never<T>() -> Result<T, &'static str> {
    Err("the work ran again")
}

/// Returns the README's Rust blocks, and asserts that these tests contain all their lines, except those of the fake
/// cluster and those that name the nodes.
fn readme_blocks() -> Vec<&'static str> {
    let blocks: Vec<&str> = README.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let own = [include_str!("rust.rs"), include_str!("readme_of_client.rs"), include_str!("rust_leases.rs")].concat();
    let run: Vec<&str> = own.lines().map(str::trim).collect();
    for line in blocks[..blocks.len() - 1]
        .iter()
        .flat_map(|block| block.lines())
        .filter(|line| !line.contains("localhost:4001"))
    {
        assert!(run.contains(&line.trim()), "{line} does not run here");
    }
    blocks
}

#[derive(Clone)]
struct User {
    id: String,
}

async fn one_route_has_a_limit_and_keys_for_the_authenticated_user(onceward: Onceward) {
    async fn authenticate(mut request: Request, next: Next) -> Response {
        let id = request.headers()["authorization"].to_str().unwrap().to_owned();
        request.extensions_mut().insert(User { id });
        next.run(request).await
    }
    let (export, report) = (async || onceward_client::new_id(), async || onceward_client::new_id());
    let user = |head: &Parts| Some(head.extensions.get::<User>()?.id.clone());
    let limit = RateLimit::new(&onceward, "2/hour").scope("exports").key(user);
    let limit = limit.refusal(|_, decision| Json(json!({ "error": "slow down", "limit": decision.limit })));
    let export = post(export).route_layer(limit).route_layer(Idempotency::new(&onceward, user));
    let app = Router::new().route("/exports", export).route("/reports", post(report)).layer(from_fn(authenticate));

    let app = ApiClient::new(serve(app).await);
    let send = async |path, user, key| {
        app.send("POST", path, &[("authorization", user), ("idempotency-key", key)], Vec::new()).await.unwrap()
    };
    let first = send("/exports", "eve", "1").await.expect_status(200);
    assert_eq!(send("/exports", "eve", "1").await.body, first.body);
    send("/exports", "eve", "2").await.expect_status(200);
    let refused = send("/exports", "eve", "3").await.expect_status(429);
    assert!(refused.json() == json!({ "error": "slow down", "limit": 2 }) && refused.header("retry-after").is_some());
    for (path, user) in [("/exports", "fred"), ("/reports", "eve")] {
        assert_ne!(send(path, user, "1").await.expect_status(200).body, first.body);
    }
}

async fn a_key_has_the_address_behind_a_proxy(onceward: Onceward) -> Result<(), Box<dyn Error>> {
    let onceward = onceward.with_proxies(1)?;
    let login = RateLimit::new(&onceward, "5/15min").scope("login").counts([401]);
    let login = login.key(move |head| Some(format!("{} {}", onceward.client_address(head)?, head.uri.path())));

    let app = ApiClient::new(serve(Router::new().fallback(async || StatusCode::UNAUTHORIZED).layer(login)).await);
    let guesses = [("203.0.113.9", 401); 5].into_iter();
    for (address, status) in guesses.chain([("198.51.100.66, 203.0.113.9", 429), ("192.0.2.1", 401), ("unknown", 503)])
    {
        let response = app.send("POST", "/login/ann", &[("x-forwarded-for", address)], Vec::new()).await;
        response.unwrap().expect_status(status);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_for_rust_does_what_its_readme_says() -> Result<(), Box<dyn Error>> {
    let blocks = readme_blocks();
    assert!(blocks[0].lines().count() <= 10 && blocks[1..3].iter().all(|block| block.lines().count() <= 3));
    let cluster = Cluster::builder().start().await;
    let nodes = urls(&cluster);
    let mut admitted = Vec::new();
    include!("readme_of_client.rs");

    let app = Router::new().route("/", post(async || onceward_client::new_id()));
    let app = {
        use onceward_client::{Onceward, middleware::RateLimit};
        let onceward = Onceward::new(urls(&cluster))?;
        let app = app.layer(RateLimit::new(&onceward, "100/minute"));
        app.fallback(async || StatusCode::NOT_FOUND)
    };
    let app = {
        use onceward_client::{Onceward, middleware::Idempotency};
        let onceward = Onceward::new(urls(&cluster))?;
        let app = app.layer(Idempotency::new(&onceward, |head| Some(head.extensions.get::<User>()?.id.clone())));
        ApiClient::new(serve(app.layer(Extension(User { id: "ann".to_owned() }))).await)
    };
    let pay = async || app.send("POST", "/", &[("idempotency-key", "k")], Vec::new()).await.unwrap().expect_status(200);
    let (first, retry) = (pay().await, pay().await);
    assert_eq!((first.header("ratelimit-limit"), &first.body), (Some("100"), &retry.body));
    one_route_has_a_limit_and_keys_for_the_authenticated_user(Onceward::new(urls(&cluster))?).await;
    a_key_has_the_address_behind_a_proxy(Onceward::new(urls(&cluster))?).await?;

    a_webhook_is_verified_and_handled_once(Onceward::new(urls(&cluster))?).await
}

async fn a_webhook_is_verified_and_handled_once(onceward: Onceward) -> Result<(), Box<dyn Error>> {
    let (secret, body, events) =
        ("whsec_aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", br#"{"order": 17}"#.to_vec(), Mutex::new(Vec::new()));
    let signed = |secret: &str, age_s: u64| {
        let at_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - age_s;
        let signature = standardwebhooks::Webhook::new(secret).unwrap().sign("msg_1", at_s as i64, &body).unwrap();
        let values = [("id", "msg_1".to_owned()), ("timestamp", at_s.to_string()), ("signature", signature)];
        HeaderMap::from_iter(
            values.map(|(name, value)| (format!("webhook-{name}").parse().unwrap(), value.parse().unwrap())),
        )
    };
    let fail = async |_: Value| Err("it ran");
    for headers in [signed("whsec_bbbb", 0), signed(secret, 400), HeaderMap::new()] {
        let refused = onceward.handle_webhook("billing", Webhook::new(&[secret], &headers, &body), fail).await;
        assert!(matches!(refused, Err(WebhookError::Unverified(_))), "{refused:?}");
    }
    let headers = signed(secret, 0);
    let failed = onceward.handle_webhook("billing", Webhook::new(&["whsec_bbbb", secret], &headers, &body), fail).await;
    assert!(matches!(failed, Err(WebhookError::Handler("it ran"))), "{failed:?}");
    let slow = async |_: Value| renewed(&onceward, "slow/msg_1").await;
    onceward
        .handle_webhook("slow", Webhook::new(&[secret], &headers, &body).lease(Duration::from_secs(2)), slow)
        .await?;
    let fulfil = async |event: Value| {
        events.lock().unwrap().push(event);
        Ok::<_, Infallible>(())
    };
    let copies = (0..8).map(async |_| {
        let is_new = onceward.handle_webhook("billing", Webhook::new(&[secret], &headers, &body), fulfil).await?;
        Ok::<_, WebhookError<_>>(u8::from(is_new))
    });
    assert_eq!(join_all(copies).await.into_iter().sum::<Result<u8, _>>()?, 1);
    assert_eq!(*events.lock().unwrap(), [json!({ "order": 17 })]);
    Ok(())
}

/// Waits until the lease of this key has been renewed.
async fn renewed(onceward: &Onceward, key: &str) -> Result<(), Infallible> {
    let end = async || {
        let record = onceward.request(reqwest::Method::GET, &format!("/v1/idempotency/{key}"), None).await.unwrap();
        record.parse::<Value>().unwrap()["lease_expires_at"].as_str().map(str::to_owned)
    };
    let first = end().await;
    super::eventually("the lease is renewed", async || (end().await > first).then_some(Ok(()))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn once_renews_its_lease_and_may_take_a_key_over() {
    let cluster = Cluster::builder().start().await;
    let onceward = Onceward::new(urls(&cluster)).unwrap().with_deadline(DEADLINE);
    let mut options = onceward_client::OnceOptions::default();
    (options.lease, options.on_lease_expiry) = (Duration::from_secs(2), onceward_client::OnLeaseExpiry::Takeover);
    onceward.once_outcome("ann", "task", &options, never::<()>).await.unwrap_err();
    let outcome = onceward.once_outcome("ann", "task", &options, || renewed(&onceward, "ann/task")).await;
    assert!(!outcome.unwrap().replayed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_support_costs_plans_and_leases_and_messages_support_ids() {
    let cluster = Cluster::builder().start().await;
    let (busy, _) = scripted_server(vec![(503, &[("retry-after", "3600")], "")]).await;
    let onceward = Onceward::new([busy].into_iter().chain(urls(&cluster))).unwrap().with_deadline(DEADLINE);
    let limits = [Limit::new("100 per day", "ann"), Limit::new("5/hour", "ann").cost(3)];
    let first = onceward.check_all(&limits, None).await.unwrap();
    assert_eq!((first.allowed, first.limit, first.remaining), (true, 5, 2));
    assert!(first.reset_after > Duration::from_secs(3_000) && first.headers["ratelimit-limit"] == "5");
    let second = onceward.check_all(&limits, None).await.unwrap();
    let remaining: Vec<_> = second.results.iter().map(|result| result.remaining).collect();
    assert_eq!((second.allowed, remaining), (false, vec![99, 2]));

    let error = onceward.put_policy("api?x", &json!({ "rate": "1/s" })).await.unwrap_err();
    assert!(error.to_string().contains("a-z"), "{error}");
    cluster.api(1).create_app("shop").await;
    onceward.publish("shop/msg?", "order.paid", "order-1", &json!({})).await.unwrap();
    cluster.api(2).get("/api/v1/app/shop%2Fmsg%3F/msg/order-1").await.expect_status(200);
    let id = onceward.publish_message("shop", "order.paid", "order-1", &json!({})).await.unwrap();
    assert_eq!(cluster.api(2).get(&format!("/api/v1/app/shop/msg/{id}")).await.json()["eventId"], "order-1");
    concurrent_checks_admit_exactly_the_limit(&onceward).await;
    rust_leases::run_all(&onceward, cluster.api(1)).await;
}

/// The checks share batches, in which only the invalid ones fail. Their ids keep a retry from counting twice.
async fn concurrent_checks_admit_exactly_the_limit(onceward: &Onceward) {
    let policy =
        json!({ "rate": "1/day", "burst": 50, "on_unavailable": "deny", "timeout_ms": 2_000, "escrow": "off" });
    onceward.put_policy("crowd", &policy).await.unwrap();
    let kinds = [("crowd", "ann"), ("unknown", "ann"), ("crowd", "")];
    let check = async |n: usize| match onceward.check_request(kinds[n % 3].0, kinds[n % 3].1, &n.to_string()).await {
        Ok(decision) => {
            assert_eq!(decision.headers["ratelimit-remaining"], decision.remaining.to_string());
            if decision.allowed { 200 } else { 429 }
        }
        Err(onceward_client::Error::Refused { status, .. }) => status,
        Err(error) => panic!("{error}"),
    };
    let statuses = join_all((0..600).map(check)).await;
    let count = |status| statuses.iter().filter(|other| **other == status).count();
    assert_eq!([200, 429, 404, 400].map(count), [50, 150, 200, 200]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batched_keys_each_get_their_own_result_even_if_it_is_large() {
    let cluster = Cluster::builder().start().await;
    let onceward = Onceward::new(urls(&cluster)).unwrap().with_deadline(DEADLINE);
    let result = |key: usize| format!("result {key}").repeat(if key.is_multiple_of(20) { 3_000 } else { 1 });
    let expected: Vec<_> = (0..200).map(result).collect();
    let first =
        async |key: usize| onceward.once("ann", &key.to_string(), async || Ok::<_, &str>(result(key))).await.unwrap();
    assert_eq!(join_all((0..200).map(first)).await, expected);
    let replay = async |key: usize| onceward.once("ann", &key.to_string(), never::<String>).await.unwrap();
    assert_eq!(join_all((0..200).map(replay)).await, expected);
}

#[tokio::test]
async fn a_check_has_a_request_id_only_if_the_caller_gives_one() {
    let (url, requests) = scripted_server(vec![(200, &[], r#"{"results": [{"allowed": true}]}"#)]).await;
    let onceward = Onceward::new([url]).unwrap();
    onceward.check("api", "ann").await.unwrap();
    onceward.check_request("api", "ann", "r1").await.unwrap();
    let id = |(.., body): &(Uri, HeaderMap, Bytes)| serde_json::from_slice::<Value>(body).unwrap()["request_id"].take();
    assert_eq!(requests.lock().unwrap().iter().map(id).collect::<Value>(), json!([null, "r1"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn once_returns_the_same_value_to_all_callers_and_never_reruns_finished_work() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Receipt {
        #[serde(skip)]
        unstored: u8,
    }
    let cluster = Cluster::builder().start().await;
    let (onceward, options) = (Onceward::new(urls(&cluster)).unwrap().with_deadline(DEADLINE), OnceOptions::default());
    let first = onceward.once_outcome("ann", "k", &options, async || Ok::<_, &str>(Receipt { unstored: 1 })).await;
    assert_eq!(first.unwrap(), Outcome { value: Receipt { unstored: 0 }, replayed: false });
    let replay = onceward.once_outcome("ann", "k", &options, never).await;
    assert_eq!(replay.unwrap(), Outcome { value: Receipt { unstored: 0 }, replayed: true });

    let code = |error: OnceError<&str>| match error {
        OnceError::Onceward(onceward_client::Error::Refused { code, .. }) => code,
        other => panic!("{other}"),
    };
    let no_json = onceward.once("ann", "no-json", async || Ok(BTreeMap::from([((1, 2), 3)]))).await;
    assert_eq!(code(no_json.unwrap_err()), "not_json");
    let large = onceward.once("ann", "large", async || Ok("x".repeat(300_000))).await;
    assert_eq!(code(large.unwrap_err()), "answer_not_kept");
    for key in ["no-json", "large"] {
        assert_eq!(code(onceward.once("ann", key, never::<Value>).await.unwrap_err()), "answer_not_kept");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_once_future_leaves_no_key_in_progress() {
    let cluster = Cluster::builder().start().await;
    for (operation, left) in [("begin", json!(null)), ("complete", json!("completed"))] {
        // The first `begin` stalls after it has reached the node, and the first completion before that.
        let (node, stalled, is_first) = (cluster.api(1), Arc::new(Notify::new()), Arc::new(Mutex::new(true)));
        let stalls = stalled.clone();
        let relay = async move |uri: Uri, body: Bytes| {
            let pass = || node.send("POST", uri.path(), &[("content-type", "application/json")], body.to_vec());
            if uri.path().ends_with(operation) && std::mem::take(&mut *is_first.lock().unwrap()) {
                if operation == "begin" {
                    pass().await.unwrap().expect_status(201);
                }
                stalls.notify_one();
                pending::<()>().await;
            }
            let answer = pass().await.unwrap();
            (StatusCode::from_u16(answer.status).unwrap(), answer.body)
        };
        let onceward = Onceward::new([serve(Router::new().fallback(relay)).await]).unwrap().with_deadline(DEADLINE);
        tokio::select! {
            ended = onceward.once("ann", operation, async || Ok::<_, &str>(1)) => panic!("{ended:?}"),
            () = stalled.notified() => {}
        }
        let state =
            async || cluster.api(2).get(&format!("/v1/idempotency/ann/{operation}")).await.json()["state"].take();
        eventually(&format!("the key is {left}"), async || (state().await == left).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_in_a_rust_handler_accepts_what_a_node_accepts() {
    let cluster = Cluster::builder().start().await;
    let (node, onceward) = (cluster.api(1), Onceward::new(urls(&cluster)).unwrap().with_deadline(DEADLINE));
    let event = |event_type: &str, payload: Value| json!({ "eventType": event_type, "payload": payload });
    let nested = |depth| event("paid", json!({ "[{": (2..depth).fold(json!([]), |inner, _| json!([inner])) }));
    let sized = |bytes: usize| event("paid", json!({ "a": "x".repeat(bytes - r#"{"a":""}"#.len()) }));
    let mut cases = vec![vec![sized(8); 16], vec![sized(8); 17], vec![sized(1 << 19); 2]];
    cases.extend([vec![sized(1 << 19), sized((1 << 19) + 1)], vec![sized(8), event("paid", json!([]))]]);
    cases.extend([128, 129].map(|depth| vec![nested(depth)]));
    let types = ["", "no type", "é", "A-z_0.9", &"a".repeat(256), &"a".repeat(257)];
    cases.extend(types.map(|event_type| vec![event(event_type, json!({}))]));
    node.create_app("direct").await;
    for (number, events) in cases.into_iter().enumerate() {
        let (key, account) = (number.to_string(), format!("account-{number}"));
        let call = async |operation: &str, mut body: Value| {
            (body["account"], body["key"]) = ("direct".into(), key.as_str().into());
            onceward.request(reqwest::Method::POST, &format!("/v1/idempotency/{operation}"), Some(&body)).await.unwrap()
        };
        let token = call("begin", json!({ "fingerprint": "-" })).await.parse::<Value>().unwrap()["token"].take();
        let direct =
            call("complete", json!({ "token": token, "response": { "status": 200 }, "messages": events })).await;
        let expected = if direct.status == 200 { (200, events.len()) } else { (500, 0) };

        let careless = async move |Extension(attempt): Extension<Attempt>| {
            for event in events {
                let _ = attempt.publish(event["eventType"].as_str().unwrap(), &event["payload"]);
            }
        };
        let messages = format!("/api/v1/app/{account}/msg?with_content=false");
        let layer = Idempotency::new(&onceward, move |_| Some(account.clone()));
        let url = serve(Router::new().fallback(careless).layer(layer)).await;
        let status = http().post(url).header("idempotency-key", key).send().await.unwrap().status().as_u16();
        let published = node.get(&messages).await.json()["data"].as_array().map_or(0, Vec::len);
        assert_eq!((status, published), expected, "case {number}: {}", direct.body);
    }
}

#[tokio::test]
async fn retries_and_reruns_send_the_same_idempotency_key_and_body() {
    let (url, requests) =
        scripted_server(vec![(503, &[], ""), (409, &[], ""), (429, &[], ""), (402, &[], "declined")]).await;
    for boundary in ["drawn-first", "drawn-second"] {
        let stream = reqwest::Body::wrap(Full::new(Bytes::from(format!("--{boundary}\r\n\r\nfile\r\n--{boundary}--"))));
        let request = http().post(&url).header("Idempotency-Key", "job-7").body(stream);
        let request = request.header("content-type", format!("multipart/form-data; boundary={boundary}"));
        let answer = send_once(&http(), request.build().unwrap(), DEADLINE).await.unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (402, "declined"));
    }
    let requests = requests.lock().unwrap();
    assert!(requests.len() == 5 && requests.iter().all(|request| *request == requests[0]), "{requests:?}");
    let (_, headers, body) = &requests[0];
    let boundary = headers["content-type"].to_str().unwrap().split_once("boundary=").unwrap().1;
    assert!(headers["idempotency-key"] == "job-7" && *body == format!("--{boundary}\r\n\r\nfile\r\n--{boundary}--"));
}

#[tokio::test]
async fn send_once_does_not_retry_replayed_or_indeterminate_responses() {
    const REPLAYED: &[(&str, &str)] = &[("idempotent-replayed", "true")];
    let finals: [Scripted; 3] = [(500, REPLAYED, ""), (429, REPLAYED, ""), (409, &[], r#"{"code": "indeterminate"}"#)];
    for last in finals {
        let (url, requests) = scripted_server(vec![(500, &[], ""), last, (201, &[], "")]).await;
        assert_eq!(send_once(&http(), http().post(url).build().unwrap(), DEADLINE).await.unwrap().status, last.0);
        let keys: Vec<_> =
            requests.lock().unwrap().iter().map(|request| request.1["idempotency-key"].clone()).collect();
        assert!(keys[0].len() == 32 && keys[0] == keys[1], "{keys:?}");
    }
}

#[tokio::test]
async fn callers_timeout_applies_to_each_attempt() {
    let is_first = Arc::new(Mutex::new(true));
    let handler = async move || {
        if std::mem::take(&mut *is_first.lock().unwrap()) {
            pending::<()>().await;
        }
    };
    let request = http().post(serve(Router::new().fallback(handler)).await).timeout(Duration::from_millis(500));
    // Without the caller's timeout, the first try would last until the deadline.
    assert_eq!(send_once(&http(), request.build().unwrap(), Duration::from_secs(25)).await.unwrap().status, 200);
}
