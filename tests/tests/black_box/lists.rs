//! Tests that every list in the CLI, the console or the portal is complete, is paginated, or says that it is truncated.

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster, receiver::Receiver, wall_clocks::WallClocks};
use serde_json::{Value, json};

use crate::{WAIT_MAX, command, plans::quotas::offset_s, until};

/// Returns a cookie that opens the portal of `ann`.
async fn portal_cookie(api: &ApiClient) -> String {
    let link = api.webhooks("POST", "/auth/app-portal-access/ann", &json!({})).await.expect_status(200).json();
    format!("onceward-portal={}", link["token"].as_str().unwrap())
}

async fn page(api: &ApiClient, cookie: &str, path: &str) -> String {
    api.send("GET", path, &[("cookie", cookie)], Vec::new()).await.unwrap().expect_status(200).body
}

/// Counts the attempts on a page, and on those that its links lead to.
async fn attempts_from(api: &ApiClient, cookie: &str, first: &str) -> usize {
    let (mut count, mut path) = (0, first.to_owned());
    loop {
        let page = page(api, cookie, &path).await;
        count += page.matches(" ms</").count();
        let Some((before, _)) = page.split_once("\">Older attempts<") else { return count };
        let link = before.rsplit('"').next().unwrap().replace("&amp;", "&");
        path = if link.starts_with('?') { format!("{first}{link}") } else { link };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_delivery_attempt_is_reachable_beyond_the_first_page() {
    /// One more than the largest page of the API, and than a page of the portal.
    const ATTEMPTS: usize = 251;
    const OF_ONE_ENDPOINT: usize = 51;
    let builder = Cluster::builder().nodes(1).data_shards(1).set("webhooks.allow_private", vec!["127.0.0.0/8"]);
    let (cluster, receiver) = (builder.start().await, Receiver::start().await);
    let api = cluster.api(1);
    let app = api.create_app("ann").await;
    let endpoint = api.create_endpoint("ann", &receiver, "/", json!({})).await.id;
    let other = json!({ "url": receiver.url("/") });
    for _ in 0..(ATTEMPTS - OF_ONE_ENDPOINT) / 20 {
        join_all((0..20).map(async |_| api.webhooks("POST", "/app/ann/endpoint", &other).await.expect_status(201)))
            .await;
    }
    let message = api.publish("ann", "order.paid", &json!({})).await.id;
    let listed = |more: &[&str]| command(&cluster, 1, &[&["message", "attempts", "ann", &message], more].concat()).1;
    let recorded = async || {
        api.webhooks_get(&format!("/app/ann/attempt/endpoint/{endpoint}")).await.json()["data"]
            .as_array()
            .unwrap()
            .len()
    };
    for sent in 1..OF_ONE_ENDPOINT {
        until("the attempt is recorded", WAIT_MAX, async || recorded().await == sent).await;
        let resend = format!("/app/ann/msg/{message}/endpoint/{endpoint}/resend");
        api.webhooks("POST", &resend, &json!({})).await.expect_status(202);
    }
    let all = format!("/app/ann/attempt/msg/{message}?limit={}", ATTEMPTS - 1);
    until("all are recorded", WAIT_MAX, async || api.webhooks_get(&all).await.json()["done"] == false).await;

    assert_eq!(listed(&[]).matches("success").count(), ATTEMPTS);
    let as_json: Value = serde_json::from_str(&listed(&["--json"])).unwrap();
    assert_eq!((as_json["data"].as_array().unwrap().len(), &as_json["done"]), (ATTEMPTS, &json!(true)));
    let cookie = portal_cookie(&api).await;
    let pages = [
        format!("/portal/endpoint/{endpoint}/message/{message}"),
        format!("/console/endpoint?app={app}&endpoint={endpoint}"),
    ];
    for first in pages {
        assert_eq!(attempts_from(&api, &cookie, &first).await, OF_ONE_ENDPOINT, "{first}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_says_when_its_list_of_indeterminate_keys_is_truncated() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let begin = async |key: u32| {
        let body = json!({
            "account": "ann", "key": key.to_string(), "fingerprint": "f", "lease_ms": 1_000, "on_lease_expiry": "hold"
        });
        api.try_json("POST", "/v1/idempotency/begin", &body).await.unwrap().expect_status(201);
    };
    join_all((0..51).map(begin)).await;
    let waiting = async || api.get("/v1/idempotency").await.json()["data"].as_array().unwrap().len();
    until("all leases have ended", WAIT_MAX, async || waiting().await == 51).await;
    assert!(page(&api, "", "/console/keys").await.contains("There may be more"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_customer_and_an_operator_see_every_period_that_is_kept() {
    const DAYS: i64 = 14;
    require!("faketime");
    let clocks = WallClocks::new();
    clocks.set(1, offset_s(0) + 3_600);
    let cluster = clocks.builder_of(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let daily = json!({ "algorithm": "calendar", "rate": "9/day", "keep_periods": 24, "overage": 9 });
    api.put_policy_until_in_force("daily", daily).await;
    let mut before = Value::Null;
    for day in 0..DAYS {
        clocks.set(1, offset_s(day) + 3_600);
        let period = async || api.get("/v1/limits/daily/ann").await.json()["period"].take();
        until("the next period begins", WAIT_MAX, async || period().await != before).await;
        before = period().await;
        api.check("daily", "ann").await.expect_status(200);
    }
    api.create_app("ann").await;
    let cookie = portal_cookie(&api).await;
    for path in ["/portal/usage", "/console/customer?key=ann"] {
        assert_eq!(page(&api, &cookie, path).await.matches("data-label=\"From\"").count() as i64, DAYS, "{path}");
    }
}
