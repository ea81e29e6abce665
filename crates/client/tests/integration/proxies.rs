//! Tests of the default key behind a proxy, with the cases that all clients share.

use std::net::SocketAddr;

use axum::{
    body::{Body, to_bytes},
    extract::{ConnectInfo, Request},
};
use onceward_client::{
    middleware::{RateLimit, address_key},
    testing::FakeCluster,
};
use tower::ServiceExt;

use crate::{app, client};

#[tokio::test]
async fn request_through_a_proxy_is_refused_unless_it_has_a_key() {
    let cases = std::fs::read_to_string("../../tests/clients/js/proxies.json").unwrap();
    let cases: Vec<(String, String, String, u16)> = serde_json::from_str(&cases).unwrap();
    let cluster = FakeCluster::start().await.unwrap();
    let onceward = client(&[&cluster.url]);
    let limit = |scope| RateLimit::new(&onceward, "1000/s").scope(scope);
    let by_address = app(limit("address"));
    let by_header = app(limit("header").key(|head| address_key(head.headers.get("x-real-ip")?.to_str().ok()?)));
    for (peer, name, value, status) in cases {
        let status_by_header = if name == "x-real-ip" { 200 } else { status };
        for (app, status) in [(&by_address, status), (&by_header, status_by_header)] {
            let request = Request::get("/").extension(ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 1)));
            let request = request.header(&name, &value).body(Body::empty()).unwrap();
            let response = app.clone().oneshot(request).await.unwrap();
            assert_eq!(response.status(), status, "{peer} with {name}: {value}");
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert_eq!(String::from_utf8_lossy(&body).contains("proxy"), status == 503);
        }
    }
}
