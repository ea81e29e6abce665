//! Tests that an option that has no effect causes exactly one warning, which says how to fix it.

use std::net::SocketAddr;

use axum::extract::connect_info::MockConnectInfo;
use onceward_client::{middleware::RateLimit, testing::FakeCluster};

use crate::{WAIT_MAX, app, client, limit, log::CapturedLog, mock::DEAD_URL, status};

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
        let layer = RateLimit::new(&onceward, "9/hour").scope("login").key(move |_| key.map(str::to_owned));
        let address = MockConnectInfo(SocketAddr::from(([192, 0, 2, 1], 1)));
        let app = app(layer.resets([resets]).timeout(WAIT_MAX)).layer(address);
        let (log, _guard) = CapturedLog::for_this_thread();
        assert_eq!([status(&app, "ann").await, status(&app, "ann").await], [200, 200]);
        assert_eq!(log.lines_with("resets has cleared nothing").len(), count);
    }
}
