//! The cases that the application of every framework must pass while all nodes are up. Unlike the rules in
//! `conformance`, they involve its parsers, its other middleware, or the timing of a connection.

use futures::{StreamExt, stream::FuturesUnordered};
use onceward_tests::client::ApiClient;
use serde_json::json;
use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::{
    apps::{App, send},
    eventually,
};

pub async fn run_all(app: &App, node: ApiClient) {
    burst_gets_429(app).await;
    untrusted_proxy_is_refused_only_by_a_limit_on_addresses(app).await;
    a_payment_posted_twice_is_made_once(app).await;
    idempotency_key_is_bound_to_one_request_and_one_account(app).await;
    only_one_of_eight_concurrent_requests_runs(app).await;
    retry_after_a_disconnect_gets_the_stored_response(app, &node).await;
    aborted_upload_does_not_take_the_key(app).await;
    retried_upload_may_have_a_new_multipart_boundary(app).await;
    streamed_responses_are_replayed_if_small_enough_to_store(app).await;
}

async fn burst_gets_429(app: &App) {
    for remaining in ["2", "1", "0"] {
        let reply = send(app.ping("user").header("x-user", app.name)).await;
        app.expect(&reply, 200, "");
        assert_eq!(reply.header("ratelimit-remaining"), Some(remaining), "{}", app.name);
    }
    app.expect(&send(app.ping("user").header("x-user", app.name)).await, 429, "rate_limited");
    app.expect(&send(app.ping("none")).await, 200, "");
}

async fn untrusted_proxy_is_refused_only_by_a_limit_on_addresses(app: &App) {
    // No application here trusts this header. uvicorn would trust `X-Forwarded-For` from a loopback address.
    let forwarded = |limit| app.ping(limit).header("x-user", app.name).header("x-real-ip", "203.0.113.9");
    app.expect(&send(forwarded("hourly")).await, 200, "");
    // These two are `fetch` handlers, which have no address.
    if !matches!(app.name, "hono" | "next") {
        let refused = send(forwarded("address")).await;
        app.expect(&refused, 503, "unavailable");
        assert!(refused.json()["detail"].as_str().unwrap().contains("a proxy has forwarded"), "{}", app.name);
    }
}

