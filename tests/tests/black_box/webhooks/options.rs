//! Tests of endpoint options: filters, body templates and presets, and OAuth 2.

use std::{collections::BTreeSet, process::Stdio, time::Duration};

use jiff::Timestamp;
use onceward_tests::{
    client::ApiClient,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use super::{SOON, cluster, schedule, until};
use crate::{
    WAIT_MAX, command,
    scripts::{JAVASCRIPT, assert_script_passes, installed},
};

const ENDPOINT: &str = "/app/shop/endpoint/e";

fn answer(status: u16, body: Value) -> Behaviour {
    Behaviour::AnswerWith { status, headers: Vec::new(), body: body.to_string().into_bytes() }
}

/// Publishes a message, and returns the stored status and response of its first attempt.
async fn first_attempt(api: &ApiClient) -> (u64, String) {
    let message = api.publish("shop", "e", &json!({})).await;
    let attempt = api.wait_attempts("shop", &message.id, 1, SOON).await.remove(0);
    (attempt["responseStatusCode"].as_u64().unwrap(), attempt["response"].as_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_pass_a_real_oauth_server_while_tokens_expire_and_the_leader_is_killed() {
    require!(JAVASCRIPT);
    let mut script = Command::new("node");
    script.arg("sdk/oauth_server.mjs").arg(installed(JAVASCRIPT)).stdout(Stdio::piped()).kill_on_drop(true);
    let mut server = script.spawn().unwrap();
    let url = BufReader::new(server.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    let key = json!([{ "id": 1, "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=" }]);
    let builder = cluster().data_shards(1).set("webhooks.keys", toml::Value::try_from(key).unwrap());
    let mut cluster = builder.set("webhooks.retry_schedule_ms", schedule(&[500; 20])).start().await;
    cluster.api(1).create_app("shop").await;
    for place in ["basic", "body"] {
        let oauth = json!({
            "tokenUrl": format!("{url}/token"), "clientId": format!("shop:{place}"), "clientAuth": place,
            "clientSecret": "a secret+with/%&=:", "scopes": ["events", "audit"],
        });
        let endpoint = json!({ "url": format!("{url}/hook"), "oauth": oauth });
        let made = cluster.api(1).webhooks("POST", "/app/shop/endpoint", &endpoint).await.expect_status(201);
        assert!(!made.body.contains("a secret"), "{made:?}");
    }
    let seen = async |what: &str| {
        let all: Value = reqwest::Client::builder()
            .no_proxy()
            .build()
            .unwrap()
            .get(format!("{url}/seen"))
            .send()
            .await
            .unwrap()
            .json()
            .await
            .unwrap();
        let names = |client: &str| {
            BTreeSet::from_iter(all[client][what].as_object().into_iter().flatten().map(|it| it.0.clone()))
        };
        ["shop:basic", "shop:body"].map(names)
    };
    let (leader, mut sent) = (cluster.leader_of_shard(1).await, BTreeSet::new());
    let api = cluster.api(leader % 3 + 1);
    for tokens in [2, 5] {
        until("tokens expire", WAIT_MAX, async || {
            for _ in 0..3 {
                let published = api.try_publish("shop", r#"{"eventType": "e", "payload": {}}"#).await;
                sent.extend(
                    published.ok().filter(|it| it.status == 202).map(|it| it.json()["id"].as_str().unwrap().to_owned()),
                );
            }
            seen("tokens").await.iter().all(|all| all.len() >= tokens)
        })
        .await;
        if tokens == 2 {
            cluster.kill(leader);
        }
    }
    until("all messages arrive", WAIT_MAX, async || seen("messages").await.iter().all(|all| all.is_superset(&sent)))
        .await;
    cluster.start(leader);
    cluster.wait_all_ready().await;
    cluster.assert_equal_state().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oauth_token_is_shared_between_deliveries_renewed_once_and_never_stored() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.retry_schedule_ms", schedule(&[])).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let client = |path: &str| json!({ "tokenUrl": receiver.url(path), "clientId": "id", "audience": "a b" });
    let mut endpoint = json!({ "url": receiver.url("/hook"), "oauth": client("/token") });
    assert!(api.webhooks("PUT", ENDPOINT, &endpoint).await.expect_status(422).body.contains("clientSecret"));
    endpoint["oauth"]["clientSecret"] = "s3cret".into();
    api.webhooks("PUT", ENDPOINT, &endpoint).await.expect_status(201);

    receiver.behave("/token", answer(410, json!({ "error": "invalid_client", "error_description": "private" })));
    let failure =
        "nothing was sent, because the token URL gave no token: it answered 410 with the error invalid_client";
    assert_eq!(first_attempt(&api).await, (0, failure.to_owned()));
    receiver.behave("/token", answer(400, json!({ "error": "bad Basic aWQ6czNjcmV0" })));
    assert!(first_attempt(&api).await.1.ends_with("it answered 400 without an access_token"));
    let asked = &receiver.deliveries("/token")[0];
    assert_eq!(
        (asked.header("authorization"), asked.text()),
        ("Basic aWQ6czNjcmV0", "grant_type=client_credentials&audience=a+b")
    );

    let token = |name: &str| answer(200, json!({ "access_token": format!("{name}/abcdefgh12"), "expires_in": "3600" }));
    receiver.script("/token", [token("first"), token("second"), token("third"), token("fourth")]);
    futures::future::join_all((0..20).map(|_| first_attempt(&api))).await;
    assert_eq!((receiver.count("/hook"), receiver.count("/token")), (20, 3));
    let echoes = ["Bearer second/abcdefgh12", "Bearer%20second%2Fabcdefgh12"].map(|echo| answer(200, json!(echo)));
    receiver.script("/hook", [Behaviour::Answer(401)].into_iter().chain(echoes));
    for stored in ["\"Bearer ****\"", "****"] {
        assert_eq!(first_attempt(&api).await, (200, stored.to_owned()));
    }
    receiver.script("/hook", [Behaviour::Answer(401), Behaviour::Answer(401)]);
    assert_eq!((first_attempt(&api).await.0, receiver.count("/token")), (401, 5));

    // Changing the URL or the token URL requires the client secret again, so that neither it nor a token leaks to
    // another server.
    let other = Receiver::start().await;
    for change in [json!({ "url": other.url("/hook") }), json!({ "oauth": client("/other") })] {
        assert!(api.webhooks("PATCH", ENDPOINT, &change).await.expect_status(422).body.contains("clientSecret"));
    }
    api.webhooks("PATCH", ENDPOINT, &json!({ "url": receiver.url("/moved") })).await.expect_status(200);
    let header = json!({ "headers": { "Authorization": "x" } });
    api.webhooks("PUT", &format!("{ENDPOINT}/headers"), &header).await.expect_status(422);
    endpoint["url"] = other.url("/hook").into();
    api.webhooks("PATCH", ENDPOINT, &endpoint).await.expect_status(200);
    first_attempt(&api).await;
    assert_eq!(other.deliveries("/hook")[0].header("authorization"), "Bearer fourth/abcdefgh12");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receiver_that_rejects_every_oauth_token_causes_only_two_fetches_until_a_manual_action() {
    for refusal in [401, 403] {
        let cluster = cluster().nodes(1).data_shards(1).set("webhooks.retry_schedule_ms", schedule(&[])).start().await;
        let (api, receiver) = (cluster.api(1), Receiver::start().await);
        api.create_app("shop").await;
        let oauth =
            json!({ "tokenUrl": receiver.url("/token"), "clientId": "id", "clientSecret": "s", "resource": "urn:a" });
        api.create_endpoint("shop", &receiver, "/", json!({ "uid": "e", "oauth": oauth })).await;
        receiver.script("/token", (1..=9).map(|number| answer(200, json!({ "access_token": format!("t{number}") }))));
        receiver.behave("/", Behaviour::Answer(refusal));
        futures::future::join_all((0..40).map(|_| first_attempt(&api))).await;
        assert_eq!(receiver.count("/token"), 2);
        assert_eq!(receiver.deliveries("/token")[0].text(), "grant_type=client_credentials&resource=urn%3Aa");

        api.webhooks("PATCH", ENDPOINT, &json!({ "description": "edited" })).await.expect_status(200);
        first_attempt(&api).await;
        let message = api.publish("shop", "e", &json!({})).await;
        api.wait_attempts("shop", &message.id, 1, SOON).await;
        assert_eq!(receiver.count("/token"), 3);

        // The customer has granted the role, which only a new token has.
        receiver.script("/", [Behaviour::Answer(refusal), Behaviour::Answer(200)]);
        api.webhooks("POST", &format!("/app/shop/msg/{}/endpoint/e/resend", message.id), &json!({})).await;
        api.wait_attempts("shop", &message.id, 2, SOON).await;
        let last = receiver.deliveries("/").pop().unwrap();
        assert_eq!((last.status, last.header("authorization")), (200, "Bearer t4"));

        receiver.behave("/", Behaviour::Answer(refusal));
        first_attempt(&api).await;
        let sent = receiver.count("/");
        receiver.script("/", [Behaviour::Answer(refusal), Behaviour::Answer(200)]);
        let example = json!({ "eventType": "e", "payload": {} });
        api.webhooks("POST", &format!("{ENDPOINT}/send-example"), &example).await.expect_status(200);
        assert_eq!(receiver.wait("/", sent + 2, SOON).await[sent + 1].header("authorization"), "Bearer t6");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_403_neither_discards_a_valid_oauth_token_nor_keeps_a_revoked_one() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.retry_schedule_ms", schedule(&[])).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let oauth = json!({ "tokenUrl": receiver.url("/token"), "clientId": "id", "clientSecret": "s" });
    api.create_endpoint("shop", &receiver, "/", json!({ "oauth": oauth })).await;
    let token = |name: &str| answer(200, json!({ "access_token": name }));
    receiver.script("/token", [token("old"), Behaviour::Answer(503), token("new"), token("newer")]);
    receiver.script("/", [403, 200, 403, 403, 401, 200].map(Behaviour::Answer));
    for status in [403, 200, 403, 200] {
        assert_eq!(first_attempt(&api).await.0, status);
    }
    let tokens = Vec::from_iter(receiver.deliveries("/").iter().map(|it| it.header("authorization").to_owned()));
    assert_eq!(tokens, ["Bearer old", "Bearer old", "Bearer old", "Bearer new", "Bearer new", "Bearer newer"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oauth_token_endpoint_may_send_retry_after_and_its_response_size_is_limited() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.retry_schedule_ms", schedule(&[1])).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let oauth = json!({ "tokenUrl": receiver.url("/token"), "clientId": "id", "clientSecret": "s" });
    api.create_endpoint("shop", &receiver, "/", json!({ "uid": "e", "oauth": oauth })).await;
    let headers = vec![("retry-after".to_owned(), "600".to_owned())];
    receiver.behave("/token", Behaviour::AnswerWith { status: 429, headers, body: vec![b' '; 20_000] });
    assert!(first_attempt(&api).await.1.ends_with("it answered 429 with more than 16384 bytes"));
    let message = &api.webhooks_get(&format!("{ENDPOINT}/msg")).await.json()["data"][0];
    let [published, next] =
        ["timestamp", "nextAttempt"].map(|it| message[it].as_str().unwrap().parse::<Timestamp>().unwrap());
    assert!(next.duration_since(published).as_secs() >= 599, "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_changes_only_the_named_endpoint_options_and_can_list_every_accepted_endpoint() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    let url = receiver.url("/");
    api.create_app("shop").await;
    let oauth = json!({ "tokenUrl": url, "clientId": "id", "clientSecret": "s", "scopes": ["a"], "audience": "b" });
    api.webhooks("PUT", ENDPOINT, &json!({ "url": url, "oauth": oauth })).await.expect_status(201);
    let set = |flag: &str, value: &str| command(&cluster, 1, &["endpoint", "set", "shop", "e", flag, value]).0;
    assert_eq!([set("--oauth-client-auth", "body"), set("--oauth-audience", "")], [0, 0]);
    let kept = json!({ "tokenUrl": url, "clientId": "id", "clientAuth": "body", "scopes": ["a"] });
    assert_eq!(api.webhooks_get(ENDPOINT).await.json()["oauth"], kept);
    // The variable may still have the secret of another customer.
    let mut set_scope = Command::new(onceward_tests::node::binary());
    set_scope.args(["endpoint", "set", "shop", "e", "--oauth-scope", "c", "--url", &api.url]);
    assert!(set_scope.env("ONCEWARD_OAUTH_SECRET", "other").output().await.unwrap().status.success());
    first_attempt(&api).await;
    assert_eq!(
        receiver.deliveries("/")[0].text(),
        "grant_type=client_credentials&scope=c&client_id=id&client_secret=s"
    );

    let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
    assert_eq!([set("--template", &nested(32)), set("--filter", r#"{"a": 1}"#)], [0, 0]);
    for wrong in
        [&nested(33), &format!(r#"{{"a": {}, "a": 1}}"#, nested(40)), r#"["{{ payload.a }}"]"#, r#"["{{payload}}"]"#]
    {
        assert_ne!(set("--template", wrong), 0, "{wrong}");
    }
    for wrong in [r#"{"a": "\ud83d"}"#, r#"{"a": 1e999}"#] {
        assert_ne!(set("--filter", wrong), 0, "{wrong}");
    }
    assert!(command(&cluster, 1, &["endpoint", "list", "shop"]).1.contains("all (filtered)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oauth_token_url_is_subject_to_the_private_address_guard() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.allow_private", vec!["127.0.0.1/32"]).start().await;
    cluster.api(1).create_app("shop").await;
    let oauth = json!({ "tokenUrl": "http://127.0.0.2:9/", "clientId": "id", "clientSecret": "s" });
    let refusal =
        cluster.api(1).webhooks("PUT", ENDPOINT, &json!({ "url": "http://127.0.0.1:9/", "oauth": oauth })).await;
    assert!(refusal.expect_status(422).body.contains("tokenUrl"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fixed_template_delivers_a_stuck_message_after_a_crash_and_sdk_updates_keep_it() {
    let mut cluster = cluster().data_shards(1).set("webhooks.retry_schedule_ms", schedule(&[300; 30])).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    let more = json!({ "uid": "e", "template": vec!["{payload}"; 50], "filter": { "order": { "$gt": 0 } } });
    let endpoint = api.create_endpoint("shop", &receiver, "/", more).await;
    api.publish("shop", "paid", &json!({ "order": 0 })).await;
    let payload = json!({ "order": 17, "note": "x".repeat(2_000) });
    let message = api.publish("shop", "paid", &payload).await;
    let failed = api.wait_attempts("shop", &message.id, 1, SOON).await;
    assert!(failed[0]["response"].as_str().unwrap().contains("the template makes more than"), "{failed:?}");
    let template = r#"{"text": "Order {payload.order} is {event.type}"}"#;
    assert_eq!(command(&cluster, 2, &["endpoint", "set", "shop", "e", "--template", template]).0, 0);
    cluster.kill_all();
    cluster.start_all();
    cluster.wait_all_ready().await;
    let delivery = receiver.wait("/", 1, WAIT_MAX).await.remove(0);
    assert_eq!((delivery.text(), delivery.sequence()), (r#"{"text":"Order 17 is paid"}"#, 1));
    assert!(delivery.is_signed_with(&endpoint.secret));
    assert_eq!(api.webhooks_get(&format!("/app/shop/msg/{}", message.id)).await.json()["payload"], payload);

    let (path, body) = (format!("/api/v1{ENDPOINT}"), json!({ "url": receiver.url("/") }).to_string());
    for (agent, is_kept) in [("svix-libs/1.99.1/python", true), ("curl", false)] {
        let headers = [("content-type", "application/json"), ("user-agent", agent)];
        let put = api.send("PUT", &path, &headers, body.clone().into_bytes()).await.unwrap().expect_status(200).json();
        assert_eq!([put.get("template").is_some(), put.get("filter").is_some()], [is_kept; 2]);
    }
    for wrong in [json!({ "polling": true, "template": {} }), json!({ "url": receiver.url("/"), "preset": "irc" })] {
        api.webhooks("POST", "/app/shop/endpoint", &wrong).await.expect_status(422);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_threshold_event_reaches_a_slack_endpoint() {
    let cluster = cluster().nodes(1).data_shards(1).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    let chat = json!({ "url": receiver.url("/"), "preset": "slack", "filter": { "data": { "policy": "calls" } } });
    api.webhooks("POST", "/operational-webhook/endpoint", &chat).await.expect_status(201);
    let quota = json!({ "algorithm": "calendar", "rate": "1/month", "notify_at": [80], "timeout_ms": 2000 });
    api.put_policy_until_in_force("calls", quota).await;
    api.check("calls", "<!channel>").await.expect_status(200);
    let delivery = receiver.wait("/", 1, SOON).await.remove(0);
    assert!(
        delivery.text().contains("key: &lt;!channel&gt;") && delivery.text().contains(": 80"),
        "{}",
        delivery.text()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_a_throttled_chat_endpoint_and_the_console_never_shows_its_url() {
    let cluster = cluster().data_shards(1).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    let app = api.webhooks("POST", "/app", &json!({ "name": "Shop", "uid": "shop" })).await.json();
    let endpoint =
        api.create_endpoint("shop", &receiver, "/T0/password", json!({ "uid": "e", "preset": "slack" })).await;
    let headers = vec![("retry-after".to_owned(), "60".to_owned())];
    receiver.behave("/T0/password", Behaviour::AnswerWith { status: 429, headers, body: Vec::new() });
    api.webhooks("POST", &format!("{ENDPOINT}/send-example"), &json!({ "eventType": "svix.ping" })).await;
    let sent = receiver.wait("/T0/password", 1, SOON).await.remove(0);
    assert!(sent.text().contains("Test message") && !sent.text().contains("svix"), "{}", sent.text());

    let link = api.webhooks("POST", "/auth/app-portal-access/shop", &json!({})).await.json();
    let cookie = format!("onceward-portal={}", link["token"].as_str().unwrap());
    let of_endpoint = format!("/console/endpoint?app={}&endpoint=e", app["id"].as_str().unwrap());
    let in_portal = format!("/portal/endpoint/{}", endpoint.id);
    for api in cluster.apis() {
        for page in ["/console/webhooks", "/console/customer?key=shop", &of_endpoint, "/portal", &in_portal] {
            let read = async || api.send("GET", page, &[("cookie", &cookie)], Vec::new()).await.unwrap().body;
            until(page, WAIT_MAX, async || read().await.contains("Slowed")).await;
            assert!(page.starts_with("/portal") || !read().await.contains("password"), "{page}");
        }
    }
    assert_eq!(command(&cluster, 2, &["endpoint", "set", "shop", "e", "--throttle-rate", "1"]).0, 0);
    assert_eq!(api.webhooks_get(ENDPOINT).await.json()["throttleRate"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_in_flight_max_limits_concurrent_deliveries() {
    let cluster = cluster().nodes(1).data_shards(1).set("webhooks.endpoint_in_flight_max", 50).start().await;
    let (api, receiver) = (cluster.api(1), Receiver::start().await);
    api.create_app("shop").await;
    api.create_endpoint("shop", &receiver, "/", json!({})).await;
    // Each success allows one more concurrent delivery.
    let hangs = Behaviour::Slow(Duration::from_secs(600), 200);
    receiver.script("/", vec![Behaviour::Answer(200); 100].into_iter().chain([hangs]));
    let payload = json!({});
    futures::future::join_all((0..200).map(|_| api.publish("shop", "e", &payload))).await;
    assert_eq!(receiver.wait("/", 150, SOON).await.len(), 150);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_filters_match_like_hookdecks_matcher() {
    require!(JAVASCRIPT);
    let mut script = Command::new("node");
    script.arg("sdk/filters.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster().nodes(1).data_shards(1).start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_portal_previews_a_filter_and_a_template_in_a_browser() {
    require!(JAVASCRIPT, "chromium");
    let mut script = Command::new("node");
    script.arg("sdk/portal_options.mjs").arg(installed(JAVASCRIPT));
    assert_script_passes(script, &mut cluster().nodes(1).data_shards(1).start().await).await;
}
