//! Tests that with `envoy.calendar_months`, a limit per month is a quota of calendar months in UTC.

use onceward_tests::{cluster::Cluster, envoy::route, ports::free_port, receiver::Receiver};
use serde_json::json;

use super::{Envoy, listening, put_domain};
use crate::attempts::{attempt, same, with_status};

const LIMITS: &str = "{domain: d, descriptors: [{key: user, rate_limit: {unit: month, requests_per_unit: 2}}]}";

#[tokio::test]
async fn envoy_month_limit_uses_calendar_months_if_enabled() {
    require!("envoy");
    let api = Receiver::start().await;
    let ports = [free_port()];
    let builder = Cluster::builder().data_shards(1).set("envoy.calendar_months", true);
    let cluster = listening(builder, &ports).start().await;
    put_domain(&cluster, "d", LIMITS).await.expect_status(201);
    let actions = json!({"actions": [{"request_headers": {"header_name": "x-user", "descriptor_key": "user"}}]});
    let proxy = Envoy::start(cluster.dir(), &api, &ports, vec![route("/a", "d", vec![actions])]).await;
    let node = cluster.api(1);
    attempt("a month", &cluster.apis(), async |number| {
        let user = format!("ann{number}");
        let ask = async || proxy.client.send("POST", "/a", &[("x-user", &user)], Vec::new()).await.unwrap();
        same([ask().await.status, ask().await.status], [200, 200])?;
        let refused = with_status(ask().await, 429)?;
        // A stored quota reports when this month ends.
        node.put_policy_until_in_force("month", json!({"algorithm": "calendar", "rate": "2/month"})).await;
        let quota = with_status(node.check("month", &user).await, 200)?.json();
        let left_s = quota["results"][0]["reset_after_ms"].as_u64().unwrap() / 1_000;
        let reset_s: u64 = refused.header("x-ratelimit-reset").unwrap().parse().unwrap();
        same(reset_s.abs_diff(left_s) < 60, true)
    })
    .await;
}
