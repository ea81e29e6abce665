//! Every account can have an application, which gets the events of gates and the messages of completions.

use std::net::Ipv4Addr;

use onceward_tests::{
    client::{ApiClient, ApiResponse},
    cluster::Builder,
    config::TOKEN,
    receiver::{Behaviour, Receiver},
};
use serde_json::{Value, json};

use super::{SOON, cluster, until};
use crate::WAIT_MAX;

/// Unusual account names. The last ones look like ids: of a message, of a deleted application of shard 1, and of an
/// application at Svix.
const ACCOUNTS: [&str; 7] = [
    "auth0|123",
    "ann@example.com",
    "https://idp.example/users/a b?c#d%2F",
    "Zoë",
    "msg_0000000000000000000000000Ab",
    "app_00000000008JCHSlRZ51ZWB1L7P",
    "app_1srOrx2ZWZBpBUvZwXKQmoEYga2",
];

fn in_path(account: &str) -> String {
    account.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn with_gates() -> Builder {
    cluster()
        .with_gates()
        .set("http.trusted_proxies", vec!["127.0.0.0/8"])
        .set("gates.upstreams", vec!["http://127.0.0.1:*"])
}

/// Stores a gate whose upstream announces an event with each response.
async fn put_gate(api: &ApiClient, upstream: &Receiver) {
    let headers = vec![("onceward-event".to_owned(), "paid".to_owned())];
    upstream.behave("/pay", Behaviour::AnswerWith { status: 200, headers, body: br#"{"paid":true}"#.to_vec() });
    let idempotency = json!({"required": true, "on_lease_expiry": "hold", "events": ["paid"]});
    let route = json!({"path": "/pay", "methods": ["POST"], "idempotency": idempotency});
    let gate = json!({"upstream": upstream.url(""), "account": "{header.x-user}", "routes": [route]});
    api.try_json("PUT", "/v1/gates/shop", &gate).await.unwrap().expect_status(201);
}

/// Sends a request through the gate, as soon as the node has it.
async fn pay(gate: &ApiClient, account: &str, key: &str) {
    let headers = [("x-user", account), ("idempotency-key", key)];
    until("the gate answers", SOON, async || {
        gate.send("POST", "/pay", &headers, b"{}".to_vec()).await.unwrap().status == 200
    })
    .await;
}

/// Begins a key, and completes it with a message.
async fn complete(api: &ApiClient, account: &str, payload: &Value) -> ApiResponse {
    let begin = json!({"account": account, "key": "direct", "fingerprint": "f"});
    let token = api.try_json("POST", "/v1/idempotency/begin", &begin).await.unwrap().json()["token"].take();
    let (response, messages) = (json!({"status": 200}), json!([{"eventType": "done", "payload": payload}]));
    let body = json!({"account": account, "key": "direct", "token": token, "response": response, "messages": messages});
    api.try_json("POST", "/v1/idempotency/complete", &body).await.unwrap()
}

fn with_token(api: &ApiClient, token: &str) -> ApiClient {
    ApiClient::with_token(api.url.clone(), token, Ipv4Addr::LOCALHOST.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_account_name_gets_an_application_reachable_by_gates_completions_and_tokens() {
    let bound = |number: usize| format!("secret-of-account-{number}-0123456789");
    let token = |name: String, secret: String, account: Option<&str>| {
        let fields = [("name", name), ("secret", secret)].into_iter();
        let fields = fields.chain(account.map(|account| ("account", account.to_owned())));
        let mut token: toml::Table = fields.map(|(name, value)| (name.to_owned(), value.into())).collect();
        match account {
            Some(_) => token.insert("rights".to_owned(), vec!["publish", "webhooks"].into()),
            None => token.insert("role".to_owned(), "admin".into()),
        };
        toml::Value::from(token)
    };
    let tokens = ACCOUNTS.iter().enumerate().map(|(n, account)| token(format!("t{n}"), bound(n), Some(account)));
    let tokens: Vec<_> = tokens.chain([token("kit".to_owned(), TOKEN.to_owned(), None)]).collect();
    let cluster = with_gates().data_shards(3).set("auth.tokens", tokens).start().await;
    let apis: Vec<ApiClient> = cluster.apis().iter().map(|api| with_token(api, TOKEN)).collect();
    let (receiver, gates) = (Receiver::start().await, cluster.gates());
    put_gate(&apis[0], &receiver).await;

    for (number, account) in ACCOUNTS.into_iter().enumerate() {
        let (api, name, path) = (&apis[number % 3], in_path(account), format!("/{number}"));
        // The first event creates the application.
        pay(&gates[number % 3], account, "first").await;
        let app = api.webhooks_get(&format!("/app/{name}")).await.expect_status(200).json();
        assert_eq!(app["uid"], account);
        api.create_endpoint(&name, &receiver, &path, json!({})).await;
        pay(&gates[number % 3], account, "second").await;
        assert_eq!(receiver.wait(&path, 1, SOON).await[0].text(), r#"{"paid":true}"#);
        complete(api, account, &json!({"done": true})).await.expect_status(200);
        until("the message arrives", SOON, async || receiver.distinct(&path) == 2).await;

        let link = api.webhooks("POST", &format!("/auth/app-portal-access/{name}"), &json!({})).await;
        let customer = link.expect_status(200).json()["token"].as_str().unwrap().to_owned();
        for named in [name.as_str(), app["id"].as_str().unwrap()] {
            let tokens = [(customer.clone(), 200), (bound(number), 200), (bound((number + 1) % ACCOUNTS.len()), 403)];
            for (token, status) in tokens {
                assert_eq!(
                    with_token(api, &token).webhooks_get(&format!("/app/{named}/msg")).await.status,
                    status,
                    "{account}"
                );
            }
        }
        // Each way to create an application places it where the account's keys are.
        let body = json!({"name": "x", "uid": account});
        let message = json!({"eventType": "t", "payload": {}, "application": body});
        for (method, path, body, status) in [
            ("POST", "/app".to_owned(), &body, 201),
            ("PUT", format!("/app/{name}"), &body, 201),
            ("POST", format!("/app/{name}/msg"), &message, 202),
        ] {
            api.webhooks("DELETE", &format!("/app/{name}"), &Value::Null).await.expect_status(204);
            api.webhooks(method, &path, body).await.expect_status(status);
            pay(&gates[0], account, &format!("{method}{status}")).await;
            let messages = api.webhooks_get(&format!("/app/{name}/msg?event_types=paid")).await.expect_status(200);
            assert_eq!(messages.json()["data"].as_array().unwrap().len(), 1, "{account} {method} {path}");
        }
    }

    // An account that is named like the id of an application can't access that application.
    let api = &apis[0];
    let id = api.create_app("shop").await;
    let link = api.webhooks("POST", "/auth/app-portal-access/shop", &json!({})).await.expect_status(200).json();
    api.webhooks("POST", "/app?get_if_exists=true", &json!({"name": "x", "uid": id})).await.expect_status(409);
    pay(&gates[0], &id, "first").await;
    complete(api, &id, &json!({})).await.expect_status(404);
    assert_eq!(api.webhooks_get("/app/shop/msg").await.json()["data"], json!([]));
    // Nor does a portal link to that application open the account's own, once it has one.
    api.webhooks("DELETE", "/app/shop", &Value::Null).await.expect_status(204);
    pay(&gates[0], &id, "second").await;
    assert_eq!(api.webhooks_get(&format!("/app/{id}")).await.expect_status(200).json()["uid"], id);
    with_token(api, link["token"].as_str().unwrap()).webhooks_get(&format!("/app/{id}")).await.expect_status(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_uid_is_accepted_for_a_new_application_and_is_not_reported_missing_before_the_node_serves() {
    let mut cluster = cluster().nodes(1).data_shards(1).prepare();
    let api = cluster.api(1);
    cluster.start(1);
    until("the node answers", WAIT_MAX, async || api.try_get("/livez").await.is_ok()).await;
    api.webhooks_get("/app/auth0%7C123").await.expect_status(503);
    cluster.kill(1);
    cluster.node(1).init();
    cluster.start(1);
    cluster.wait_all_ready().await;
    for (method, path, body, status) in [
        ("POST", "/app", json!({"name": "x", "uid": "auth0|123"}), 201),
        ("POST", "/app", json!({"name": "x", "uid": "ep_0000000000000000000000000Ab"}), 201),
        ("PUT", "/app/msg_0000000000000000000000000Ab", json!({"name": "x"}), 201),
        ("PUT", "/app/shop", json!({"name": "x"}), 201),
        ("PATCH", "/app/shop", json!({"uid": "a b"}), 422),
        ("POST", "/app/auth0%7C123/msg", json!({"eventType": "t", "payload": {}}), 202),
    ] {
        api.webhooks(method, path, &body).await.expect_status(status);
    }
}
