//! A summary hides no worse state, and a preview or a test says what would really happen.

use onceward_tests::{cluster::Cluster, receiver::Receiver};
use serde_json::json;

use super::{
    deliveries::portal,
    figures::{console_html, console_text, quota, spend, wait_for_words, words},
    post_form,
};
use crate::{WAIT_MAX, fixed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tightest_limit_is_the_one_that_refuses() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let plans = json!({ "plans": { "closed": "deny", "prepaid": { "rate": "0/month" } } });
    api.put_policy_until_in_force("tokens", quota(10, &plans)).await;
    api.put_policy_until_in_force("calls", quota(10, &json!({}))).await;
    for (key, plan, said) in [("ann", "closed", "No access tokens"), ("bob", "prepaid", "No credits left tokens")] {
        api.try_json("PUT", &format!("/v1/limits/tokens/{key}"), &json!({ "plan": plan }))
            .await
            .unwrap()
            .expect_status(200);
        spend(&api, json!({ "policy": "calls", "key": key })).await;
        let list = console_text(&api, "customers").await;
        assert!(list.contains(&format!("{key} {plan} tokens {said}")), "{list}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_preview_counts_the_switch_from_a_shadow_and_real_refusals_come_first() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let (api, mut shadow) = (cluster.api(1), fixed(1));
    shadow["shadow"] = true.into();
    api.put_policy_until_in_force("api", shadow).await;
    for key in (0..12).flat_map(|number| vec![format!("old-{number}"); 4]) {
        api.check("api", &key).await.expect_status(200);
    }
    let preview = async |shadow: &str| {
        words(&post_form(&api, "policy/api/preview", &format!("algorithm=token_bucket&rate=1/d&shadow={shadow}")).await)
    };
    assert!(
        preview("").await.contains("75.0% of the checks would have been denied, not 0.0%"),
        "{}",
        preview("").await
    );
    assert!(preview("true").await.contains("as without them. As a shadow, the policy only counts the 75.0%"));
    api.put_policy_until_in_force("api", fixed(1)).await;
    api.check("api", "ann").await.expect_status(200);
    api.check("api", "ann").await.expect_status(429);
    wait_for_words(&api, "policy/api", "Key Limit Reason Refusals Last ann api").await;
    let metrics = api.get("/metrics").await.body;
    for outcome in ["allowed", "denied"] {
        assert!(metrics.contains(&format!("onceward_policy_checks_total{{policy=\"api\",outcome=\"{outcome}\"}} 1\n")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_test_of_a_request_agrees_with_the_gate() {
    let builder = Cluster::builder().nodes(1).data_shards(1).with_gates();
    let cluster = builder.set("http.trusted_proxies", vec!["127.0.0.1"]).start().await;
    let (api, gate, upstream) = (cluster.api(1), &cluster.gates()[0], Receiver::start().await);
    api.put_policy_until_in_force("api", fixed(1_000)).await;
    api.put_policy_until_in_force("tokens", quota(1_000_000, &json!({}))).await;
    let routes = json!([
        { "path": "/login", "limits": [{ "policy": "api", "key": "{body.user}" }, { "policy": "api", "key": "{client}" }] },
        { "path": "/v1/responses", "limits": [{ "policy": "tokens", "key": "{account}", "settle": "openai" }, { "policy": "api", "key": "{client}" }] },
        { "path": "/hooks", "receive": { "provider": "stripe", "secrets": ["whsec_a"] } },
        { "path": "/**", "methods": ["POST"], "limits": [{ "policy": "api", "key": "{account}" }, { "policy": "api", "key": "{client}" }], "idempotency": {} },
    ]);
    let spec = json!({ "upstream": upstream.url(""), "account": "{header.x-user}", "routes": routes });
    api.put_until_in_force("/v1/gates/shop", &spec).await;
    let (key, socket) = (("idempotency-key", "1"), ("upgrade", "websocket"));
    let cases: [(_, &[_], &str, u16); 12] = [
        ("POST /pay", &[], "{}", 200),
        ("POST /pay", &[("x-user", "bob")], "{}", 400),
        ("POST /pay", &[key, ("idempotency-key", "2")], "{}", 400),
        ("POST /pay", &[key, socket], "{}", 400),
        ("POST /pay", &[key, ("connection", "idempotency-key")], "{}", 400),
        ("POST /login", &[], r#"{"user": "ann"}"#, 200),
        ("POST /login", &[], r#"{"user": "ann", "user": "bob"}"#, 400),
        ("POST /login", &[("content-encoding", "gzip")], "{}", 415),
        ("POST /v1/responses", &[], r#"{"background": true}"#, 400),
        ("GET /v1/responses", &[socket], "", 400),
        ("GET /hooks", &[], "", 404),
        ("OPTIONS /hooks", &[("origin", "https://a.test"), ("access-control-request-method", "POST")], "", 405),
    ];
    for (request, more, body, status) in cases {
        let (method, path) = request.split_once(' ').unwrap();
        let headers = [&[("x-user", "ann"), ("content-type", "application/json")], more].concat();
        let lines = String::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        let fields = [("gate", "shop"), ("method", method), ("path", path), ("headers", &lines), ("body", body)];
        let form = reqwest::Url::parse_with_params("http://a", fields).unwrap().query().unwrap().to_owned();
        let page = words(&post_form(&api, "gates", &form).await);
        let real = gate.send(method, path, &headers, body.into()).await.unwrap().status;
        let said = if status == 200 { "The API gets the request".to_owned() } else { status.to_string() };
        assert!(
            real == status && page.contains(&format!("is not called. {said}")),
            "{request} {more:?}: {real}, {page}"
        );
    }
    assert!(post_form(&api, "gates", "gate=shop&method=GET&path=/&headers=x-user+ann").await.contains("needs a colon"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_notice_says_that_the_majority_is_lost() {
    let mut cluster = Cluster::builder().start().await;
    cluster.kill(2);
    cluster.kill(3);
    let api = cluster.api(1);
    until("the node is not ready", WAIT_MAX, async || !api.is_ready().await).await;
    wait_for_words(&api, "cluster", "The majority is lost, because this node can't reach node 2, node 3.").await;
    for (page, red) in [("cluster", "notice bad"), ("overview", "<span class=\"bad\">")] {
        let html = console_html(&api, page).await;
        assert_eq!(html.matches(red).count(), 1, "{}", words(&html));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reservation_counts_as_used_in_the_meter_and_in_the_history() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    api.put_policy_until_in_force("tokens", quota(10, &json!({ "plans": { "pro": { "rate": "1000/month" } } }))).await;
    api.try_json("PUT", "/v1/limits/tokens/ann", &json!({ "plan": "pro" })).await.unwrap().expect_status(200);
    api.create_app("ann").await;
    let check = json!({ "request_id": "r", "lease_ms": 600_000, "checks": [{ "policy": "tokens", "key": "ann", "cost": 850 }] });
    api.try_check(&check).await.unwrap().expect_status(200);
    let link = api.webhooks("POST", "/auth/app-portal-access/ann", &json!({})).await.json();
    let page = words(&portal(&api, link["token"].as_str().unwrap(), "/portal/usage", None).await);
    let said = ["850 of 1,000 used", "Includes 850 reserved", "pro 1,000 850 Open"];
    assert!(said.iter().all(|it| page.contains(it)), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_form_takes_numbers_as_the_console_prints_them_and_says_what_the_burst_is() {
    let cluster = Cluster::builder().nodes(1).data_shards(1).start().await;
    let api = cluster.api(1);
    let page = post_form(&api, "policies/new", "name=api&algorithm=token_bucket&rate=1,000/min&burst=1,000").await;
    assert!(page.contains("name=\"burst\" value=\"\" placeholder=\"Same as the rate\""), "{page}");
    let stored = api.get("/v1/policies/api").await.expect_status(200).json();
    assert_eq!([&stored["rate"], &stored["burst"]], [&json!("1000/min"), &json!(1_000)]);
}
