//! Tests of idempotent work whose caller disconnects, that fails or hangs, or whose result is large.

use std::{
    future::pending,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Json, Router,
    body::Body,
    extract::Request,
    http::{StatusCode, Uri},
    routing::post,
};
use futures::{FutureExt, future::BoxFuture};
use onceward_client::{
    OnLeaseExpiry, OnceError, OnceOptions, Onceward, middleware::Idempotency, send_once, send_once_binary,
    testing::FakeCluster,
};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::{Barrier, Notify},
    time::timeout,
};
use tower::ServiceExt;

use crate::{WAIT_MAX, client, eventually, serve};

#[tokio::test]
async fn shutdown_waits_for_work_whose_caller_has_disconnected() {
    for is_layer in [true, false] {
        let (cluster, gate) = (FakeCluster::start().await.unwrap(), Arc::new(Barrier::new(2)));
        let (onceward, inside, options) = (client(&[&cluster.url]), gate.clone(), OnceOptions::default());
        let work = move || async move {
            inside.wait().await;
            inside.wait().await;
            Ok::<_, ()>(())
        };
        let mut call: BoxFuture<()> = if is_layer {
            let app = Router::new().fallback(work).layer(Idempotency::new(&onceward, |_| Some("ann".to_owned())));
            app.oneshot(Request::post("/").header("idempotency-key", "k").body(Body::empty()).unwrap())
                .map(drop)
                .boxed()
        } else {
            onceward.once_spawned("ann", "k", &options, |()| false, work).map(drop).boxed()
        };
        tokio::select! { () = &mut call => panic!("the work has not waited"), _ = gate.wait() => {} }
        let _unpolled = (!is_layer).then_some(call);
        let mut shutdown = pin!(onceward.shutdown());
        assert!(shutdown.as_mut().now_or_never().is_none());
        timeout(WAIT_MAX, async { tokio::join!(gate.wait(), shutdown) }).await.unwrap();
        let body = json!({ "account": "ann", "key": "k", "token": 1 });
        let abandoned = onceward.request(reqwest::Method::POST, "/v1/idempotency/abandon", Some(&body)).await.unwrap();
        assert!(abandoned.body.contains("already_completed"), "{abandoned:?}");
    }
}

#[tokio::test]
async fn once_or_free_reruns_failed_work_only_if_it_had_no_effect() {
    let (cluster, mut options) = (FakeCluster::start().await.unwrap(), OnceOptions::default());
    let onceward = client(&[&cluster.url]);
    options.lease = Duration::from_millis(100);
    let fail = async |error| {
        onceward.once_or_free("ann", "k", &options, |it| *it == "declined", async || Err::<(), _>(error)).await
    };
    assert!(matches!(fail("declined").await, Err(OnceError::Work("declined"))));
    assert!(matches!(fail("lost").await, Err(OnceError::Work("lost"))));
    assert!(matches!(timeout(WAIT_MAX, fail("again")).await, Ok(Err(OnceError::Indeterminate))));
}

#[tokio::test]
async fn a_retry_takes_over_from_work_that_hangs() {
    let (cluster, mut options) = (FakeCluster::start().await.unwrap(), OnceOptions::default());
    let (onceward, gate) = (client(&[&cluster.url]), Barrier::new(2));
    (options.lease, options.renew_for) = (Duration::from_secs(1), Some(Duration::from_millis(500)));
    options.on_lease_expiry = OnLeaseExpiry::Takeover;
    let retry = gate.wait().then(|_| onceward.once_outcome("ann", "k", &options, async || Ok::<_, ()>(2)));
    tokio::select! {
        _ = onceward.once_outcome("ann", "k", &options, || gate.wait().then(|_| pending::<Result<u8, ()>>())) => panic!("it ends"),
        retried = timeout(WAIT_MAX, retry) => assert_eq!(retried.unwrap().unwrap().value, 2),
    }
}

#[tokio::test]
async fn send_once_binary_returns_the_exact_response_bytes_and_send_once_refuses_them() {
    let (listener, http) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), reqwest::Client::builder().no_proxy().build().unwrap());
    let request = http.post(format!("http://{}", listener.local_addr().unwrap())).build().unwrap();
    tokio::spawn(axum::serve(listener, Router::new().fallback(async || Vec::from_iter(0..=u8::MAX))).into_future());
    let error = send_once(&http, request.try_clone().unwrap(), WAIT_MAX).await.unwrap_err();
    assert!(matches!(&error, onceward_client::Error::Unavailable(why) if why.contains("send_once_binary")), "{error}");
    assert_eq!(send_once_binary(&http, request, WAIT_MAX).await.unwrap().body, Vec::from_iter(0..=u8::MAX));
}

#[cfg(not(feature = "https"))]
#[tokio::test]
async fn url_with_https_names_the_missing_feature() {
    let (url, http) = ("https://127.0.0.1:1", reqwest::Client::builder().no_proxy().build().unwrap());
    let of_node = client(&[url]).with_deadline(Duration::from_secs(1)).check("api", "ann").await.unwrap_err();
    let of_api = send_once(&http, http.post(url).build().unwrap(), WAIT_MAX).await.unwrap_err();
    for error in [of_node, of_api] {
        assert!(error.to_string().contains("the feature `https`"), "{error}");
    }
}

#[tokio::test]
async fn request_waits_for_a_long_poll() {
    let wait = async || tokio::time::sleep(Duration::from_secs(3)).await;
    let node = serve(Router::new().route("/poll", post(wait)).fallback(async || ())).await;
    let onceward = client(&[&node]).with_deadline(Duration::from_secs(1));
    for (path, body) in [("/poll?limit=1&wait_ms=30000", json!({})), ("/poll", json!({ "wait_ms": 30_000 }))] {
        assert_eq!(onceward.request(reqwest::Method::POST, path, Some(&body)).await.unwrap().status, 200);
    }
}