async fn a_payment_posted_twice_is_made_once(app: &App) {
    let (first, retry) = (app.pay("twice", "").await, app.pay("twice", "").await);
    app.expect(&first, 201, "");
    app.expect_charges("twice", 1);
    assert!(first.json()["amount"] == 42 && first.json()["token"].as_u64() > Some(0), "{}: {first:?}", app.name);
    assert_eq!((retry.status, &retry.body), (201, &first.body), "{}", app.name);
    for name in ["content-type", "location"] {
        assert!(first.header(name).is_some() && first.header(name) == retry.header(name), "{}: {name}", app.name);
    }
    assert_eq!((first.header("idempotent-replayed"), first.header("set-cookie")), (None, Some("session=1")));
    assert_eq!((retry.header("idempotent-replayed"), retry.header("set-cookie")), (Some("true"), None));

    for _ in 0..2 {
        let without_key = send(app.post("/payments?order=keyless").body(r#"{"amount": 1}"#)).await;
        assert_eq!((without_key.status, &without_key.json()["token"]), (201, &json!(null)), "{}", app.name);
    }
    app.expect_charges("keyless", 2);
}

async fn idempotency_key_is_bound_to_one_request_and_one_account(app: &App) {
    app.expect(&app.pay("changed", "").await, 201, "");
    for changed in [app.payment("changed", "").body(r#"{"amount": 43}"#), app.payment("changed", "&status=200")] {
        app.expect(&app.until_final(changed).await, 422, "fingerprint_mismatch");
    }
    app.expect_charges("changed", 1);
    let other = app.post("/payments?order=changed").body(r#"{"amount": 42}"#).header("idempotency-key", "changed");
    assert_eq!(app.until_final(other.header("x-user", format!("{}-other", app.name))).await.json()["charge"], 2);
}

async fn only_one_of_eight_concurrent_requests_runs(app: &App) {
    app.bank.hold("eight");
    let mut replies: FuturesUnordered<_> = (0..8).map(|_| send(app.payment("eight", ""))).collect();
    // The server worker that runs the handler takes no other request, so the seven others can all get responses.
    for _ in 0..7 {
        let reply = replies.next().await.unwrap();
        app.expect(&reply, 409, "in_progress");
        assert_eq!(reply.header("retry-after"), Some("1"), "{}", app.name);
    }
    app.bank.release("eight");
    let made = replies.next().await.unwrap();
    app.expect(&made, 201, "");
    assert_eq!(app.pay("eight", "").await.body, made.body, "{}", app.name);
    app.expect_charges("eight", 1);
}

/// Sends a request whose `Content-Length` is that of `{"amount": 42}`, with `body` as its actual body.
async fn connect_and_send(app: &App, order: &str, body: &str) -> TcpStream {
    let request = format!(
        "POST /payments?order={order} HTTP/1.1\r\nhost: 127.0.0.1\r\nx-user: {}\r\nidempotency-key: {order}\r\n\
         content-type: application/json\r\ncontent-length: 14\r\n\r\n{body}",
        app.name
    );
    let mut stream = TcpStream::connect(("127.0.0.1", app.port)).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn retry_after_a_disconnect_gets_the_stored_response(app: &App, node: &ApiClient) {
    app.bank.hold("gone");
    let stream = connect_and_send(app, "gone", r#"{"amount": 42}"#).await;
    app.wait_for_charge("gone").await;
    drop(stream);
    // The lease is still renewed, twice, after the client has disconnected.
    let lease_end =
        async || node.get(&format!("/v1/idempotency/{}/gone", app.name)).await.json()["lease_expires_at"].take();
    for _ in 0..2 {
        let before = lease_end().await;
        let is_renewed = async || (lease_end().await.as_str() > before.as_str()).then_some(());
        eventually(&format!("{} renews the lease", app.name), is_renewed).await;
    }
    app.bank.release("gone");
    let retry = app.pay("gone", "").await;
    app.expect(&retry, 201, "");
    assert_eq!((retry.header("idempotent-replayed"), &retry.json()["amount"]), (Some("true"), &json!(42)));
    app.expect_charges("gone", 1);
}

async fn aborted_upload_does_not_take_the_key(app: &App) {
    let mut stream = connect_and_send(app, "cut", r#"{"amo"#).await;
    stream.shutdown().await.unwrap();
    // The server closes the connection when it is done with the request.
    let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    app.expect(&app.pay("cut", "").await, 201, "");
}

async fn retried_upload_may_have_a_new_multipart_boundary(app: &App) {
    let upload = async |boundary: &str, content: &str| {
        let body = format!(
            "--{boundary}\r\ncontent-disposition: form-data; name=\"f\"; filename=\"a\"\r\n\r\n{content}\r\n--{boundary}--\r\n"
        );
        let length = body.len();
        let kind = format!("multipart/form-data; boundary={boundary}").parse().unwrap();
        let request = app.post("/uploads?order=upload").header("x-user", app.name).header("idempotency-key", "upload");
        let request = request.headers([(reqwest::header::CONTENT_TYPE, kind)].into_iter().collect());
        (app.until_final(request.body(body)).await, length)
    };
    let (first, length) = upload("one", "content").await;
    assert_eq!((first.status, &first.json()["amount"]), (201, &json!(length)), "{}", app.name);
    assert_eq!(upload("another", "content").await.0.body, first.body, "{}", app.name);
    app.expect(&upload("one", "changed").await.0, 422, "fingerprint_mismatch");
    app.expect_charges("upload", 1);
}

async fn streamed_responses_are_replayed_if_small_enough_to_store(app: &App) {
    for _ in 0..2 {
        let reply = app.pay("stream", "&size=262144").await;
        assert!(reply.status == 201 && reply.body == [255; 262_144], "{}: {}", app.name, reply.status);
    }
    let large = app.pay("large", "&size=600000").await;
    assert!(large.status == 201 && large.body == [255; 600_000], "{}: {}", app.name, large.body.len());
    app.expect(&app.pay("large", "&size=600000").await, 409, "answer_not_kept");
    app.expect_charges("stream", 1);
    app.expect_charges("large", 1);
}

/// Next.js bundles the package separately for the proxy and for the route.
pub async fn nextjs_proxy_and_route_share_one_client(app: &App) {
    for (status, code) in [(200, ""), (429, "rate_limited")] {
        app.expect(&send(app.request(reqwest::Method::GET, "/proxied")).await, status, code);
    }
}
