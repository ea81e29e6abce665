//! Tests that an option that has no effect causes exactly one warning, which says how to fix it.

use std::{net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Request, connect_info::MockConnectInfo},
    routing::post,
};
use onceward_client::{
    OnLeaseExpiry,
    middleware::{Idempotency, RateLimit},
    testing::FakeCluster,
};
use tower::ServiceExt;

use crate::{WAIT_MAX, app, client, limit, log::CapturedLog, mock::DEAD_URL, status};

#[tokio::test]
async fn inner_idempotency_layer_warns_once_about_its_ignored_options() {
    let cluster = FakeCluster::start().await.unwrap();
    let of = |account: &'static str| Idempotency::new(&client(&[&cluster.url]), move |_| Some(account.to_owned()));
    let (minute, day) = (Duration::from_secs(60), Duration::from_secs(86_400));
    for (case, (inner, ignored)) in [
        (of("bob"), Some("account")),
        (of("ann").scope("a"), Some("scope")),
        (of("ann").lease(minute), Some("lease")),
        (of("ann").ttl(day), Some("ttl")),
        (of("ann").wait(minute), Some("wait")),
        (of("ann").on_lease_expiry(OnLeaseExpiry::Takeover), Some("on_lease_expiry")),
        (of("ann").frees([]).max_body_bytes(9), Some("frees, max_body_bytes")),
        (of("ann").required(true), None),
        (of("ann").ttl(minute).frees([429, 401]), None),
        (of("bob").when(|_| false), None),
    ]
    .into_iter()
    .enumerate()
    {
        let app = Router::new().route("/", post(async || ()).route_layer(inner)).layer(of("ann").ttl(minute));
        let (log, _guard) = CapturedLog::for_this_thread();
        for key in ["a", "b"] {
            let request = Request::post("/").header("idempotency-key", format!("{key}{case}"));
            assert_eq!(app.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().status(), 200);
        }
        let lines = log.lines_with("`when`");
        assert_eq!(lines.len(), usize::from(ignored.is_some()), "{case}: {lines:?}");
        assert!(ignored.is_none_or(|names| lines[0].ends_with(&format!("options={names:?}"))), "{lines:?}");
    }
}

#[test]
fn scope_with_address_keys_and_a_stored_policy_warns_once() {
    let onceward = client(&[DEAD_URL]);
    for (layer, count) in [
        (RateLimit::new(&onceward, "api").scope("shop"), 1),
        (RateLimit::new(&onceward, "api"), 0),
        (RateLimit::new(&onceward, "1/s").scope("shop"), 0),
        (limit(&onceward).scope("shop"), 0),
    ] {
        let (log, _guard) = CapturedLog::for_this_thread();
        drop([app(layer.clone()), app(layer)]);
        assert_eq!(log.lines_with("exempt").len(), count);
    }
}

#[tokio::test]
async fn resets_option_warns_once_if_a_matching_request_has_no_key() {
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    for (key, resets, count) in [(Some("ann"), 200, 0), (None, 302, 0), (None, 200, 1)] {
        let layer = RateLimit::new(&onceward, "9/hour").key(move |_| key.map(str::to_owned));
        let address = MockConnectInfo(SocketAddr::from(([192, 0, 2, 1], 1)));
        let app = app(layer.resets([resets]).timeout(WAIT_MAX)).layer(address);
        let (log, _guard) = CapturedLog::for_this_thread();
        assert_eq!([status(&app, "ann").await, status(&app, "ann").await], [200, 200]);
        assert_eq!(log.lines_with("resets has cleared nothing").len(), count);
    }
}