#[test]
fn debug_shows_the_nodes_and_no_secret() {
    let shown =
        format!("{:?}", Onceward::new(["http://ann:secret@localhost:1"]).unwrap().with_token(Some("secret".into())));
    assert!(shown.contains("localhost:1") && !shown.contains("secret"), "{shown}");
}

#[tokio::test]
async fn long_response_is_sent_raw_and_falls_back_to_json_if_a_proxy_refuses_that() {
    for (has_proxy, expected) in [(false, ["raw", "raw"].as_slice()), (true, &["raw", "json", "json"])] {
        let (text, forms) = ("\"€\n".repeat(10_000), Arc::new(Mutex::new(Vec::new())));
        let (seen, end) = (forms.clone(), format!("}}\n{}", json!(text)));
        let complete = async move |body: String| {
            let is_raw = body.ends_with(&end);
            seen.lock().unwrap().push(if is_raw { "raw" } else { "json" });
            if is_raw && has_proxy { Err(StatusCode::UNSUPPORTED_MEDIA_TYPE) } else { Ok([("onceward-node", "1")]) }
        };
        let node = Router::new().route("/v1/idempotency/complete", post(complete));
        let node = node.fallback(async || (StatusCode::CREATED, r#"{"token": 1}"#));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let onceward = client(&[&format!("http://{}", listener.local_addr().unwrap())]);
        tokio::spawn(axum::serve(listener, node).into_future());
        for key in ["a", "b"] {
            onceward.once("ann", key, async || Ok::<_, ()>(text.clone())).await.unwrap();
        }
        assert_eq!(*forms.lock().unwrap(), expected);
    }
}

#[tokio::test]
async fn key_of_a_cancelled_call_is_abandoned_by_its_attempt_id_while_its_begin_is_in_flight() {
    let (gate, calls) = (Arc::new(Barrier::new(2)), Arc::new(Mutex::new(Vec::new())));
    let (inside, seen) = (gate.clone(), calls.clone());
    let node = async move |uri: Uri, Json(body): Json<Value>| {
        seen.lock().unwrap().push((uri.path().to_owned(), body["attempt_id"].as_str().unwrap().to_owned()));
        if uri.path().ends_with("begin") {
            inside.wait().await;
            pending::<()>().await;
        }
    };
    let onceward = client(&[&serve(Router::new().fallback(node)).await]);
    tokio::select! { _ = onceward.once("ann", "k", pending::<Result<(), ()>>) => panic!("it ends"), _ = gate.wait() => {} }
    eventually("a second call arrives", async || calls.lock().unwrap().len() > 1).await;
    let calls = calls.lock().unwrap();
    assert_eq!(calls[1..], [("/v1/idempotency/abandon".to_owned(), calls[0].1.clone())]);
}

#[tokio::test]
async fn work_that_fails_or_panics_ends_a_lease_that_may_be_taken_over() {
    let (cluster, mut options) = (FakeCluster::start().await.unwrap(), OnceOptions::default());
    let onceward = client(&[&cluster.url]);
    (options.lease, options.on_lease_expiry) = (Duration::from_secs(3_600), OnLeaseExpiry::Takeover);
    for key in ["error", "panic"] {
        let work = async || if key == "error" { Err::<(), _>(()) } else { resume_unwind(Box::new("broken")) };
        let failed = AssertUnwindSafe(onceward.once_outcome("ann", key, &options, work)).catch_unwind().await;
        assert_eq!(failed.is_err(), key == "panic");
        let retry = onceward.once_outcome("ann", key, &options, async || Ok::<_, ()>(2));
        assert_eq!(timeout(WAIT_MAX, retry).await.unwrap().unwrap().value, 2);
    }
}

#[tokio::test]
async fn no_renewal_overtakes_the_end_of_a_lease() {
    let (renewing, leases) = (Arc::new(Notify::new()), Arc::new(Mutex::new(Vec::new())));
    let (arrived, seen) = (renewing.clone(), leases.clone());
    let extend = async move |Json(body): Json<Value>| {
        if body["lease_ms"] != 100 {
            arrived.notify_one();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        seen.lock().unwrap().push(body["lease_ms"].as_u64().unwrap());
    };
    let node = Router::new().route("/v1/idempotency/extend", post(extend));
    let onceward = client(&[&serve(node.fallback(async || (StatusCode::CREATED, r#"{"token": 1}"#))).await]);
    let mut options = OnceOptions::default();
    (options.lease, options.on_lease_expiry) = (Duration::from_millis(900), OnLeaseExpiry::Takeover);
    onceward.once_outcome("ann", "k", &options, || renewing.notified().map(Err::<(), _>)).await.unwrap_err();
    onceward.shutdown().await;
    assert!(leases.lock().unwrap().ends_with(&[900, 100]), "{leases:?}");
}

#[tokio::test]
async fn send_once_honours_a_date_in_retry_after() {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    for (date, is_retried) in [("Sun, 06 Nov 1994 08:49:37 GMT", true), ("Fri, 31 Dec 9999 23:59:59 GMT", false)] {
        let is_first = Arc::new(AtomicBool::new(true));
        let api = async move || {
            let status = if is_first.swap(false, Relaxed) { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            (status, [("retry-after", date)])
        };
        let request = http.post(serve(Router::new().fallback(api)).await).build().unwrap();
        assert_eq!(send_once_binary(&http, request, WAIT_MAX).await.is_ok(), is_retried);
    }
}
